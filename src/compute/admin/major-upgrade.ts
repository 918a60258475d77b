/** The SQL that the platform runs in a cluster before and after a major upgrade. */
import { type Client, DatabaseError } from 'pg';
import type { UpgradeInventory } from '../../api/agent.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { openAdminSession, withAdminSession } from './admin-sessions.ts';
import { ADMIN_DATABASE, type AdminAddress, OWNER_GROUP } from './admin.ts';
import { readExtensionOwners, restoreOwners } from './extension-owners.ts';
import { renewOwnerPrivileges } from './owner-privileges.ts';
import { letOwnersManageRoles, OWNERS } from './role-administration.ts';

/**
 * SQL condition for databases that accept connections. It excludes those left invalid by an interrupted DROP DATABASE
 * (datconnlimit = -2).
 */
const IS_OPEN = 'datallowconn AND datconnlimit <> -2';

/**
 * Selects the settings made with ALTER ROLE or ALTER DATABASE: one row per setting and value, with the roles and
 * databases that set it. A setting of type string gets a single row with one sample value, because every role may have
 * a different value.
 */
const SETTINGS = `
  SELECT name, min(value) AS value, array_agg(holder ORDER BY holder) AS holders
    FROM pg_db_role_setting LEFT JOIN pg_roles AS r ON r.oid = setrole
         LEFT JOIN pg_database AS d ON d.oid = setdatabase,
         concat_ws(' in ', 'role ' || rolname, 'database ' || datname) AS holder,
         unnest(setconfig) AS config, substr(config, strpos(config, '=') + 1) AS value, pg_settings
   WHERE lower(name) = lower(split_part(config, '=', 1))
   GROUP BY name, CASE WHEN vartype <> 'string' THEN value END ORDER BY 1, 2`;

const MEMBERS_OF_OWNERS = `SELECT format('%I in %I', r.rolname, owner.rolname) FROM pg_roles AS r, (${OWNERS}) AS owner
  WHERE r.oid <> owner.oid AND NOT rolsuper AND pg_has_role(r.oid, owner.oid, 'MEMBER') ORDER BY 1`;

const OTHER_ROLE_MANAGERS = `SELECT rolname::text FROM pg_roles AS r
  WHERE NOT rolsuper AND rolname <> '${OWNER_GROUP}' AND oid NOT IN (SELECT oid FROM (${OWNERS}) AS owners)
    AND (rolcreaterole OR EXISTS (SELECT FROM pg_auth_members AS own JOIN pg_auth_members AS other USING (roleid)
      WHERE own.member = r.oid AND own.admin_option AND other.member <> r.oid)) ORDER BY 1`;

const CLUSTER = `SELECT
  (SELECT coalesce(json_agg(settings), '[]') FROM (${SETTINGS}) AS settings) AS settings,
  ARRAY(${MEMBERS_OF_OWNERS}) AS "membersOfOwners",
  ARRAY(${OTHER_ROLE_MANAGERS}) AS "otherRoleManagers",
  ARRAY(SELECT datname::text FROM pg_database WHERE NOT (${IS_OPEN}) AND datname <> 'template0' ORDER BY 1)
    AS "closedDatabases",
  ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1) AS "logicalSlots",
  ARRAY(SELECT subname::text FROM pg_subscription WHERE subenabled ORDER BY 1) AS "enabledSubscriptions",
  ARRAY(SELECT gid FROM pg_prepared_xacts ORDER BY 1) AS "preparedTransactions"`;

const UNLOGGED_TABLES = `SELECT format('%I.%s', current_database(), oid::regclass) AS name FROM pg_class
  WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1`;

/**
 * Selects the tables that need ANALYZE after pg_upgrade. Even pg_upgrade 18 drops extended statistics, and the
 * statistics of types with their own ANALYZE function, such as PostGIS' types. If such a type exists, every table with
 * an expression index is selected, because the catalogs do not show the expression's type.
 */
const WITHOUT_STATISTICS = `
  WITH custom AS (SELECT oid FROM pg_type WHERE typanalyze::oid >= ${FIRST_NORMAL_OID})
  SELECT c.oid::regclass::text AS name FROM pg_class AS c
   WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' AND c.oid >= ${FIRST_NORMAL_OID}
     AND (NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)
       OR c.oid IN (SELECT stxrelid FROM pg_statistic_ext)
       OR c.oid IN (SELECT attrelid FROM pg_attribute WHERE atttypid IN (TABLE custom))
       OR c.oid IN (SELECT indrelid FROM pg_index WHERE indexprs IS NOT NULL AND EXISTS (TABLE custom)))`;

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

/**
 * After a major upgrade, restores what the upgrade does not carry over: the platform's own SQL objects, the project
 * owners' privileges, and the owners of extensions.
 */
export async function finishUpgrade(
  address: AdminAddress,
  from: number,
  to: PgVersion,
  extensions: UpgradeInventory['extensions'],
): Promise<void> {
  await inEachDatabase(address, async (client) => {
    await restoreOwners(client, extensions);
    return [];
  });
  await withAdminSession(address, ADMIN_DATABASE, async (client) => {
    await renewOwnerPrivileges(client, (database) => openAdminSession(address, database), to);
    if (from < 16) await letOwnersManageRoles(client);
  });
}

/**
 * Runs ANALYZE after a major upgrade, and resolves to a message for each table that could not be analyzed. ANALYZE runs
 * a table's functions as its owner.
 */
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
