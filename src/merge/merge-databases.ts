/** Merges the source's changes into the target's databases of the same names. All databases commit atomically. */
import { tmpdir } from 'node:os';
import { type Client, DatabaseError } from 'pg';
import type { MergeEnd, MergeOutcome, RowMerge, ShardResult } from '../api/row-comparison.ts';
import { StrataError } from '../base/errors.ts';
import { commitTogether, endJointCommits, readXid } from '../postgres/joint-commit.ts';
import { quoteName } from '../postgres/sql-text.ts';
import { clockAfter } from '../sharding/clock.ts';
import { findCommits, walEnd } from './commit-point.ts';
import type { ComparedCluster } from './diff/compare-databases.ts';
import { withLockYielding, type Watch } from './lock-yielding.ts';
import { rejectPendingDetaches } from './schema/pending-detaches.ts';
import { notesOnLeftOut } from './unmerged-relations.ts';
import { type DoneAlone, mergeRows } from './merge-rows.ts';
import { DEADLOCK, DISK_FULL, LOCK_FAILURES, withHint } from './core/attempt.ts';
import type { OpenMerge } from './core/open-merge.ts';
import { SpoolStore } from './core/spool.ts';
import { notesOnShardedViews, refreshViews, viewsToRefresh } from './schema/refreshed-views.ts';
import { withDataStepAdvice } from './rowless/findings.ts';
import { rejectUnmatchedRules } from './rows/rules.ts';
import { prepareOthers } from './shards/home-shard.ts';
import { findUnusable, readOldObjects } from './unusable-objects.ts';
import { readWarnings } from './warnings.ts';

const IS_NEW =
  'the database is new in the source branch and is not merged: create a database with that name in the target ' +
  'branch, then merge again';
const IS_GONE =
  'the database was dropped in the source branch but is kept in the target branch: ' +
  'drop it there if it is no longer needed';
const IS_GONE_HERE =
  'the database was dropped in the target branch, so its contents in the source branch are not merged';
const IS_LATER = 'the database did not exist under this name at the time of the reverted commits';

export interface DatabaseMerge extends RowMerge {
  readonly base: ComparedCluster;
  readonly theirs: ComparedCluster;
}

/**
 * Merges each database in `merges` into the target, and returns the outcomes in the same order. A large merge keeps a
 * temporary file in `spoolDirectory`.
 */
export async function mergeDatabases(
  ours: ComparedCluster,
  merges: readonly DatabaseMerge[],
  asked: MergeEnd,
  spoolDirectory = tmpdir(),
): Promise<MergeOutcome[]> {
  const end = { ...asked, spoolDirectory };
  const parts = merges.map((merge) => ({ ...merge, alone: { statements: [], notes: [] } }));
  if (end.isPreview) return tryMerge(ours, parts, end, undefined);
  const admin = await ours.open('template1');
  try {
    await endJointCommits(admin, (database) => ours.open(database), false);
    const run = (locksTables: boolean) =>
      withLockYielding(admin, end.maxWaitMs, (watch) => tryMerge(ours, parts, end, { watch, admin, locksTables }));
    return await run(false).catch((error: Error) => {
      // A revert often writes all rows of a busy table. It would then deadlock with its clients in every attempt.
      const isDeadlock = error.cause instanceof DatabaseError && error.cause.code === DEADLOCK;
      if (isDeadlock && merges.every(({ isUndo }) => isUndo === true)) return run(true);
      throw error;
    });
  } finally {
    await admin.end();
  }
}

/**
 * Holds what a merge needs in order to detect that its locks are blocking clients of the target branch. A merge preview
 * does not use it.
 */
interface LiveTarget {
  readonly watch: Watch;
  /** The session that polls for clients blocked by the merge. It is free for other work once the polling has ended. */
  readonly admin: Client;
  /** True if the merge locks its tables against writes before it writes the first row. */
  readonly locksTables: boolean;
}

async function tryMerge(
  ours: ComparedCluster,
  merges: readonly (DatabaseMerge & { readonly alone: DoneAlone })[],
  { willCommit, shards, spoolDirectory, maxWaitMs }: MergeEnd & { readonly spoolDirectory: string },
  live: LiveTarget | undefined,
): Promise<MergeOutcome[]> {
  using spools = new SpoolStore(spoolDirectory);
  const isPreview = live === undefined;
  const clients: Promise<Client>[] = [];
  const made: (() => Promise<void>)[] = [];
  const open = (cluster: ComparedCluster, database: string): Promise<Client> => {
    const client = cluster.open(database);
    clients.push(client);
    return client;
  };
  try {
    const leftOut = merges.map((merge) => withoutSide({ ...merge, ours }, merge.database));
    const sessions = merges.map(({ database }, at) => (leftOut[at] === undefined ? open(ours, database) : undefined));
    const watched = Promise.all(sessions.filter((each) => each !== undefined)).then((all) => live?.watch.begin(all));
    watched.catch(() => {}); // Avoid an unhandled rejection. The error is thrown when `watched` is awaited.
    const merged: Merged[] = [];
    for (const [at, { base, theirs, alone, ...merge }] of merges.entries()) {
      const { database } = merge;
      const [outcome, session] = [leftOut[at], sessions[at]!];
      if (outcome !== undefined) {
        merged.push({ outcome });
        continue;
      }
      if (!base.databases.includes(database)) {
        // Both sides created this database after they diverged, so create an empty one to serve as its merge base.
        await execute(base, `CREATE DATABASE ${quoteName(database)} TEMPLATE template0`);
        made.push(() => execute(base, `DROP DATABASE ${quoteName(database)}`));
      }
      // Open a second session to the target, which later reads the pre-merge schema to build warnings. Connect now, in
      // the background, so that the merge does not have to connect while it holds locks.
      const observer = open(ours, database);
      observer.catch(() => {}); // Avoid an unhandled rejection. The error is thrown when `observer` is awaited.
      const opened = await Promise.all([open(base, database), open(theirs, database), session, watched]);
      const sides = { base: opened[0], theirs: opened[1], ours: opened[2] };
      await rejectPendingDetaches(sides);
      const asked = { ...merge, isPreview, shards, spools, locksTables: live?.locksTables === true };
      const merging = await mergeRows(sides, asked, ours.rights, alone);
      const isAll = merge.pick === undefined && merge.withoutRows?.script === undefined;
      const notes = [...merging.outcome.notes, ...(isAll ? await notesOnLeftOut(sides.theirs) : [])];
      const { tables, conflicts } = merging.outcome;
      const hasViews = isAll || merging.emptyViews.length > 0;
      const refreshed =
        hasViews && conflicts.length === 0
          ? await viewsToRefresh(sides, isAll ? merge.comparison : undefined, merging)
          : [];
      const committed = await observer;
      const isSharded = database === shards?.database;
      const changes = { merging: sides.ours, committed, tables, refreshed: isSharded ? [] : refreshed };
      const warnings = [...(merging.outcome.warnings ?? []), ...(await readWarnings(changes))];
      // A limit on the clients' wait leaves no time for this search.
      const mayAddObjects = merging.outcome.statements.length > 0 && conflicts.length === 0 && merge.isUndo !== true;
      if (mayAddObjects && (isPreview || maxWaitMs === undefined)) {
        warnings.push(...(await findUnusable(sides.ours, await readOldObjects(committed, sides.ours))));
      }
      void committed.end();
      const script = conflicts.length === 0 ? await merging.script?.(refreshed, warnings) : undefined;
      for (const text of script ?? []) await merge.writeScript!(text);
      const shown = { ...merging.outcome, notes, ...(warnings.length > 0 && { warnings }) };
      merged.push({
        ...{ ...merging, client: sides.ours, outcome: shown },
        refresh: hasViews
          ? () => (isSharded ? notesOnShardedViews : refreshViews)(sides.ours, refreshed, merging)
          : undefined,
      });
    }
    const idle = merged.filter(({ client }) => client !== undefined).map(({ idleRules }) => idleRules);
    const { rules = new Map<string, never>(), optionalRules = [], isOneOfSeveral } = merges[0] ?? {};
    // Reject merge rules that match no table or column. Skip this check if just one of the branch's several databases
    // is being merged, because the rules may be meant for another database.
    if (merges.length > 1 || isOneOfSeveral !== true) {
      rejectUnmatchedRules(new Map([...rules].filter(([name]) => !optionalRules.includes(name))), idle);
    }
    const unused = optionalRules.filter((name) => idle.length > 0 && idle.every((names) => names?.includes(name)));
    if (unused.length > 0) merged[0] = { ...merged[0]!, outcome: { ...merged[0]!.outcome, unusedRules: unused } };
    const sharded = merged.find(({ shardChange }) => shardChange !== undefined);
    const isRejected = (): boolean => merged.some(({ outcome }) => outcome.conflicts.length > 0);
    const notesOf = ({ outcome, repairNotes = [] }: Merged) => [...outcome.notes, ...(isRejected() ? [] : repairNotes)];
    const rollBack = async (): Promise<MergeOutcome[]> => {
      await Promise.all(merged.map(async ({ client }) => client?.query('ROLLBACK')));
      await live?.watch.end();
      return merged.map((each, at) => {
        const { conflicts } = each.outcome;
        const advised = conflicts.map((conflict) => withDataStepAdvice(conflict, merges[at]!.withoutRows));
        return { ...each.outcome, conflicts: advised, notes: notesOf(each) };
      });
    };
    if (isPreview && sharded && !isRejected())
      addResult(sharded, await shards!.prepare(sharded.shardChange!, undefined));
    if (isPreview || isRejected()) return await rollBack();
    const completed: Merged[] = [];
    for (const each of merged) {
      const notes = [...notesOf(each), ...((await each.refresh?.()) ?? [])];
      await each.complete?.().catch(refuseAtEnd);
      completed.push({ ...each, outcome: { ...each.outcome, notes } });
    }
    const waited = await live.watch.end();
    // Prepare the other shards only now, when the merge can no longer yield its locks and start again.
    const prepared = sharded && (await prepareOthers(sharded.client!, ours.rights, shards!, sharded.shardChange!));
    if (sharded && prepared) addResult(sharded, prepared);
    if (isRejected()) return await rollBack();
    const openOurs = (database = 'template1') => ours.open(database);
    const committed = await commit(completed, live.admin, openOurs, willCommit);
    if (prepared) await shards!.commit(prepared.name, await clockAfter(live.admin));
    // Ignore errors: the next merge drops any of this merge's temporary roles that cannot be dropped yet.
    await ours.rights?.dropRoles(openOurs).catch(() => {});
    return committed.map((each, at) => (at === 0 ? { ...each, notes: [...each.notes, ...waited] } : each));
  } catch (error) {
    if (error instanceof DatabaseError && error.code === DISK_FULL) {
      throw new StrataError('disk-full', `${error.message}. ${error.hint ?? ''}`.trim(), { cause: error });
    }
    if (!LOCK_FAILURES.has((error as DatabaseError).code ?? '')) throw error;
    const message =
      'other sessions or prepared transactions hold locks that the merge needs, so nothing was merged: try again';
    throw new StrataError('unavailable', message, { cause: error });
  } finally {
    await Promise.all(
      clients.map((opened) =>
        opened.then(
          (client) => client.end(),
          () => {},
        ),
      ),
    );
    for (const drop of made) await drop();
  }
}

/** Adds what the other shards have found to the outcome of the sharded database. */
function addResult(sharded: Merged, { conflicts, settledIds }: ShardResult): void {
  const { outcome } = sharded;
  sharded.outcome = { ...outcome, conflicts, settledIds: [...(outcome.settledIds ?? []), ...settledIds] };
}

/** Converts an error from a deferred user trigger at the end of the merge into a `conflict`. */
function refuseAtEnd(error: Error): never {
  if (!(error instanceof DatabaseError) || LOCK_FAILURES.has(error.code ?? '')) throw error;
  throw new StrataError(
    'conflict',
    `Postgres rejected the merge at commit, so nothing was merged: ${withHint(error)}`,
    {
      cause: error,
    },
  );
}

/** The merge's result for one database. `client` is absent if the merge skips that database. */
interface Merged extends Partial<Omit<OpenMerge, 'outcome'>> {
  outcome: MergeOutcome;
  /** The target's session, whose transaction is still open. */
  readonly client?: Client;
  readonly refresh?: (() => Promise<readonly string[]>) | undefined;
}

/**
 * Returns the merge's outcome for a database that the source or the target lacks. Returns undefined if both have the
 * database, which must then be merged.
 */
function withoutSide(
  { base, theirs, ours, isUndo }: Record<'base' | 'theirs' | 'ours', ComparedCluster> & Pick<RowMerge, 'isUndo'>,
  database: string,
): MergeOutcome | undefined {
  const nothing = { statements: [], tables: [], conflicts: [] };
  const [wasThere, isThere, isHere] = [base, theirs, ours].map(({ databases }) => databases.includes(database));
  if (isThere && isHere) return undefined;
  if (isThere) return { ...nothing, notes: [wasThere ? IS_GONE_HERE : IS_NEW], isLeftOut: true };
  if (isUndo === true && !wasThere) return { ...nothing, notes: [IS_LATER] };
  return { ...nothing, notes: wasThere && isHere ? [IS_GONE] : [] };
}

/**
 * Runs a statement outside a transaction, connected to the database `template1` of `cluster`, which is a private copy
 * of a branch.
 */
async function execute(cluster: ComparedCluster, statement: string): Promise<void> {
  const client = await cluster.open('template1');
  try {
    await client.query(statement);
  } finally {
    await client.end();
  }
}

async function commit(
  merged: readonly Merged[],
  idle: Client,
  open: (database?: string) => Promise<Client>,
  willCommit: MergeEnd['willCommit'],
): Promise<MergeOutcome[]> {
  const xids = new Map<Client, string>();
  // The first transaction decides the outcome for all databases. That of a sharded database must be the first, because
  // its commit also decides for the other shards.
  for (const { client, outcome } of merged.toSorted((a, b) => Number(!a.shardChange) - Number(!b.shardChange))) {
    if (client === undefined) continue;
    if (hasChanged(outcome)) xids.set(client, await readXid(client));
    else await client.query('COMMIT');
  }
  const [first] = xids.keys();
  const outcomes = merged.map(({ client, outcome }) => ({ ...outcome, xid: client && xids.get(client) }));
  if (first === undefined) return outcomes;
  await Promise.all(Array.from(xids.keys(), (client) => client.query('SET LOCAL synchronous_commit = on')));
  const startLsn = await walEnd(first);
  await commitTogether([...xids.keys()], idle, open, (xid) => willCommit(xid, outcomes, startLsn));
  const points = await findCommits(first, [...xids.values()], startLsn);
  return outcomes.map((outcome) => ({ ...outcome, commit: points.get(outcome.xid ?? '') }));
}

function hasChanged({ statements, tables }: MergeOutcome): boolean {
  return statements.length > 0 || tables.some(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
}
