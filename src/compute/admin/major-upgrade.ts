/** The SQL that the platform runs in a cluster before and after a major upgrade. */
import { type Client, DatabaseError } from 'pg';
import type { UpgradeInventory } from '../../api/agent.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { openAdminSession, withAdminSession } from './admin-sessions.ts';
import { ADMIN_DATABASE, type AdminAddress, OWNER_GROUP } from './admin.ts';
import { readExtensionOwners, restoreExtensionOwners } from './extension-owners.ts';
import { renewOwnerRights } from './owner-rights.ts';

/** -2 marks an interrupted DROP DATABASE. */
const IS_OPEN = 'datallowconn AND datconnlimit <> -2';

const CLUSTER = `SELECT
  ARRAY(SELECT datname::text FROM pg_database WHERE NOT (${IS_OPEN}) AND datname <> 'template0' ORDER BY 1) AS "closedDatabases",
  ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1) AS "logicalSlots",
  ARRAY(SELECT subname::text FROM pg_subscription WHERE subenabled ORDER BY 1) AS "enabledSubscriptions",
  ARRAY(SELECT gid FROM pg_prepared_xacts ORDER BY 1) AS "preparedTransactions"`;

const UNLOGGED_TABLES = `SELECT format('%I.%s', current_database(), oid::regclass) AS name FROM pg_class
  WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1`;

/** The oldest owner comes first, because a membership can go only one way. An existing one keeps its other options. */
const ADMIN_GRANTS = `
  SELECT format('GRANT %I TO %I WITH ADMIN TRUE', role.rolname, owner.rolname)
      || CASE WHEN EXISTS (SELECT FROM pg_auth_members WHERE roleid = role.oid AND member = owner.oid)
           THEN '' ELSE ', INHERIT FALSE, SET FALSE' END AS sql
    FROM pg_roles AS owner, pg_roles AS role
   WHERE owner.rolcreaterole AND NOT owner.rolsuper AND pg_has_role(owner.oid, '${OWNER_GROUP}', 'MEMBER')
     AND role.oid >= ${FIRST_NORMAL_OID} AND NOT role.rolsuper AND role.rolname NOT IN (owner.rolname, '${OWNER_GROUP}')
   ORDER BY owner.oid, role.oid`;
const MEMBERSHIP_CYCLE = '0LP01';

/** Even pg_upgrade 18 keeps no extended statistics. */
const WITHOUT_STATISTICS = `
  SELECT c.oid::regclass::text AS name FROM pg_class AS c
   WHERE relkind IN ('r', 'm', 'p') AND relpersistence = 'p' AND c.oid >= ${FIRST_NORMAL_OID}
     AND (NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)
       OR EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = c.oid))`;

type OfDatabase = Pick<UpgradeInventory, 'extensions' | 'unloggedTables'>;

export async function readUpgradeInventory(address: AdminAddress): Promise<UpgradeInventory> {
  const { rows } = await withAdminSession(address, ADMIN_DATABASE, (client) =>
    client.query<Omit<UpgradeInventory, keyof OfDatabase>>(CLUSTER),
  );
  const databases = await inEachDatabase(address, async (client): Promise<OfDatabase[]> => [
    {
      extensions: await readExtensionOwners(client),
      unloggedTables: (await client.query<{ name: string }>(UNLOGGED_TABLES)).rows.map(({ name }) => name),
    },
  ]);
  return {
    ...rows[0]!,
    extensions: databases.flatMap((each) => each.extensions),
    unloggedTables: databases.flatMap((each) => each.unloggedTables),
  };
}

/** Adds what no dump contains: the platform's objects, the owner privileges of the new major, and extension owners. */
export async function finishUpgrade(
  address: AdminAddress,
  from: number,
  to: PgVersion,
  extensions: UpgradeInventory['extensions'],
): Promise<void> {
  await inEachDatabase(address, async (client) => {
    await restoreExtensionOwners(client, extensions);
    return [];
  });
  await withAdminSession(address, ADMIN_DATABASE, async (client) => {
    // Before 16, CREATEROLE allows a role to manage all others. From 16 on, it also needs ADMIN on each.
    for (const { sql } of from < 16 ? (await client.query<{ sql: string }>(ADMIN_GRANTS)).rows : []) {
      await client.query(sql).catch((error: unknown) => {
        if (!(error instanceof DatabaseError && error.code === MEMBERSHIP_CYCLE)) throw error;
      });
    }
    await renewOwnerRights(client, (database) => openAdminSession(address, database), to);
  });
}

/** Resolves to a note for each table that could not be analyzed. ANALYZE runs a table's functions as its owner. */
export function analyzeMissing(address: AdminAddress): Promise<string[]> {
  return inEachDatabase(address, async (client, database) => {
    const notes: string[] = [];
    await client.query(`SET statement_timeout = 0; SET lock_timeout = '10s'`);
    for (const { name } of (await client.query<{ name: string }>(WITHOUT_STATISTICS)).rows) {
      await client.query(`ANALYZE ${name}`).catch((error: unknown) => {
        if (!(error instanceof DatabaseError)) throw error;
        notes.push(`could not analyze ${name} in database ${database}: ${error.message}`);
      });
    }
    return notes;
  });
}

async function inEachDatabase<T>(
  address: AdminAddress,
  use: (client: Client, database: string) => Promise<readonly T[]>,
): Promise<T[]> {
  const { rows } = await withAdminSession(address, ADMIN_DATABASE, (client) =>
    client.query<{ name: string }>(`SELECT datname AS name FROM pg_database WHERE ${IS_OPEN} ORDER BY 1`),
  );
  const results: T[] = [];
  for (const { name } of rows) results.push(...(await withAdminSession(address, name, (client) => use(client, name))));
  return results;
}
