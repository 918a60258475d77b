/** Reads what the check needs to know about a source. It writes nothing. */
import { type Client, DatabaseError } from 'pg';
import { excludesAnything, type FollowExclusions, type SourceConnection } from '../../api/follow/follower.ts';
import { HAS_KEY } from '../../pg-tools/schema/catalog.ts';
import { INDEX, indexes } from '../../postgres/catalog/relations.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { arrayLiteral } from '../../postgres/sql-text.ts';
import { dependentsQuery, withScope } from '../logical/source/scope.ts';
import { type Collation, DATABASE_COLLATION, USED_COLLATIONS, type UsedCollation } from '../source/collations.ts';
import { connectToSource, glance, readCatalogs } from '../source/connect.ts';
import { listSlots } from '../source/source-objects.ts';
import { AWAITED_STANDBYS } from '../source/synchronous-standbys.ts';
import { PATRONI_SQL, type Provider, PROVIDER_SQL } from './providers.ts';

export interface SourceTable {
  readonly schema: string;
  readonly name: string;
  /** The qualified name, quoted where necessary. */
  readonly label: string;
  /** The qualified names of the table and of all partitioned tables of which it is a direct or indirect partition. */
  readonly lineage: readonly string[];
  readonly isPartitioned: boolean;
  readonly isReadable: boolean;
  /** True if row-level security is enabled, and `hasRowSecurity` if it applies to the connected role. */
  readonly hasPolicies: boolean;
  readonly hasRowSecurity: boolean;
  readonly isUnlogged: boolean;
  readonly hasIdentity: boolean;
  /** A quoted identifier. */
  readonly owner: string;
}

export interface ServerFacts {
  readonly provider: Provider;
  readonly patroniCluster: string | null;
  /** `max_slot_wal_keep_size`. Negative if there is no limit. */
  readonly slotLimitBytes: number;
}

export interface SourceFacts extends ServerFacts {
  readonly major: number;
  /** The name of the connected role, as a quoted identifier. */
  readonly role: string;
  readonly isStandby: boolean;
  /** True if the server that answers is not the one that accepted the connection. */
  readonly isProxied: boolean;
  readonly canDecode: boolean;
  readonly walLevel: string;
  readonly synchronousStandbys: string;
  readonly applicationName: string;
  /** The setting `output_plugin_libraries`. Null if the server lacks it, or the role cannot read it. */
  readonly allowedPlugins: string | null;
  readonly hasContrib: boolean;
  readonly slotCount: number;
  readonly slotsMax: number;
  readonly sendersMax: number;
  /** The lower of the role's and the database's connection limits, and what they and the server's limit leave free. */
  readonly connectionLimit: number | null;
  readonly freeConnections: number;
  /** The slots of any Strata platform that nothing reads. */
  readonly idleSlots: readonly string[];
  readonly awaitedStandbys: readonly string[];
  readonly hasLargeObjects: boolean;
  readonly database: Collation;
  readonly collations: readonly UsedCollation[];
  /** Describes the server's WAL positions, if they cannot be compared with each other. */
  readonly incomparablePositions?: string;
  readonly schemas: readonly string[];
  /** `shared_preload_libraries`, if the role can read it. */
  readonly preloadedLibraries?: string | null;
  readonly extensions: readonly { readonly name: string; readonly schema: string }[];
  readonly tables: readonly SourceTable[];
  /** The sequences that the role cannot read. `table` is the qualified name of the table that owns the sequence. */
  readonly unreadableSequences: readonly {
    readonly schema: string;
    readonly label: string;
    readonly table: string | null;
  }[];
  /** The system identifier, if the server accepts a replication connection. */
  readonly system?: string;
  /** Why the server rejected a logical replication connection. */
  readonly replicationError?: { readonly code: string; readonly message: string };
}

const IS_USER_SCHEMA = `nspname <> 'information_schema' AND nspname !~ '^pg_'`;

const TABLES = `
  SELECT nspname AS schema, relname AS name, c.oid::regclass::text AS label,
    ARRAY(SELECT c.oid::regclass::text UNION SELECT a::text FROM pg_partition_ancestors(c.oid) AS a) AS lineage,
    relkind = 'p' AS "isPartitioned", relrowsecurity AS "hasPolicies",
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS "isReadable",
    row_security_active(c.oid) AS "hasRowSecurity", relpersistence = 'u' AS "isUnlogged",
    relreplident = 'f' OR ${indexes(INDEX.name, { where: INDEX.isReplicaIdentity }).exists} AS "hasIdentity",
    relowner::regrole::text AS owner
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND ${IS_USER_SCHEMA}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')
  ORDER BY nspname, relname`;

const UNREADABLE_SEQUENCES = `
  SELECT nspname AS schema, c.oid::regclass::text AS label, refobjid::regclass::text AS table
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
    LEFT JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('a', 'i', 'e')
  WHERE relkind = 'S' AND ${IS_USER_SCHEMA} AND deptype IS DISTINCT FROM 'e'
    AND NOT has_table_privilege(c.oid, 'SELECT')`;

const OTHER_SESSIONS = `SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND pid <> pg_backend_pid()`;
const CONNECTION_LIMITS = `(
    SELECT rolconnlimit, (${OTHER_SESSIONS} AND usename = session_user) FROM pg_roles WHERE rolname = session_user
    UNION ALL SELECT datconnlimit, (${OTHER_SESSIONS} AND datid = d.oid) FROM pg_database d
      WHERE datname = current_database()
  ) AS limits (allowed, used) WHERE allowed >= 0 AND NOT current_setting('is_superuser')::bool`;

const SERVER_FACTS = `${PROVIDER_SQL} AS provider, ${PATRONI_SQL} AS "patroniCluster",
  pg_size_bytes(current_setting('max_slot_wal_keep_size'))::float8 AS "slotLimitBytes"`;

// From Postgres 19 on, which has `effective_wal_level`, creating a slot enables logical decoding.
const FACTS = `
  SELECT pg_backend_pid() AS pid, ${SERVER_FACTS},
    quote_ident(current_user) AS role, pg_is_in_recovery() AS "isStandby",
    current_setting('wal_level') AS "walLevel", current_setting('application_name') AS "applicationName",
    current_setting('synchronous_standby_names') AS "synchronousStandbys",
    current_setting('wal_level') = 'logical' OR current_setting('wal_level') = 'replica'
      AND current_setting('effective_wal_level', true) IS NOT NULL AS "canDecode",
    (SELECT setting FROM pg_settings WHERE name = 'output_plugin_libraries') AS "allowedPlugins",
    (SELECT setting FROM pg_settings WHERE name = 'shared_preload_libraries') AS "preloadedLibraries",
    EXISTS (SELECT FROM pg_available_extensions WHERE name IN ('citext', 'pgcrypto')) AS "hasContrib",
    (SELECT count(*)::int FROM pg_replication_slots) AS "slotCount",
    current_setting('max_replication_slots')::int AS "slotsMax",
    current_setting('max_wal_senders')::int AS "sendersMax",
    (SELECT min(allowed) FROM ${CONNECTION_LIMITS}) AS "connectionLimit",
    least((SELECT min(allowed - used) FROM ${CONNECTION_LIMITS}), current_setting('max_connections')::int
      - current_setting('superuser_reserved_connections')::int - (${OTHER_SESSIONS}))::int AS "freeConnections",
    ${AWAITED_STANDBYS} AS "awaitedStandbys", EXISTS (SELECT FROM pg_largeobject_metadata) AS "hasLargeObjects",
    (SELECT to_json(c) FROM (SELECT ${DATABASE_COLLATION} FROM pg_database AS d) AS c
      WHERE name = current_database()) AS database,
    (SELECT coalesce(json_agg(c), '[]') FROM (${USED_COLLATIONS}) AS c) AS collations,
    ARRAY(SELECT nspname::text FROM pg_namespace WHERE ${IS_USER_SCHEMA} ORDER BY 1) AS schemas,
    (SELECT coalesce(json_agg(json_build_object('name', extname, 'schema', nspname) ORDER BY extname), '[]')
      FROM pg_extension JOIN pg_namespace AS n ON n.oid = extnamespace) AS extensions,
    (SELECT coalesce(json_agg(s), '[]') FROM (${UNREADABLE_SEQUENCES}) AS s) AS "unreadableSequences",
    (SELECT coalesce(json_agg(t), '[]') FROM (${TABLES}) AS t) AS tables`;

export const OLDEST_MAJOR = 13;
/** The largest value of `wal_buffers`. */
const UNWRITTEN_WAL_BYTES_MAX = 2 * 1024 ** 3;

/** Returns only `major` if the server is older than `OLDEST_MAJOR`. */
export async function readFacts(source: SourceConnection): Promise<SourceFacts | Pick<SourceFacts, 'major'>> {
  return readCatalogs(source, async (client) => {
    const version = await client.query<{ server_version_num: string }>('SHOW server_version_num');
    const major = Math.floor(Number(version.rows[0]!.server_version_num) / 10_000);
    if (major < OLDEST_MAJOR) return { major };
    const { pid, ...facts } = (await client.query<SourceFacts & { pid: number }>(FACTS)).rows[0]!;
    const idleSlots = (await listSlots(client)).filter(({ isActive }) => !isActive).map(({ name }) => name);
    await client.query('COMMIT');
    const isProxied = pid !== (client as Client & { processID: number }).processID;
    return { ...facts, major, isProxied, idleSlots, ...(await tryReplication(source, facts.isStandby)) };
  });
}

export function readServerFacts(source: SourceConnection): Promise<ServerFacts> {
  return readCatalogs(source, async (client) => (await client.query<ServerFacts>(`SELECT ${SERVER_FACTS}`)).rows[0]!);
}

/** An object that is left out because it depends on an excluded one. For a table, `identity` is its qualified name. */
export interface Dependent {
  readonly type: string;
  readonly identity: string;
}

/** `lacking` is a query for more objects that are left out, as `withScope` takes it. They are listed too. */
export async function readDependents(
  source: SourceConnection,
  exclusions: FollowExclusions,
  lacking?: string,
): Promise<Dependent[]> {
  if (!excludesAnything(exclusions) && lacking === undefined) return [];
  const sql = `${withScope(exclusions, lacking)} ${dependentsQuery(exclusions)} ORDER BY 1, 2`;
  return readCatalogs(source, async (client) => (await client.query<Dependent>(sql)).rows);
}

/** A relation that must be read under one snapshot if it changes during a copy. */
export interface WholeRelation {
  readonly oid: number;
  readonly kind: 'table' | 'view' | 'namesake' | 'granted';
  readonly name: string;
  readonly bytes: number;
}

export function readWholeRelations(source: SourceConnection, exclusions: FollowExclusions): Promise<WholeRelation[]> {
  // A materialized view can be refreshed concurrently only if it has a unique index.
  const sql = `${withScope(exclusions)}
    SELECT oid, kind, name,
      (SELECT sum(relpages) FROM pg_class WHERE oid IN (c.oid, c.reltoastrelid))::float8
        * current_setting('block_size')::int AS bytes
    FROM followed AS c, LATERAL (SELECT CASE
      WHEN relkind = 'm' AND EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique) THEN 'view'
      WHEN relkind <> 'r' OR relpersistence <> 'p' THEN NULL
      WHEN NOT ${HAS_KEY} THEN 'table'
      WHEN EXISTS (SELECT FROM pg_class
        WHERE relname = c.relname AND oid <> c.oid AND relkind IN ('r', 'm') AND relpersistence = 'p') THEN 'namesake'
      WHEN EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attacl IS NOT NULL) THEN 'granted'
      END AS kind) AS kinds
    WHERE kind IS NOT NULL ORDER BY name`;
  return readCatalogs(source, async (client) => {
    const { rows } = await client.query<WholeRelation>(sql);
    // `relpages` is only as new as the last VACUUM or ANALYZE, but the exact size needs a lock.
    const oids = arrayLiteral(rows.map(({ oid }) => String(oid)));
    const sizes = `SELECT pg_table_size(unnest(${oids}::oid[]))::float8 AS bytes`;
    const exact = await glance<{ bytes: number | null }>(client, sizes);
    return rows.map((row, i) => ({ ...row, bytes: exact[i]?.bytes ?? row.bytes }));
  });
}

/** Providers grant replication in different ways, so only a connection shows whether the role has the privilege. */
async function tryReplication(source: SourceConnection, isStandby: boolean): Promise<Partial<SourceFacts>> {
  let client: Client | undefined;
  try {
    client = await connectToSource(source, { replication: 'logical', settings: 'IDENTIFY_SYSTEM' });
    const [server] = (await client.query<{ systemid: string; xlogpos: string }>('IDENTIFY_SYSTEM')).rows;
    const problem = isStandby
      ? undefined
      : await comparePositions(client, server!.xlogpos).catch((error: Error) => error.message);
    return { system: server!.systemid, ...(problem !== undefined && { incomparablePositions: problem }) };
  } catch (error) {
    const code = error instanceof DatabaseError ? (error.code ?? '') : '';
    return { replicationError: { code, message: (error as Error).message } };
  } finally {
    await client?.end().catch(() => {});
  }
}

/** The engine compares these positions with the stream's. A server with its own storage may count them differently. */
async function comparePositions(replication: Client, streamed: string): Promise<string | undefined> {
  const { rows } = await replication.query<{ flushed: string; inserted: string }>(
    'SELECT pg_current_wal_flush_lsn() AS flushed, pg_current_wal_insert_lsn() AS inserted',
  );
  const { flushed, inserted } = rows[0]!;
  const aheadBytes = [flushed, inserted].map((lsn) => parseLsn(lsn) - parseLsn(streamed));
  if (aheadBytes.every((bytes) => bytes >= 0 && bytes <= UNWRITTEN_WAL_BYTES_MAX)) return undefined;
  return `it streams at ${streamed}, has flushed ${flushed}, and inserts at ${inserted}`;
}
