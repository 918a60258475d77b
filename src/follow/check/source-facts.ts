/** Reads what the check needs to know about a source. It writes nothing. */
import { type Client, DatabaseError } from 'pg';
import type { FollowExclusions, SourceConnection } from '../../api/follow/follower.ts';
import { dependentsQuery, withScope } from '../logical/source/scope.ts';
import { connectToSource } from '../source/connect.ts';
import { type Provider, PROVIDER_SQL } from './providers.ts';

export interface SourceTable {
  readonly schema: string;
  readonly name: string;
  /** The qualified name, quoted where necessary. */
  readonly label: string;
  /** The qualified names of the table and of all partitioned tables of which it is a direct or indirect partition. */
  readonly lineage: readonly string[];
  readonly isPartitioned: boolean;
  readonly isReadable: boolean;
  readonly hasRowSecurity: boolean;
  readonly isUnlogged: boolean;
  readonly hasIdentity: boolean;
  readonly bytes: number;
}

export interface SourceFacts {
  readonly provider: Provider;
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
  readonly isSlotUnlimited: boolean;
  readonly schemas: readonly string[];
  readonly extensions: readonly { readonly name: string; readonly schema: string }[];
  readonly tables: readonly SourceTable[];
  /** The sequences that the role cannot read. `table` is the qualified name of the table that owns the sequence. */
  readonly unreadableSequences: readonly {
    readonly schema: string;
    readonly label: string;
    readonly table: string | null;
  }[];
  /** Why the server rejected a logical replication connection. */
  readonly replicationError?: { readonly code: string; readonly message: string };
}

const IS_USER_SCHEMA = `nspname <> 'information_schema' AND nspname !~ '^pg_'`;

// Sizes come from `relpages`, because `pg_relation_size` waits for locks.
const TABLES = `
  SELECT nspname AS schema, relname AS name, c.oid::regclass::text AS label,
    ARRAY(SELECT c.oid::regclass::text UNION SELECT a::text FROM pg_partition_ancestors(c.oid) AS a) AS lineage,
    relkind = 'p' AS "isPartitioned",
    has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AS "isReadable",
    row_security_active(c.oid) AS "hasRowSecurity", relpersistence = 'u' AS "isUnlogged",
    relreplident = 'f' OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
      AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) AS "hasIdentity",
    relpages::float8 * current_setting('block_size')::int AS bytes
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

// From Postgres 19 on, which has `effective_wal_level`, creating a slot enables logical decoding.
const FACTS = `
  SELECT pg_backend_pid() AS pid, ${PROVIDER_SQL} AS provider,
    quote_ident(current_user) AS role, pg_is_in_recovery() AS "isStandby",
    current_setting('wal_level') AS "walLevel", current_setting('application_name') AS "applicationName",
    current_setting('synchronous_standby_names') AS "synchronousStandbys",
    current_setting('wal_level') = 'logical' OR current_setting('wal_level') = 'replica'
      AND current_setting('effective_wal_level', true) IS NOT NULL AS "canDecode",
    (SELECT setting FROM pg_settings WHERE name = 'output_plugin_libraries') AS "allowedPlugins",
    EXISTS (SELECT FROM pg_available_extensions WHERE name IN ('citext', 'pgcrypto')) AS "hasContrib",
    (SELECT count(*)::int FROM pg_replication_slots) AS "slotCount",
    current_setting('max_replication_slots')::int AS "slotsMax",
    current_setting('max_wal_senders')::int AS "sendersMax",
    current_setting('max_slot_wal_keep_size') = '-1' AS "isSlotUnlimited",
    ARRAY(SELECT nspname::text FROM pg_namespace WHERE ${IS_USER_SCHEMA} ORDER BY 1) AS schemas,
    (SELECT coalesce(json_agg(json_build_object('name', extname, 'schema', nspname) ORDER BY extname), '[]')
      FROM pg_extension JOIN pg_namespace AS n ON n.oid = extnamespace) AS extensions,
    (SELECT coalesce(json_agg(s), '[]') FROM (${UNREADABLE_SEQUENCES}) AS s) AS "unreadableSequences",
    (SELECT coalesce(json_agg(t), '[]') FROM (${TABLES}) AS t) AS tables`;

export const OLDEST_MAJOR = 13;

/** Returns only `major` if the server is older than `OLDEST_MAJOR`. */
export async function readFacts(source: SourceConnection): Promise<SourceFacts | Pick<SourceFacts, 'major'>> {
  return readOnly(source, async (client) => {
    const version = await client.query<{ server_version_num: string }>('SHOW server_version_num');
    const major = Math.floor(Number(version.rows[0]!.server_version_num) / 10_000);
    if (major < OLDEST_MAJOR) return { major };
    const { pid, ...facts } = (await client.query<SourceFacts & { pid: number }>(FACTS)).rows[0]!;
    await client.query('COMMIT');
    const isProxied = pid !== (client as Client & { processID: number }).processID;
    return { ...facts, major, isProxied, ...(await tryReplication(source)) };
  });
}

/** An object that is left out because it depends on an excluded one. For a table, `identity` is its qualified name. */
export interface Dependent {
  readonly type: string;
  readonly identity: string;
}

export async function readDependents(source: SourceConnection, exclusions: FollowExclusions): Promise<Dependent[]> {
  if (Object.values(exclusions).every((names: readonly unknown[]) => names.length === 0)) return [];
  const sql = `${withScope(exclusions)} ${dependentsQuery(exclusions)} ORDER BY 1, 2`;
  return readOnly(source, async (client) => (await client.query<Dependent>(sql)).rows);
}

async function readOnly<T>(source: SourceConnection, read: (client: Client) => Promise<T>): Promise<T> {
  // Set nothing for the session, because a transaction pooler would hand the settings to the application.
  const client = await connectToSource(source, { settings: '' });
  try {
    await client.query(`BEGIN READ ONLY; SET LOCAL search_path = pg_catalog; SET LOCAL statement_timeout = '60s'`);
    return await read(client);
  } finally {
    await client.end().catch(() => {});
  }
}

/** Providers grant replication in different ways, so only a connection shows whether the role has the privilege. */
async function tryReplication(source: SourceConnection): Promise<Pick<SourceFacts, 'replicationError'>> {
  let client: Client | undefined;
  try {
    client = await connectToSource(source, { replication: 'logical', settings: 'IDENTIFY_SYSTEM' });
    return {};
  } catch (error) {
    const code = error instanceof DatabaseError ? (error.code ?? '') : '';
    return { replicationError: { code, message: (error as Error).message } };
  } finally {
    await client?.end().catch(() => {});
  }
}
