/** Recordings: what the sessions of a branch did, with their durations and locks. A rehearsal is built on one. */
import type { Static } from 'typebox';
import { described, enumOf, list, record } from '../json-schema.ts';
import type { RouteTable } from '../route.ts';
import { amount, bytes, count, flag, text } from '../values.ts';

const storageWait = described(amount, 'The part of that time which was spent fetching pages from storage');

const productionSizes = {
  production_bytes: described(bytes, 'The size of the table of that name in production, if it is known'),
  production_live_bytes: described(bytes, 'An estimate of that size without dead space, if the sizes differ widely'),
};

const tableLock = record(
  {
    table: described(text, 'The table, view or sequence, under the name that it had when the recording started'),
    table_bytes: bytes,
    mode: enumOf('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'),
    blocks: enumOf('writes', 'reads_and_writes'),
    held_ms: described(amount, 'The longest time from the request to the release, which may be in a later statement'),
    storage_wait_ms: storageWait,
    count: described(count, 'How often the statement took and released the lock'),
    has_lock_timeout: flag,
  },
  {
    index: described(text, 'The index that was locked, if the table itself was not locked in this mode'),
    ...productionSizes,
  },
);
export type TableLock = Static<typeof tableLock>;

const rowLock = record({
  table: text,
  rows: described(count, 'The number of updated and deleted rows'),
  held_ms: described(amount, 'The longest time from the start of the statement or a commit in it to the next commit'),
});

const statement = record(
  {
    number: described(count, 'The position among all statements, by the time of completion'),
    session: count,
    database: text,
    sql: text,
    command: described(text, 'The command tag, such as "UPDATE 5". Empty if the statement did not complete.'),
    duration_ms: amount,
    storage_wait_ms: storageWait,
    locks: list(tableLock),
    row_locks: list(rowLock),
    rewrites: described(list(text), 'The tables whose rows were copied into a new file'),
    scans: described(list(text), 'The other tables that were scanned while the session blocked them'),
  },
  {
    error: record({ code: text, message: text }),
    nonblocking_sql: described(list(text), 'Statements with the same result and only brief locks. Commit each one.'),
    no_nonblocking_reason: described(text, 'Why a blocking index or constraint has no `nonblocking_sql`'),
  },
);
export type RecordedStatement = Static<typeof statement>;

const QUICK_QUERY_MS = 100;

/**
 * Returns true for a successful query that took little time, such as those with which an ORM reads the catalogs. The
 * SQL text is checked only to exclude CREATE TABLE AS, which has the same command tag as SELECT.
 */
export function isQuickQuery(
  each: Pick<RecordedStatement, 'sql' | 'command' | 'duration_ms' | 'storage_wait_ms'>,
): boolean {
  const isQuery = /^(SELECT|SHOW)\b/.test(each.command) && /^[\s(]*(select|with|show)\b/i.test(each.sql);
  return isQuery && each.duration_ms - each.storage_wait_ms < QUICK_QUERY_MS;
}

/** In an aborted transaction, each statement fails, and a tool's cleanup can miss its savepoint or its transaction. */
const FOLLOWING_ERRORS = ['25P02', '3B001', '25P01'];

/** Returns the failed statements, without those whose error only follows from an earlier one. */
export function causesAmong<T>(statements: readonly T[], codeOf: (statement: T) => string | undefined): T[] {
  const failed = statements.filter((each) => codeOf(each) !== undefined);
  return failed.filter((each, at) => at === 0 || !FOLLOWING_ERRORS.includes(codeOf(each)!));
}

const readTable = record(
  { database: text, name: text, bytes, is_unlogged: flag },
  { ...productionSizes, depends_on_values: described(flag, 'Whether other values could make a statement fail') },
);
export type ReadTable = Static<typeof readTable>;

const recording = record(
  {
    statement_count: count,
    duration_ms: described(amount, 'The total duration of all statements'),
    storage_wait_ms: storageWait,
    longest_lock_ms: amount,
    statements: list(statement),
    notes: list(text),
  },
  {
    read_tables: described(list(readTable), 'The existing tables whose rows the statements have read or written'),
    unjudged: described(list(text), 'What the recording says nothing about, because production has other rows'),
  },
);
export type Recording = Static<typeof recording>;

export const recordingRoutes = {
  'POST /projects/:project/branches/:branch/recording': {
    action: 'branch.manage',
    operation: 'rehearse',
    summary: 'End the sessions of the branch, and record the statements and locks of all later ones',
    response: record({}),
  },
  'DELETE /projects/:project/branches/:branch/recording': {
    action: 'branch.manage',
    operation: 'rehearse',
    summary: 'End the sessions of the branch and the recording, and return its report',
    response: recording,
  },
} satisfies RouteTable;
