/**
 * The SQL that moves a cluster to another build of Postgres. It runs on the new build, in a copy without clients that
 * is discarded after a failure. No statement runs a user's code as the superuser: REINDEX runs it as the owner.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import type { BuildDifferences } from '../api/agent.ts';
import { listed } from '../api/settings/upgrade-notes.ts';
import { StrataError } from '../base/errors.ts';
import { withAdminSession } from '../compute/admin/admin-sessions.ts';
import { ADMIN_DATABASE, type AdminAddress } from '../compute/admin/admin.ts';
import { rebuildIn } from '../compute/rebuild/outdated-indexes.ts';
import { returnIfFound, runAsOwner } from '../compute/rebuild/owner-checks.ts';
import { DECLARED_LZ4 } from '../follow/physical/lz4.ts';
import { USED_COLLATIONS, type UsedCollation } from '../follow/source/collations.ts';
import { FIRST_NORMAL_OID } from '../postgres/relation.ts';

const DATABASES = `SELECT datname AS name, datallowconn AS "isOpen", datlocprovider = 'i' AS "usesIcu"
  FROM pg_database WHERE datconnlimit <> -2 ORDER BY 1`;

/**
 * A composite value keeps the compression of its fields, also inside an array, a range or a domain. Only reading such a
 * value reveals it. concat() does that with the type's output function, whereas a cast could run a user's code.
 */
const COMPRESSIBLE = `
  WITH RECURSIVE nesting AS (
    SELECT oid FROM pg_type WHERE typtype = 'c' OR oid = 'anyarray'::regtype
    UNION SELECT container FROM nesting JOIN (
      SELECT oid, typelem FROM pg_type UNION ALL SELECT oid, typbasetype FROM pg_type
      UNION ALL SELECT rngtypid, rngsubtype FROM pg_range UNION ALL SELECT rngmultitypid, rngsubtype FROM pg_range
    ) AS types(container, part) ON part = nesting.oid)
  SELECT c.oid::regclass::text AS name, string_agg(format('pg_column_compression(%I)', attname), ', ') AS methods,
    string_agg(format('count(concat(%I))', attname), ', ') FILTER (WHERE atttypid IN (TABLE nesting)) AS reads,
    min(relowner)::regrole::text AS owner, EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = c.oid UNION ALL
      SELECT FROM pg_index WHERE indrelid = c.oid AND coalesce(indexprs, indpred) IS NOT NULL) AS "hasExpressions"
  FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid
  WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence <> 't'
    AND attlen = -1 AND NOT attisdropped AND attgenerated <> 'v' GROUP BY c.oid ORDER BY 1`;

const COMMON_VALUES = 'SELECT count(*) FROM pg_statistic_ext_data, pg_mcv_list_items(stxdmcv)';

const C_FUNCTIONS = `SELECT p.oid, probin AS library FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
  WHERE lanname = 'c' AND p.oid >= ${FIRST_NORMAL_OID} ORDER BY 2, 1`;

interface Compressible {
  readonly name: string;
  readonly methods: string;
  readonly reads: string | null;
  readonly owner: string;
  readonly hasExpressions: boolean;
}

interface Database {
  readonly name: string;
  readonly isOpen: boolean;
  readonly usesIcu: boolean;
}

/** Returns what the data needs and the running build lacks. */
export async function findBuildObstacles(address: AdminAddress, differences: BuildDifferences): Promise<string[]> {
  const obstacles: string[] = [];
  for (const { name, usesIcu } of (await databasesOf(address)).filter(({ isOpen }) => isOpen)) {
    if (usesIcu && differences.lacksIcu) obstacles.push(`it lacks ICU, which database ${name} uses`);
    else {
      const lacking = await withAdminSession(address, name, (client) => findLacking(client, differences));
      obstacles.push(...lacking.map((what) => `it lacks ${what} in database ${name}`));
    }
  }
  return obstacles;
}

/**
 * Rebuilds the indexes that the running build would misread, and records its collation versions. Throws if its
 * collations make a row invalid. Returns notes.
 */
export async function rebuildIndexes(address: AdminAddress, differences: BuildDifferences): Promise<string[]> {
  const notes: string[] = [];
  for (const { name, isOpen } of await databasesOf(address)) {
    // template0 needs the new versions too, because databases are created from it.
    const allow = (isAllowed: boolean) =>
      withAdminSession(address, ADMIN_DATABASE, (client) =>
        client.query(`ALTER DATABASE ${escapeIdentifier(name)} ALLOW_CONNECTIONS ${isAllowed}`),
      );
    if (!isOpen) await allow(true);
    await withAdminSession(address, name, async (client) => {
      notes.push(...(await rebuildIn(client, name, differences)));
      await client.query(`SELECT pg_import_system_collations('pg_catalog')`);
    });
    if (!isOpen) await allow(false);
  }
  return notes;
}

async function databasesOf(address: AdminAddress): Promise<Database[]> {
  return (await withAdminSession(address, ADMIN_DATABASE, (client) => client.query<Database>(DATABASES))).rows;
}

async function findLacking(client: Client, { lacksIcu, losesLz4 }: BuildDifferences): Promise<string[]> {
  const collations = lacksIcu ? (await client.query<UsedCollation>(USED_COLLATIONS)).rows : [];
  const icu = collations.filter(({ provider }) => provider === 'i').map(({ name }) => name);
  const lz4 = losesLz4 ? await findLz4(client) : [];
  return [
    ...(icu.length > 0 ? [`ICU for the collations ${listed(icu)}`] : []),
    ...(lz4.length > 0 ? [`LZ4 for ${listed(lz4)}`] : []),
    ...(await findUnloadable(client)),
  ];
}

/** A value keeps its compression after the settings have changed, so this reads every row. */
async function findLz4(client: Client): Promise<string[]> {
  try {
    const places = (await client.query<{ place: string }>(DECLARED_LZ4)).rows.map(({ place }) => place);
    if (places.length > 0) return places;
    // Otherwise the planner would simplify the expressions of users' constraints.
    await client.query('SET constraint_exclusion = off');
    for (const table of (await client.query<Compressible>(COMPRESSIBLE)).rows) {
      if (await hasLz4Rows(client, table)) places.push(`rows of ${table.name}`);
    }
    if (places.length === 0 && (await needsLz4(client, COMMON_VALUES))) places.push('rows of pg_statistic_ext_data');
    return places;
  } catch (error) {
    if (isCompressionError(error)) return ['the system catalogs'];
    throw error;
  }
}

async function hasLz4Rows(client: Client, table: Compressible): Promise<boolean> {
  const { name, methods, reads, owner } = table;
  const find = `SELECT true FROM ONLY ${name} WHERE 'lz4' IN (${methods}) LIMIT 1`;
  const read = reads === null ? undefined : `SELECT ${reads} FROM ONLY ${name}`;
  if (!table.hasExpressions) {
    return (await client.query(find)).rowCount === 1 || (read !== undefined && needsLz4(client, read));
  }
  const statements = [returnIfFound(escapeLiteral(find), name), ...(read ? [`EXECUTE ${escapeLiteral(read)};`] : [])];
  const found = await runAsOwner(client, owner, [name], statements);
  if (!(found instanceof DatabaseError) || isCompressionError(found)) return found !== null;
  throw new StrataError(
    'conflict',
    `could not search ${name} for LZ4 values (${found.message}): make sure that its owner can read it, and try again`,
  );
}

function needsLz4(client: Client, query: string): Promise<boolean> {
  return client.query(query).then(
    () => false,
    (error: unknown) => isCompressionError(error) || Promise.reject(error),
  );
}

function isCompressionError(error: unknown): boolean {
  return error instanceof DatabaseError && error.file === 'toast_compression.c';
}

/** Postgres' validator loads a function's library and looks up its symbol. */
async function findUnloadable(client: Client): Promise<string[]> {
  const failures = new Map<string, string | undefined>();
  for (const { oid, library } of (await client.query<{ oid: number; library: string }>(C_FUNCTIONS)).rows) {
    if (failures.has(library)) continue;
    await client.query('SELECT fmgr_c_validator($1)', [oid]).catch((error: unknown) => {
      if (!(error instanceof DatabaseError)) throw error;
      // Other errors come from a library that was loaded, but must be preloaded.
      failures.set(library, error.file === 'dfmgr.c' ? `a usable ${library} (${error.message})` : undefined);
    });
  }
  return [...failures.values()].filter((failure) => failure !== undefined);
}
