/**
 * Merges the changes that a source branch made since the merge base into a target branch. Also previews and undoes
 * merges, and reverts commits.
 */
import type { Job } from '../../api/jobs/job.ts';
import type { CommitPoint, MergeConflictKind, MergeEnd, MergeOutcome, RowMerge } from '../../api/row-comparison.ts';
import type { MergeOptions } from '../../api/v2/merges.ts';
import { StrataError } from '../../base/errors.ts';
import { holdAll, type Holder } from '../../base/concurrency/hold-all.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import {
  forgetStarted,
  type MergedPair,
  type MergeRecord,
  noteStarted,
  recordMerge,
  resolveConflicts,
  resolvedConflicts,
  type RevertedCommits,
  startedMerges,
  undoableFastForward,
  undoableMerges,
  type UndoableMerge,
  UNKNOWN_LSN,
} from '../branches/merge-records.ts';
import { stateAt } from '../history/resolve-commits.ts';
import { refusalsOf } from '../core/branch-traits.ts';
import { currentConsent } from '../core/consent.ts';
import type { ControlContext } from '../core/context.ts';
import { recordBeforeLocks } from '../core/record-ahead.ts';
import { type ComparedBranches, type ComparedPoints, withComparedBranches } from '../diff/branch-rows.ts';
import { vacuumAfterUse } from '../scaling/temporary-vacuum.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { rulesOf } from './default-rules.ts';
import { renumberedAgain } from '../diff/earlier-merges.ts';
import { findReverts, mayBeReverted, mergedReverts } from './earlier-reverts.ts';
import { canFastForward, fastForward, undoFastForward } from './fast-forward.ts';
import { findBase, type History } from '../diff/merge-base.ts';
import { MergeGraph } from '../diff/merge-graph.ts';
import type { BranchMerge, MergedDatabase, MergeParts, MergeTerms } from './merge-parts.ts';
import { changeStatus } from './request-records.ts';
import { BranchChangedError, rejectStalePreview } from './stale-preview.ts';
import { mergeAfterRehearsal } from './rehearsal.ts';
import { requireConfirmed, rowlessTerms, unverifiedIn } from './rowless-merges.ts';
import { sequenceStepsOf } from './sequence-steps.ts';
import { commitReader } from './side-commits.ts';
import { checkTraits, withOtherShards } from './sharded-merges.ts';
import { currentLayout } from '../metadata/shard-layouts.ts';
import { rejectMaskedRows } from './masked-merges.ts';

/** The kinds of merge conflict that prove that the target branch has changes of its own. */
const TARGET_CHANGED: ReadonlySet<MergeConflictKind> = new Set([
  'insert_exists',
  'update_update',
  'update_missing',
  'delete_update',
]);

/** Thrown when a merge failed but a fast-forward is possible. */
export class FastForwardPossible extends StrataError {
  constructor(cause: StrataError, { branch }: MergedPair) {
    super(cause.code, `${cause.message}; ${branch.name} has no changes of its own, so a fast-forward is possible`, {
      cause,
    });
  }
}

export async function mergeBranch(parts: MergeParts, asked: MergedPair, options: MergeTerms): Promise<BranchMerge> {
  const { project_id: projectId } = asked.branch;
  // The caller may have read the rows before an `await`.
  const ready = ({ id }: BranchRow) => parts.branches.ready(projectId, id);
  const pair: MergedPair = { source: ready(asked.source), branch: ready(asked.branch) };
  const readPair = (): MergedPair => ({
    source: parts.branches.refuseReplaced(pair.source),
    branch: parts.branches.refuseReplaced(pair.branch),
  });
  const isRevert = options.reverted !== undefined;
  if (pair.source.id === pair.branch.id && !isRevert) {
    throw new StrataError('bad-request', `branch ${pair.branch.name} cannot be merged into itself`);
  }
  if (options.undo === true && options.cherry_pick !== undefined && !isRevert) {
    throw new StrataError('bad-request', 'cannot undo part of a merge: omit cherry_pick');
  }
  const { resolve, resolver = '' } = options;
  if (resolve !== undefined) resolveConflicts(parts.context.metadata, pair, resolver, resolve);
  if (options.preview === true) return mergeAsAsked(parts, pair, options);
  const { operations, metadata } = parts.context;
  const isSwitch = options.undo === true ? undoableFastForward(metadata, pair) !== undefined : options.fast_forward;
  const refs = { projectId, branchId: pair.branch.id, sourceId: pair.source.id };
  const operationId = operations.begin(isSwitch ? 'fast_forward' : 'merge', refs);
  const consent = currentConsent();
  const work = (job: Job) => mergeAsAsked(parts, readPair(), { ...options, job, consent });
  const onFinished = (merged: BranchMerge): void => {
    if (countConflicts(merged) > 0) operations.fail(operationId, conflictMessage(merged));
  };
  return { ...(await operations.run(operationId, work, { onFinished })), operationId };
}

export function countConflicts({ databases }: BranchMerge): number {
  return databases.reduce((sum, each) => sum + each.conflicts.length, 0);
}

/** Returns the error message for a merge that has conflicts. */
export function conflictMessage(merged: BranchMerge): string {
  const count = countConflicts(merged);
  return (
    `${count} ${count === 1 ? 'conflict' : 'conflicts'}: nothing was merged; ` +
    'resolve conflicts individually, with rules, by preferring a side, or by changing one of the branches' +
    (merged.canFastForward ? '; a fast-forward is possible' : '')
  );
}

/** Returns a note for each resolution in the request that matched no conflict. */
export function notesOnUnknown({ databases }: BranchMerge, resolve: MergeOptions['resolve'] = {}): string[] {
  const met = new Set(databases.flatMap(({ settledIds = [] }) => settledIds));
  return Object.entries(resolve)
    .filter(([id, resolution]) => resolution !== null && !met.has(id))
    .map(([id]) => `conflict ${id} was not found: the id of a conflict changes when its values change`);
}

/** Throws if either branch was restored during the merge. It then has a new timeline, which was not compared. */
function refuseRestored({ branches }: MergeParts, pair: MergedPair): void {
  for (const branch of [pair.source, pair.branch]) {
    if (branches.refuseReplaced(branch).timeline_id === branch.timeline_id) continue;
    throw new StrataError(
      'conflict',
      `branch ${branch.name} was restored during the merge, so nothing was merged: merge again`,
    );
  }
}

async function mergeAsAsked(parts: MergeParts, pair: MergedPair, options: MergeTerms): Promise<BranchMerge> {
  const { preview: isPreview = false, undo: isUndo = false } = options;
  if (options.reverted === undefined) checkTraits(parts, pair, options);
  const { locks } = parts.context.operations;
  if (isPreview) locks.check('preview', { branchId: pair.branch.id, sourceId: pair.source.id });
  const action = `merge ${pair.source.name} into ${pair.branch.name}`;
  const { points } = parts.branches;
  rejectMaskedRows(points, pair, options);
  // Skip the check for a major upgrade between the two branches if the source is schema-only and has the target's
  // Postgres version. Its history does not include the upgrades of the branch that it was copied from.
  const isCopy = points.schemaCopyOf(pair.source) !== undefined && pair.source.pg_version === pair.branch.pg_version;
  if (!isCopy) points.rejectAcrossUpgrade(pair.source, pair.branch, action, 'apply the changes with SQL instead');
  if (!isPreview || !locks.isQueueBusy('merges', pair.branch.project_id)) {
    for (const each of [pair.source, pair.branch]) await recordStarted(parts, each);
  }
  const { wakes } = parts.endpoints.lifecycle;
  const undone = isUndo ? undoableFastForward(parts.context.metadata, pair) : undefined;
  if (undone !== undefined) return wakes.together(() => undoFastForward(parts, pair, undone, options));
  if (options.fast_forward === true && !isUndo) return wakes.together(() => fastForward(parts, pair, options));
  const isAllowed = refusalsOf(parts.context.metadata, pair.branch).fast_forward === undefined;
  const mayFastForward = !isUndo && isAllowed && options.cherry_pick === undefined && options.isReviewed !== true;
  const isPossible = async () =>
    mayFastForward && !options.job?.signal.aborted && wakes.together(() => canFastForward(parts, pair));
  const run = () => merge(parts, pair, options);
  const { job, preserve_under_name: name } = options;
  if (!isPreview) parts.branches.refuseNameInUse(pair.branch.project_id, name);
  const merging = isPreview ? run() : withBackup(parts, job!, pair.branch, name, () => wakes.together(run));
  const merged = await merging.catch(async (error: unknown) => {
    // Deleting the target stops its compute. Report the deletion instead of the lost connection.
    if (!isPreview && !job!.isCommitted) parts.branches.get(pair.branch.project_id, pair.branch.id);
    throw isRejection(error, options) && (await isPossible()) ? new FastForwardPossible(error, pair) : error;
  });
  const conflicts = merged.databases.flatMap((each) => each.conflicts);
  if (conflicts.length === 0) return merged;
  return { ...merged, canFastForward: !conflicts.some(({ kind }) => TARGET_CHANGED.has(kind)) && (await isPossible()) };
}

/**
 * Returns true if the error means that the changes could not be merged, so that a fast-forward is worth suggesting.
 * Returns false for an outage, a concurrent write or an invalid option.
 */
function isRejection(error: unknown, { max_wait_ms: maxWaitMs, rules, resolve }: MergeTerms): error is StrataError {
  if (!(error instanceof StrataError) || error instanceof BranchChangedError || maxWaitMs !== undefined) return false;
  const hasResolutions = Object.keys({ ...rules, ...resolve }).length > 0;
  return error.code === 'conflict' || (error.code === 'bad-request' && !hasResolutions);
}

/** Preserves the branch under `name`, if given. Removes that copy if the job ends before its point of no return. */
export async function withBackup<T>(
  { branches, projects }: MergeParts,
  job: Job,
  { id, project_id: projectId }: BranchRow,
  name: string | undefined,
  work: () => Promise<T>,
): Promise<T> {
  if (name === undefined) return work();
  const { branch: backup } = await branches.create(projects.get(projectId), { name, parent_id: id, isCopy: true }, []);
  try {
    return await work();
  } finally {
    if (!job.isCommitted) branches.removeIfUnused(backup);
  }
}

/** The branch that a merge writes, which is its target or a copy of it, and the endpoint of that branch's primary. */
interface Target {
  readonly written: BranchRow;
  readonly endpointId: string;
}

/** Runs or previews a merge. Once its job is committed, the target may have changed even if the merge throws. */
async function merge(parts: MergeParts, pair: MergedPair, options: MergeTerms): Promise<BranchMerge> {
  const { metadata, storage, merger, now } = parts.context;
  const { source, branch } = pair;
  const {
    cherry_pick: pick,
    undo,
    prefer,
    preview: isPreview = false,
    resolver = '',
    isReviewed,
    approval,
    job,
  } = options;
  const { reverted, writeScript } = options;
  const copied = options.standIn ?? branch;
  const isSharded = currentLayout(metadata, copied) !== undefined;
  const { names, isOneOfSeveral } = await mergedDatabases(parts, { source, branch: copied }, options);
  const lsn = await storage.headLsn(copied.timeline_id);
  const undone = undo !== true ? undefined : reverted ? [] : findUndoable(parts, pair, options.db_name);
  const databasePoints = reverted
    ? await revertingPoints(parts, branch, names, reverted)
    : undone === undefined
      ? await Promise.all(names.map((database) => pointsOf(parts, pair, database, approval?.sourceLsn)))
      : await Promise.all(undone.map((each) => undoingPoints(parts, pair, each)));
  const rowless = new Map<string, RowMerge['withoutRows']>();
  for (const { database, history, points } of reverted ? [] : databasePoints) {
    const isRowless =
      isSharded || branch.follow_method !== null || (history.isSchemaOnly === true && pick === undefined);
    if (isRowless) rowless.set(database, await rowlessTerms(parts, pair, { database, base: points.base! }, options));
  }
  const groups = [...Map.groupBy(databasePoints, ({ points }) => JSON.stringify(points)).values()];
  const settled = approval?.resolutions ?? resolvedConflicts(metadata, pair, resolver);
  const common = {
    ...{ prefer, pick, isOneOfSeveral, settled, isReviewed, listedRows: options.rows, writeScript },
    ...rulesOf(options),
  };
  if (!isPreview && undo !== true) {
    const hasRows = !isSharded && (pick !== undefined || databasePoints.some(({ history }) => !history.isSchemaOnly));
    await parts.branches.restrictedRows.admitMerge(pair, { timelineId: branch.timeline_id, lsn }, hasRows);
  }
  const withCompute = <T>(written: BranchRow, use: (target: Target) => Promise<T>): Promise<T> =>
    parts.endpoints.lifecycle.withCompute(written, ({ id }) => use({ written, endpointId: id }));
  // A merge preview runs the real merge, but on an internal copy of the target branch.
  const withCopy = <T>(use: (target: Target) => Promise<T>, isUnchanged: (result: T) => boolean): Promise<T> =>
    parts.pastBranches.use(
      branch.project_id,
      {
        ...{ branchId: copied.id, isWritten: true, withShards: isSharded },
        hidesSecrets: options.standIn !== undefined,
      },
      (copy) => withCompute(copy, use),
      isUnchanged,
    );
  const target: Holder<Target, BranchMerge> = (hold) =>
    isPreview ? withCopy(hold, ({ databases }) => isRolledBack(databases)) : withCompute(branch, hold);
  const others: Holder<readonly ComparedGroup[], BranchMerge> = (hold) =>
    withGroups(parts, branch.project_id, groups, hold);
  return holdAll([target, others], async ([held, compared]): Promise<BranchMerge> => {
    if (!isPreview) vacuumAfterUse(parts.context, parts.endpoints, held.endpointId);
    const sourceLsn = compared[0]!.compared.lsn;
    await rejectStalePreview(parts, pair, options, { sourceLsn, lsn });
    const sequenceSteps =
      undo === true || pick !== undefined || isSharded
        ? undefined
        : await sequenceStepsOf(parts, pair, isPreview ? undefined : held.endpointId);
    const merges = compared.flatMap(({ group, compared: { sides } }) =>
      group.map(({ database, history, points }) => ({
        ...{ ...common, ...sides, ...history, database, sequenceSteps },
        // Earlier merges have recorded the OIDs of the target's objects, which a stand-in does not share.
        ...(copied.id !== branch.id && { counterparts: { theirs: history.counterparts?.theirs, ours: undefined } }),
        ...{ isSchemaOnly: rowless.has(database), withoutRows: rowless.get(database) },
        readCommits: commitReader(parts, pair, { database, base: points.base! }),
      })),
    );
    const ranges = reverted ? [reverted] : undone?.map(rangeOf);
    const hasReverts = ranges === undefined && !isPreview && rowless.size === 0;
    const reverts = hasReverts ? await mergedReverts(parts, source, compared[0]!.compared.baseLsn) : [];
    const record = (outcomes: readonly MergeOutcome[]): MergeRecord => ({
      ...{
        from_timeline_id: source.timeline_id,
        into_timeline_id: branch.timeline_id,
        from_lsn: sourceLsn,
        into_lsn: lsn,
      },
      databases: merges.flatMap(({ database }, at) => (outcomes[at]!.isLeftOut ? [] : [database])),
      counterparts: merges.map(({ database }, at) => [database, outcomes[at]!.counterparts ?? null]),
      remembered: outcomes.flatMap(({ isLeftOut, remembered = [] }) => (isLeftOut ? [] : [remembered])),
      xids: outcomes.flatMap(({ isLeftOut, xid = null }) => (isLeftOut ? [] : [xid])),
      ...{ merged_at: now(), isPartial: pick !== undefined, requestId: approval?.requestId },
      mergedBy: approval ? metadata.byId('merge_requests', approval.requestId)?.closed_by : options.mergedBy,
      reverted: ranges?.map((range) => revertedBy(outcomes, range, pick !== undefined)) ?? reverts,
      ...(undone === undefined ? {} : { undoneLsns: undone.map(({ after_lsn: after }) => after) }),
    });
    const baseLsns = compared.flatMap(({ group, compared: { baseLsn } }) => group.map(() => baseLsn));
    const databasesOf = (outcomes: readonly MergeOutcome[]): MergedDatabase[] =>
      outcomes.map((outcome, at) => ({ ...outcome, database: merges[at]!.database, baseLsn: baseLsns[at]! }));
    const storeRecord = job && (await recordBeforeLocks(storage));
    const mustConfirm = approval === undefined && rowless.size > 0;
    const isUnconfirmed = mustConfirm && options.consent?.acceptance.confirm_unverified !== true;
    let startedXid: string | undefined;
    const end: MergeEnd = {
      isPreview,
      maxWaitMs: options.max_wait_ms,
      signal: job?.signal,
      willCommit: async (xid, all, commitsLsn) => {
        await approval?.verify(databasesOf(all));
        if (isUnconfirmed && unverifiedIn(all).length > 0) {
          throw new StrataError(
            'conflict',
            `${branch.name} changed during the merge, so nothing was merged: try again`,
          );
        }
        refuseRestored(parts, pair);
        metadata.transaction(() => {
          job?.commit();
          noteStarted(metadata, xid, { ...record(all), commitsLsn });
        });
        startedXid = xid;
        const stored = storeRecord?.();
        // A limit on the clients' wait leaves no time for the object store.
        if (options.max_wait_ms === undefined) await stored;
        await job?.step('commit');
      },
    };
    const runOn = ({ written, endpointId }: Target, some: typeof merges, its: MergeEnd) =>
      isSharded
        ? withOtherShards(parts, written, (shards) => merger.mergeRows(endpointId, some, { ...its, shards }))
        : merger.mergeRows(endpointId, some, its);
    const run = (some: typeof merges) => runOn(held, some, end);
    const preview = async (some: typeof merges) => {
      const rehearsed = await withCopy((copy) => runOn(copy, some, { ...end, isPreview: true }), isRolledBack);
      await approval?.verify(databasesOf(rehearsed));
      if (mustConfirm) requireConfirmed(metadata, pair, rehearsed, options.consent);
      return rehearsed;
    };
    const triesAnySchema = end.maxWaitMs !== undefined || isSharded;
    await job?.step('merge');
    const outcomes = await (isPreview ? run(merges) : mergeAfterRehearsal(merges, triesAnySchema, preview, run));
    if (!isPreview && outcomes.every(({ conflicts }) => conflicts.length === 0)) {
      if (job?.isCommitted) await job.step('record');
      const commits = outcomes.flatMap(({ xid, commit }) => (commit ? [[xid!, commit] as const] : []));
      metadata.transaction(() => {
        if (startedXid !== undefined) forgetStarted(metadata, branch, startedXid);
        recordCommitted(metadata, record(outcomes), new Map(commits));
      });
    }
    return { databases: databasesOf(outcomes), sourceLsn, lsn, resolutions: settled };
  });
}

function rangeOf(merge: UndoableMerge): RevertedCommits {
  return { beforeLsn: merge.before_lsn, afterLsn: merge.after_lsn };
}

function revertedBy(outcomes: readonly MergeOutcome[], range: RevertedCommits, isPicked: boolean): RevertedCommits {
  const resolutions = outcomes.flatMap(({ resolved = [] }) => resolved.map(({ resolution }) => resolution));
  return {
    ...{ beforeLsn: range.beforeLsn, afterLsn: range.afterLsn },
    tableOids: isPicked ? outcomes.flatMap(({ remembered = [] }) => remembered.map(({ oid }) => oid)) : undefined,
    keepsSome: resolutions.some((each) => 'take' in each && each.take === 'ours'),
  };
}

/**
 * Returns true if a merge preview is certain to have left its copy of the target branch unchanged. This is not certain
 * for a preview with schema changes. Postgres requires some schema changes to be committed before later statements can
 * run, so they cannot be rolled back.
 */
function isRolledBack(outcomes: readonly MergeOutcome[]): boolean {
  return outcomes.every(
    ({ statements, conflicts }) => statements.length === 0 && conflicts.every(({ kind }) => kind !== 'schema'),
  );
}

/**
 * The databases of a merge that have the same merge base and the same source point, and the row comparison that they
 * share.
 */
interface ComparedGroup {
  readonly group: readonly MergePoints[];
  readonly compared: ComparedBranches;
}

/**
 * Starts the row comparisons of a merge, and calls `use` while all of them are open. Databases that have the same merge
 * base form a group, and share one comparison.
 */
function withGroups<T>(
  parts: MergeParts,
  projectId: string,
  [group, ...others]: readonly (readonly MergePoints[])[],
  use: (compared: readonly ComparedGroup[]) => Promise<T>,
  before: readonly ComparedGroup[] = [],
): Promise<T> {
  if (group === undefined) return use(before);
  const { base, changed } = group[0]!.points;
  // Read every database of the merge at the same LSN of the source branch. That LSN becomes the merge base the next
  // time these two branches are merged.
  const lsn = changed.lsn ?? (before[0] && formatLsn(before[0].compared.lsn));
  const points = { base, changed: { ...changed, lsn } };
  return withComparedBranches(parts, projectId, points, (compared) =>
    withGroups(parts, projectId, others, use, [...before, { group, compared }]),
  );
}

/** Records a committed merge, and ends the merge request that it belongs to. Call it in a transaction. */
function recordCommitted(metadata: Metadata, record: MergeRecord, commits: ReadonlyMap<string, CommitPoint>): void {
  recordMerge(metadata, record, commits);
  const { requestId, merged_at: mergedAt } = record;
  if (requestId !== undefined) changeStatus(metadata, requestId, 'merging', { status: 'merged', closed_at: mergedAt });
}

/** Resolves the merges whose commit a crash interrupted: records each one that committed, and discards the others. */
export async function recordStarted({ endpoints, context }: MergeParts, branch: BranchRow): Promise<void> {
  const { metadata, merger } = context;
  const started = startedMerges(metadata, branch);
  if (started.length === 0) return;
  await endpoints.lifecycle.withCompute(branch, async ({ id }) => {
    for (const { xid, record: text } of started) {
      const record = JSON.parse(text) as MergeRecord;
      const commits = (await merger.isCommitted(id, xid)) ? await commitsOf(context, record) : undefined;
      metadata.transaction(() => {
        if (commits !== undefined) recordCommitted(metadata, record, commits);
        forgetStarted(metadata, branch, xid);
      });
    }
  });
}

/**
 * Finds the LSNs at which a merge's transactions committed. Returns an empty map if the WAL is unavailable, as after
 * restoring a backup, so that the merge can still be recorded.
 */
async function commitsOf(
  { storage }: ControlContext,
  { into_timeline_id: timelineId, commitsLsn: lsn, xids = [] }: MergeRecord,
): Promise<ReadonlyMap<string, CommitPoint>> {
  if (lsn === undefined) return new Map();
  const changing = xids.filter((xid) => xid !== null);
  return storage.findCommits({ timelineId, lsn }, changing).catch(() => new Map());
}

/** Returns the databases to merge: the requested one, or all databases of both branches. */
async function mergedDatabases(
  { endpoints, catalog }: MergeParts,
  { source, branch }: MergedPair,
  { db_name: asked, cherry_pick: pick, reverted, writeScript }: MergeTerms,
): Promise<{ readonly names: readonly string[]; readonly isOneOfSeveral: boolean }> {
  await Promise.all([endpoints.catalogSync.refreshOrWake(branch), endpoints.catalogSync.refreshOrWake(source)]);
  const names = catalog.databases(branch.id).map(({ name }) => name);
  const isOneOfSeveral = names.length > 1;
  if (asked !== undefined) return { names: [catalog.database(branch.id, asked).name], isOneOfSeveral };
  if ((pick ?? writeScript) !== undefined && isOneOfSeveral) {
    const subject = writeScript ? 'a repair script' : reverted ? 'a selection of tables' : 'a cherry-pick';
    throw new StrataError('bad-request', `${subject} applies to one database: specify db_name (${names.join(', ')})`);
  }
  const others = catalog.databases(source.id).map(({ name }) => name);
  return { names: [...new Set([...names, ...others])], isOneOfSeveral };
}

interface MergePoints {
  readonly database: string;
  readonly points: ComparedPoints;
  readonly history: History & Pick<RowMerge, 'isUndo' | 'revertName' | 'earlierReverts'>;
}

/** `lsn` is the state of the source to merge. The default is its head. */
async function pointsOf(parts: MergeParts, pair: MergedPair, database: string, lsn?: Lsn): Promise<MergePoints> {
  const { base, history } = await findBase(parts, pair, database);
  const changed = { branchId: pair.source.id, lsn: lsn === undefined ? undefined : formatLsn(lsn) };
  return { database, points: { base, changed }, history };
}

function findUndoable(
  { context: { metadata } }: MergeParts,
  pair: MergedPair,
  database: string | undefined,
): readonly UndoableMerge[] {
  const found = undoableMerges(metadata, pair, database);
  const { source, branch } = pair;
  const unknown = found.find(({ after_lsn: lsn }) => lsn === UNKNOWN_LSN);
  if (unknown !== undefined) {
    const advice = `restore the branch to ${formatLsn(unknown.before_lsn)}, where that merge began`;
    throw new StrataError(
      'conflict',
      `cannot undo the last merge because its position in the history of ${branch.name} is unknown: ${advice}`,
    );
  }
  if (found.length > 0) return found;
  throw new StrataError('not-found', `there is no recorded merge of ${source.name} into ${branch.name} to undo`);
}

/** Returns the inputs of a merge that reverts commits. Its merge base is the state after them. */
async function revertingPoints(
  parts: MergeParts,
  branch: BranchRow,
  databases: readonly string[],
  range: NonNullable<MergeTerms['reverted']>,
): Promise<MergePoints[]> {
  if (range.keeper.timeline_id !== branch.timeline_id) {
    throw new StrataError('conflict', `branch ${branch.name} was restored meanwhile, so nothing was reverted`);
  }
  const points = { base: stateAt(branch, range.afterLsn), changed: stateAt(branch, range.beforeLsn) };
  const earlierReverts = await findReverts(parts, branch, range);
  const hasPartlyCome = mayBeReverted(parts.context.metadata, branch, range);
  return databases.map((database) => ({
    database,
    points,
    history: { isTargetOfBase: true, isUndo: true, revertName: range.revertName, earlierReverts, hasPartlyCome },
  }));
}

/**
 * Returns the inputs of a merge that undoes `merge`. Its merge base is the target's state just after the original
 * merge. Its source is the target's state just before the original merge.
 */
async function undoingPoints(parts: MergeParts, pair: MergedPair, merge: UndoableMerge): Promise<MergePoints> {
  const { metadata } = parts.context;
  const branchId = pair.branch.id;
  const base = { branchId, lsn: formatLsn(merge.after_lsn) };
  const changed = { branchId, lsn: formatLsn(merge.before_lsn), isBeforeMerge: true } as const;
  const graph = new MergeGraph(metadata, pair, merge.db_name);
  const earlier = renumberedAgain(metadata, graph, pair, merge);
  const earlierReverts = await findReverts(parts, pair.branch, rangeOf(merge));
  const hasPartlyCome = earlierReverts.length > 0;
  const history = { isTargetOfBase: true, isUndo: true, earlier, earlierReverts, hasPartlyCome };
  return { database: merge.db_name, points: { base, changed }, history };
}
