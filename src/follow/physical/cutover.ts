/**
 * Verifies that a physically followed branch has everything that its source has committed. It waits until the source
 * stops writing, and until the branch has all of its WAL. That WAL is verified record by record, so the tables are
 * compared only on request, with a copy of the branch. Nothing else in the pause grows with the data.
 *
 * Every write takes a transaction ID. The source is quiet if no transaction has one, and the next ID stays the same.
 * Automatic ANALYZE takes IDs too, so an attempt that is disturbed starts again.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, DatabaseError } from 'pg';
import {
  type CutoverOptions,
  type CutoverResult,
  type FollowSpec,
  type SourceConnection,
  STOP_THE_APPLICATION,
  type SummarizeCopy,
  type TableName,
} from '../../api/follow/follower.ts';
import { JOB_SCHEDULER } from '../../api/settings/preload-libraries.ts';
import { StrataError } from '../../base/errors.ts';
import { formatDuration } from '../../base/format.ts';
import { formatLsn, type Lsn, parseLsn, withoutPageHeader } from '../../postgres/lsn.ts';
import { connectToSource, NOT_ADMITTED } from '../source/connect.ts';
import { disconnect, guardSession } from '../source/guard.ts';
import { changedPrivileges } from './privilege-notes.ts';
import { summarizeInRanges } from './table-summaries.ts';
import { jobNotes, jobSettingsOf, subscriptionNotes } from './worker-notes.ts';

export interface Cutover extends CutoverOptions {
  readonly spec: FollowSpec;
  readonly headLsn: () => Promise<Lsn>;
  /** Returns the `performance.now` time of the last known write. */
  readonly writtenAtMs: () => number;
  readonly onStep: (text: string) => Promise<void>;
  readonly signal: AbortSignal;
}

type Inspection = Omit<CutoverResult, 'verifiedLsn'>;

interface Activity {
  /** The next transaction ID, or null while a transaction that has written is open or prepared. */
  readonly nextXid: string | null;
  /** The end of the WAL. On a primary, it includes asynchronous commits that are not flushed yet. */
  readonly lsn: string;
  readonly isStandby: boolean;
  /** True for a standby that is not connected to its primary, and therefore only seems quiet. */
  readonly isCutOff: boolean;
  /** A standby cannot see its primary's unflushed commits. This is how long their flush should take at most. */
  readonly flushMs: number;
}

const POLL_MS = 50;
const QUIET_MS = 500;
/** How long an automatic ANALYZE can disturb the wait for the application, even after the timeout. */
const GRACE_MS = 5_000;
const NAMES_SHOWN = 8;
const STANDBY_NOTE = 'the source is a standby, so commits that it has not received from its primary are not included';

// `age` measures from the next transaction ID. A standby is quiet only if it has replayed what it has received.
const ACTIVITY = `
  SELECT CASE WHEN standby AND pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn() THEN NULL
           WHEN age(oldest::xid) = 0 THEN oldest::text END AS "nextXid",
         CASE WHEN standby THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END::text AS lsn,
         standby AND NOT EXISTS (SELECT FROM pg_stat_wal_receiver) AS "isCutOff",
         standby AS "isStandby", (SELECT 3 * setting::int FROM pg_settings WHERE name = 'wal_writer_delay') AS "flushMs"
    FROM pg_snapshot_xmin(pg_current_snapshot()) AS oldest, pg_is_in_recovery() AS standby`;

// Postgres can leave WAL unflushed for long if no commit follows it, as after pruning by a reader. This adds a commit.
const REQUEST_FLUSH = 'SELECT pg_current_xact_id() WHERE pg_current_wal_flush_lsn() < $1';

const DATABASES = 'SELECT datname AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1';

// Skip the tables of the job scheduler extension, which a copy of the branch changes on purpose
// (compute/admin/source-ties.ts).
const TABLES = `
  SELECT nspname AS schema, relname AS name, relpersistence = 'u' AS "isUnlogged",
         has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
           AND NOT row_security_active(c.oid) AS "isReadable"
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
   WHERE relkind IN ('r', 'm') AND relispopulated AND nspname <> 'information_schema' AND nspname !~ '^pg_'
     AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_extension AS e ON e.oid = refobjid
       WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e' AND extname = '${JOB_SCHEDULER}')
   ORDER BY 1, 2`;

export function cutOver(cutover: Cutover): Promise<CutoverResult> {
  const { spec, timeoutMs, comparesChecksums, withCopy, onStep, signal } = cutover;
  let deadlineMs = Infinity;
  const pause = async (why: string): Promise<void> => {
    if (performance.now() < deadlineMs) return sleep(POLL_MS, undefined, { signal });
    throw new StrataError('conflict', `cannot cut over, because after ${formatDuration(timeoutMs)} ${why}`);
  };
  return withSession(spec.source, signal, async (client) => {
    const read = async (): Promise<Activity> => {
      const activity = (await client.query<Activity>(ACTIVITY)).rows[0]!;
      if (!activity.isCutOff) return activity;
      throw new StrataError(
        'conflict',
        'cannot cut over, because the source is a standby that is not connected to its primary: ' +
          'reconnect or promote it, or follow the primary with "strata follow update"',
      );
    };
    const inspect = async (copy?: SummarizeCopy): Promise<Inspection> => {
      const standby = (await read()).isStandby ? [STANDBY_NOTE] : [];
      const databases = (await client.query<{ name: string }>(DATABASES)).rows.map(({ name }) => name);
      const { notes, ...result } = await inspectTables(cutover, databases, copy);
      return { ...result, notes: [...notes, ...(await subscriptionNotes(client)), ...standby] };
    };
    cutover.checkNotes?.((await inspect()).notes);
    const timeoutAtMs = (deadlineMs = performance.now() + timeoutMs);
    const mayFinish = async (): Promise<boolean> => {
      signal.throwIfAborted();
      if ((await cutover.mayFinish?.(performance.now() - cutover.writtenAtMs())) !== false) return true;
      if (cutover.writtenAtMs() < timeoutAtMs) deadlineMs = Math.max(deadlineMs, performance.now() + GRACE_MS);
      return false;
    };
    for (;;) {
      await onStep(STOP_THE_APPLICATION);
      const quiet = await waitUntilQuiet(read, pause, mayFinish);
      await onStep(`applying the remaining WAL${comparesChecksums ? '' : '; no table or row count is compared'}`);
      const endLsn = withoutPageHeader(parseLsn(quiet.lsn));
      const ownXidCount = quiet.isStandby ? 0 : (await client.query(REQUEST_FLUSH, [formatLsn(endLsn)])).rows.length;
      let lsn = await cutover.headLsn();
      for (; lsn < endLsn; lsn = await cutover.headLsn()) {
        await pause(`the branch is at ${formatLsn(lsn)} and the source at ${quiet.lsn}: see "strata follow status"`);
      }
      if (comparesChecksums) await onStep('comparing row counts and checksums');
      const [outcome] = await Promise.allSettled([comparesChecksums ? withCopy!(lsn, inspect) : inspect()]);
      const isStill = async () => (await read()).nextXid === String(BigInt(quiet.nextXid!) + BigInt(ownXidCount));
      while (!(await mayFinish()) && (await isStill()));
      if (!(await isStill())) continue;
      if (outcome.status === 'rejected') throw outcome.reason;
      return { ...outcome.value, verifiedLsn: endLsn };
    }
  });
}

async function waitUntilQuiet(
  read: () => Promise<Activity>,
  pause: (why: string) => Promise<void>,
  mayFinish: () => Promise<boolean>,
) {
  let since = { nextXid: null as string | null, atMs: 0 };
  for (;;) {
    const atMs = performance.now();
    const now = await read();
    if (now.nextXid === null || now.nextXid !== since.nextXid) since = { nextXid: now.nextXid, atMs };
    else if (atMs - since.atMs >= Math.max(QUIET_MS, now.isStandby ? now.flushMs : 0)) {
      if (await mayFinish()) return now;
      continue;
    }
    await pause('the source still writes: stop the application, and finish open and prepared transactions');
  }
}

/** Finds the tables that the branch lacks. Compares the others with `copy`, and throws `conflict` if one differs. */
async function inspectTables(
  cutover: Cutover,
  databases: readonly string[],
  copy?: SummarizeCopy,
): Promise<Inspection> {
  const { spec, signal } = cutover;
  const unlogged: string[] = [];
  const privileges = new Set<string>();
  const unreadable: string[] = [];
  let jobSettings: Record<string, string> | undefined;
  let tableCount = 0;
  for (const database of databases) {
    const label = ({ schema, name }: TableName): string => `${database}.${schema}.${name}`;
    await withSession({ ...spec.source, dbname: database }, signal, async (client) => {
      const { rows } = await client.query<TableName & { isUnlogged: boolean; isReadable: boolean }>(TABLES);
      unlogged.push(...rows.filter((row) => row.isUnlogged).map(label));
      for (const name of await changedPrivileges(client)) privileges.add(name);
      jobSettings ??= await jobSettingsOf(client, database);
      if (!cutover.comparesChecksums) return;
      unreadable.push(...rows.filter((row) => !row.isUnlogged && !row.isReadable).map(label));
      const tables = rows.filter((row) => !row.isUnlogged && row.isReadable);
      if (copy === undefined || tables.length === 0) return;
      // A conflicting lock comes with a transaction ID, so the cutover starts again if this session gives way.
      await guardSession(client, { ...spec.source, dbname: database });
      const [theirs, ours] = await Promise.all([summarizeInRanges(client, tables), copy(database, tables)]);
      tableCount += tables.length;
      for (const [at, table] of tables.entries()) {
        const [there, here] = [theirs[at]!, ours[at]!];
        if (there.rowCount === here.rowCount && there.checksum === here.checksum) continue;
        const how =
          there.rowCount === here.rowCount
            ? 'has different rows in the source and in the branch'
            : `has ${there.rowCount} rows in the source and ${here.rowCount} in the branch`;
        throw new StrataError('conflict', `cannot cut over, because table ${label(table)} ${how}: make a new copy`);
      }
    }).catch((error: unknown) => {
      if (!(error instanceof DatabaseError && NOT_ADMITTED.test(error.code ?? ''))) throw error;
      unreadable.push(`the tables of ${database}`);
    });
  }
  const notes = [
    ...listed('unlogged tables have no WAL, so these are empty in the branch', unlogged),
    ...listed('these privileges change, because no role can be more than a project owner', [...privileges]),
    ...listed(`not compared, because ${spec.source['user']} cannot read every row`, unreadable),
    ...jobNotes(jobSettings),
  ];
  return { tableCount, notes, ...(jobSettings && { jobSettings }) };
}

function listed(text: string, names: readonly string[]): string[] {
  const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : '';
  return names.length === 0 ? [] : [`${text}: ${names.slice(0, NAMES_SHOWN).join(', ')}${more}`];
}

async function withSession<T>(source: SourceConnection, signal: AbortSignal, use: (client: Client) => Promise<T>) {
  const client = await connectToSource(source);
  const end = (): void => disconnect(client);
  signal.addEventListener('abort', end);
  try {
    signal.throwIfAborted();
    await client.query('SET search_path = pg_catalog; SET jit = off');
    return await use(client);
  } finally {
    signal.removeEventListener('abort', end);
    end();
  }
}
