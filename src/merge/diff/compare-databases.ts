/** Compares the rows and sequences of two clusters, database by database and table by table. */
import type { Client } from 'pg';
import {
  type ComparedRange,
  type ComparisonReader,
  fileKey,
  LARGE_OBJECTS,
  lazyPages,
  type RowComparison,
} from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { RELATION } from '../../postgres/catalog/relations.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { compareDividedRows } from './compare-rows.ts';
import { changedSequences, fallingSequences } from './compare-sequences.ts';
import { restrictToChanged } from './diff-scope.ts';
import { compareLargeObjects, findLargeObjects, type LargeObjectComparison } from './large-objects.ts';
import { readShardKeys, ShardPairs } from './shard-pairs.ts';
import { pairTables } from './table-pairs.ts';
import { readLeftOut, readNamed, readTables, type Table } from '../core/tables.ts';
import type { UserPrivileges } from '../core/user-privileges.ts';
import { abbreviatedChange, requireWholeChange, requireWrittenCells } from '../core/wide-rows.ts';

export interface ComparedCluster {
  /** The names of the databases that accept connections. */
  readonly databases: readonly string[];
  /** Maps the name of each database in this Postgres cluster to its OID. Absent if the OIDs are unknown. */
  readonly oids?: ReadonlyMap<string, number | undefined>;
  /** Opens a superuser session whose search path has no user functions ahead of the built-in ones. */
  open(database: string): Promise<Client>;
  /**
   * Used to switch sessions on this Postgres cluster to a role that has only user privileges. If absent, the sessions
   * stay superuser.
   */
  readonly rights?: UserPrivileges;
}

/** Settings that make all values print the same way, whatever the database's own settings are. */
export const COMPARING = `SET LOCAL row_security = off; SET LOCAL statement_timeout = 0;
  SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL jit = off;
  SET LOCAL DateStyle = 'ISO'; SET LOCAL IntervalStyle = 'postgres'; SET LOCAL TimeZone = 'UTC';
  SET LOCAL extra_float_digits = 1; SET LOCAL bytea_output = 'hex'; SET LOCAL lc_monetary = 'C';
  SELECT set_config('transaction_timeout', '0', true) WHERE current_setting('transaction_timeout', true) <> '0'`;
/** Disables ordinary triggers and event triggers for the transaction. */
export const AS_REPLICA = 'SET LOCAL session_replication_role = replica';
const DATABASE = `SELECT json_build_object('oid', oid::int8, 'encoding', pg_encoding_to_char(encoding))::text
  FROM pg_database WHERE datname = current_database()`;

const TOO_LARGE = 'select other tables, and copy this row with psql';

const PARTITIONS = `SELECT c.oid, nspname AS schema, relname AS name
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE ${RELATION.isPartition} AND relkind IN ('r', 'p') AND relpersistence = 'p'
    AND (relname = ANY ($1::text[]) OR nspname || '.' || relname = ANY ($1::text[]) OR c.oid = ANY ($2::oid[]))`;

/** `ranges` are the ranges of buckets of a sharded database (`ComputeMerger.compareRows`). */
export async function compareDatabases(
  before: ComparedCluster,
  after: ComparedCluster,
  comparison: RowComparison,
  reader: ComparisonReader,
  ranges: readonly ComparedRange<ComparedCluster>[] = [],
): Promise<void> {
  const wanted = comparison.databases;
  const isWanted = (name: string): boolean => wanted === undefined || wanted.includes(name);
  const all = [...new Set([...before.databases, ...after.databases])].filter(isWanted);
  const missing = wanted?.find((name) => !all.includes(name));
  if (missing !== undefined)
    throw new StrataError('not-found', `database ${JSON.stringify(missing)} does not exist on either side`);
  let isFound = comparison.table === undefined;
  for (const database of all) {
    reader.signal?.throwIfAborted();
    const own = ranges.filter((range) => range.database === database);
    if (!after.databases.includes(database)) await reader.database(database, ['the database was dropped']);
    else if (!before.databases.includes(database)) await reader.database(database, ['the database is new']);
    else if (comparison.table === undefined && own.length === 0 && isUntouched(database, before, after, comparison)) {
      await reader.database(database, []);
    } else if (await compareDatabase(database, [before, after], comparison, reader, own)) isFound = true;
  }
  if (!isFound) throw new StrataError('not-found', `table ${JSON.stringify(comparison.table)} does not exist`);
}

/**
 * Returns true if, in both compared Postgres clusters, none of this database's files was written since the clusters
 * diverged.
 */
function isUntouched(
  database: string,
  before: ComparedCluster,
  after: ComparedCluster,
  { changed }: RowComparison,
): boolean {
  const oid = before.oids?.get(database);
  if (typeof changed === 'string' || oid === undefined || oid !== after.oids?.get(database)) return false;
  return ![...changed.files].some((file) => file.startsWith(fileKey(oid, '')));
}

/**
 * Compares the rows and sequences of one database in two Postgres clusters. Returns true if that database contains the
 * table that the caller asked to compare.
 */
async function compareDatabase(
  database: string,
  [before, after]: readonly [ComparedCluster, ComparedCluster],
  comparison: RowComparison,
  reader: ComparisonReader,
  ranges: readonly ComparedRange<ComparedCluster>[],
): Promise<boolean> {
  const clusters = [before, after, ...ranges.slice(1).flatMap(({ computes }) => computes)];
  const clients = await openAll(clusters, database);
  const [first, second] = clients as [Client, Client];
  const sessions = ranges.map((range, at) => ({
    ...range,
    computes: [clients[2 * at]!, clients[2 * at + 1]!] as const,
  }));
  // To cancel the comparison, close the sessions, which makes their running queries fail.
  const stop = (): void => clients.forEach((client) => void client.end());
  reader.signal?.addEventListener('abort', stop);
  try {
    const [{ oid: firstOid, encoding }, { oid: secondOid }] = await Promise.all([
      readDatabase(first),
      readDatabase(second),
      ...clients.slice(2).map((client) => readDatabase(client)),
    ]);
    const shardKeys = sessions[0] && (await readShardKeys(sessions[0]));
    const { table: asked } = comparison;
    if (ranges.length === 0) {
      const pages = lazyPages(async () => comparison.changed);
      await restrictToChanged([first, second], [firstOid, secondOid], pages, asked === undefined ? [] : [asked]);
    }
    await Promise.all(clusters.map(async ({ rights }, at) => rights?.forReading(clients[at]!)));
    if (encoding === 'SQL_ASCII') {
      await reader.database(database, ['cannot show rows because the database encoding is SQL_ASCII']);
      return false;
    }
    const [tablesBefore, tablesAfter, leftOut] = await Promise.all([
      readTables(first),
      readTables(second),
      readLeftOut(second),
    ]);
    const options = { ...comparison, databaseOids: [firstOid, secondOid] as const };
    if (asked !== undefined && shardKeys === undefined) {
      const [partitionsBefore, partitionsAfter] = await readPartitions([first, second], asked);
      tablesBefore.push(...partitionsBefore!);
      tablesAfter.push(...partitionsAfter!);
    }
    const { pairs, gone } = pairTables(tablesBefore, tablesAfter, options);
    const shards = shardKeys && (await ShardPairs.of(sessions, shardKeys, options));
    const isAsked = (table: Pick<Table, 'schema' | 'name'>): boolean => asked === undefined || isNamed(table, asked);
    const wanted = pairs.filter(({ table }) => isAsked(table));
    const dropped = gone
      .filter(isAsked)
      .map((table) => `${quoteName(table.schema, table.name)}: the table was dropped`);
    await reader.database(database, asked === undefined ? [...dropped, ...leftOut] : dropped);
    for (const pair of comparison.childrenFirst === true ? wanted.toReversed() : wanted) {
      const parts = shards?.divide(pair) ?? [{ clients: [first, second], pair }];
      const hasCandidates = parts.some(({ pair }) => pair.before.parts.length + pair.after.parts.length > 0);
      if (!hasCandidates && pair.table.notes.length === 0) continue;
      await reader.table(parts.find(({ pair }) => pair.table.readWhole !== undefined)?.pair.table ?? pair.table);
      for await (const changes of compareDividedRows(parts)) {
        for (const change of changes) {
          if (comparison.isForPatch === true) requireWrittenCells(pair.table, change, TOO_LARGE);
          else if (comparison.abbreviates !== true) requireWholeChange(pair.table, change, TOO_LARGE);
          await reader.change(comparison.abbreviates === true ? abbreviatedChange(change) : change);
        }
      }
    }
    const isObjects = asked !== undefined && isNamed(LARGE_OBJECTS, asked);
    if (asked === undefined || isObjects) {
      const compare = () => reportLargeObjects(first, second, options, reader);
      await (after.rights === undefined ? compare() : after.rights.asPlatform([first, second], compare));
    }
    let falling: ReadonlySet<string> | undefined;
    for (const { before, ...change } of asked === undefined ? await changedSequences(first, second, options) : []) {
      if (before === undefined) continue;
      falling ??= await fallingSequences(second);
      const isFalling = falling.has(quoteName(change.schema, change.name));
      await reader.sequence({ ...change, before, ...(isFalling && { isFalling }) });
    }
    return wanted.length + dropped.length > 0 || isObjects;
  } finally {
    reader.signal?.removeEventListener('abort', stop);
    await Promise.all(clients.map((client) => client.end()));
  }
}

/** Reads, in each session, the partitions that have the name `asked` in any of them. */
async function readPartitions(clients: readonly Client[], asked: string): Promise<Table[][]> {
  const find = (client: Client, oids: readonly number[]) =>
    client.query<Pick<Table, 'oid' | 'schema' | 'name'>>(PARTITIONS, [[asked, unquoted(asked)], oids]);
  const named = await Promise.all(clients.map((client) => find(client, [])));
  const oids = named.flatMap(({ rows }) => rows.map(({ oid }) => oid));
  return Promise.all(
    clients.map(async (client) => {
      const rows = oids.length === 0 ? [] : (await find(client, oids)).rows;
      return rows.length === 0 ? [] : readNamed(client, rows);
    }),
  );
}

/** Opens a session on each cluster. If one fails, the others are closed. */
async function openAll(clusters: readonly ComparedCluster[], database: string): Promise<Client[]> {
  const opening = clusters.map((cluster) => cluster.open(database));
  try {
    return await Promise.all(opening);
  } catch (error) {
    await Promise.allSettled(opening.map(async (client) => (await client).end()));
    throw error;
  }
}

/** Begins a REPEATABLE READ transaction with the comparison's settings, and returns the database's OID and encoding. */
export async function readDatabase(
  client: Client,
  mode: 'read only' | 'read write' = 'read only',
): Promise<{ readonly oid: number; readonly encoding: string }> {
  await client.query(`BEGIN ISOLATION LEVEL REPEATABLE READ ${mode}; SET LOCAL lock_timeout = 0; ${COMPARING}`);
  const { rows } = await client.query<[string]>({ text: DATABASE, rowMode: 'array' });
  return JSON.parse(rows[0]![0]) as { oid: number; encoding: string };
}

/** Returns true if `asked` names the table, as `name` or `schema.name`, with or without SQL quotes. */
export function isNamed({ schema, name }: Pick<Table, 'schema' | 'name'>, asked: string): boolean {
  return [asked, unquoted(asked)].some((each) => each === name || each === `${schema}.${name}`);
}

async function reportLargeObjects(
  first: Client,
  second: Client,
  comparison: LargeObjectComparison,
  reader: ComparisonReader,
): Promise<void> {
  const { table, oids } = await findLargeObjects(first, second, comparison);
  let isTold = false;
  for (const some of oids) {
    const changes = await compareLargeObjects(first, second, some);
    if (changes.length > 0 && !isTold) await reader.table(table);
    isTold ||= changes.length > 0;
    for (const change of changes) await reader.change(change);
  }
}
