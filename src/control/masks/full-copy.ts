/**
 * Fills a masked branch with a new copy of its source. The copy is built in a temporary branch that users cannot see,
 * on a timeline that starts from the template and so shares no page or WAL with the source. The two branches swap
 * timelines only when the copy is complete.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Job } from '../../api/jobs/job.ts';
import type { ComputeSpec } from '../../api/control.ts';
import type { MaskJob, MaskOutcome, MaskWatcher } from '../../api/masker/masker.ts';
import { type ErrorCode, toStrataError } from '../../base/errors.ts';
import type { TemporaryScope } from '../branches/temporary-branches.ts';
import { exchangeHidden } from '../point-in-time/restores.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { canResume, type CopyBranches, INTERRUPTED, recordCopy, recordedCopy } from './interrupted-copy.ts';
import type { MaskParts, SourceState } from './mask-records.ts';

/** What a full copy and an incremental refresh both need. */
export interface Refresh {
  readonly branch: BranchRow;
  readonly state: SourceState;
  readonly job: MaskJob;
  readonly running: Job;
  readonly watcher: MaskWatcher;
  /** Called in the transaction that makes the new state visible. No state before `firstLsn` has its changes. */
  readonly onWritten: (outcome: MaskOutcome, firstLsn: number) => void;
}

/** The most attempts at a first copy whose worker or computes keep failing. */
const ATTEMPTS_MAX = 4;
const RETRY_MS = 1000;
/** The codes of the errors with which a lost worker, compute or host ends a fill. */
const INTERRUPTIONS: readonly ErrorCode[] = ['unavailable', 'internal', 'timeout'];

/** `interrupted` has the branches of an earlier attempt at `copy.state`. */
export async function copyInFull(parts: MaskParts, copy: Refresh, interrupted?: CopyBranches): Promise<MaskOutcome> {
  const { context, catalog, branches, endpoints } = parts;
  const { metadata } = context;
  const { branch } = copy;
  using scope = branches.temporary.scope('mask');
  const { staged, outcome } = await stage(parts, scope, copy, interrupted);
  const adopt = () => {
    const isFirst = branches.get(branch.project_id, branch.id).state === 'init';
    metadata.update('branches', branch.id, { state: 'ready' });
    swapTimelines(parts, branch, staged.id, 0);
    metadata.update('branches', branch.id, { copies_subscriptions: 0, ...(isFirst && { last_reset_at: null }) });
    catalog.store(metadata.byId('branches', branch.id)!, outcome.catalog);
    copy.onWritten(outcome, 0);
  };
  await endpoints.catalogSync.switchData(copy.running, [branch], () => Promise.resolve(), adopt);
  return outcome;
}

/**
 * Gives a masked branch the timeline of the temporary branch `hiddenId`. Its previous timeline is kept only for its
 * child branches. Call this in a transaction, while the masked branch's computes are stopped.
 */
export function swapTimelines(parts: MaskParts, branch: BranchRow, hiddenId: string, sharedUntilUs: number): void {
  exchangeHidden(parts, branch, hiddenId, undefined, sharedUntilUs);
  parts.branches.remove(parts.context.metadata.byId('branches', hiddenId)!);
}

/** Fills a temporary branch. A first copy resumes after an interruption, or else starts again in a new branch. */
async function stage(parts: MaskParts, scope: TemporaryScope, copy: Refresh, interrupted: CopyBranches | undefined) {
  const { context, catalog, branches } = parts;
  const { metadata, log } = context;
  const { branch, state, running } = copy;
  const isResumable = canResume(branch);
  // The sweeper may have removed the branches since they were found.
  const earlier = interrupted && recordedCopy(metadata, branch.id);
  let staged = earlier && scope.adopt(earlier.staged);
  const original = earlier ? scope.adopt(earlier.original) : await branches.createAt(state, scope.reserve());
  // Replace the source's credentials before they are copied, so that they never reach the masked history.
  if (earlier === undefined) metadata.transaction(() => catalog.isolate(original.id, 'all', () => false));
  try {
    await running.step('copy');
    for (let attempt = 1; ; attempt++) {
      const isResumed = staged !== undefined;
      staged ??= await createStaged(parts, scope, branch, original);
      if (isResumable && !isResumed) recordCopy(metadata, branch.id, { original, staged, atMs: state.atMs });
      try {
        const job = isResumed ? { ...copy.job, isResumed } : copy.job;
        return { staged, outcome: await fill(parts, original, staged, { ...copy, job }) };
      } catch (error) {
        const isInterrupted = INTERRUPTIONS.includes(toStrataError(error).code);
        if (!isResumable || running.signal.aborted || attempt === ATTEMPTS_MAX || !(isInterrupted || isResumed)) {
          throw error;
        }
        log.warn({ err: error, branchId: branch.id }, `a masked copy ${isInterrupted ? 'resumes' : 'starts again'}`);
        if (isInterrupted) await sleep(attempt * RETRY_MS, undefined, { signal: running.signal }).catch(() => {});
        else {
          branches.remove(staged);
          staged = undefined;
        }
        running.signal.throwIfAborted();
      }
    }
  } catch (error) {
    const isStopping = (running.signal.reason as Error | undefined)?.message === INTERRUPTED;
    // The next start of the platform decides whether they are still needed.
    if (isStopping && isResumable && staged) for (const each of [original, staged]) scope.keepWhile(each, () => true);
    throw error;
  }
}

async function createStaged(parts: MaskParts, scope: TemporaryScope, branch: BranchRow, original: BranchRow) {
  const { metadata, storage } = parts.context;
  const staged = metadata.transaction(() => {
    const row = scope.insert(branch, { ...postgresOf(original), restricted: 0, copies_subscriptions: 0 });
    parts.catalog.isolate(row.id, 'all', () => false);
    return row;
  });
  const { tenantId, timelineId, pgVersion, pgBuild } = specOf(parts, staged.id);
  const ancestor = await storage.ensureTemplate(pgVersion, pgBuild);
  await storage.createTimeline({ tenantId, timelineId, pgVersion, ancestor });
  return staged;
}

async function fill(parts: MaskParts, original: BranchRow, staged: BranchRow, copy: Refresh): Promise<MaskOutcome> {
  const { metadata, storage, computes, masker } = parts.context;
  const { wakes } = parts.endpoints.lifecycle;
  const from = specOf(parts, original.id);
  // The target begins as a template, so it needs no adoption even if the project's data was imported or followed.
  const { adoption: _, ...to } = specOf(parts, staged.id);
  const { timelineId } = to;
  const stop = async (): Promise<void> => {
    for (const { endpointId } of [from, to]) await computes.kill(endpointId, true);
  };
  // In a cluster, the interrupted copy may have outlived the control plane.
  if (copy.job.isResumed === true) await stop();
  try {
    const work = () => masker.fill(from, { ...to, isCopyTarget: true }, copy.job, copy.watcher);
    const outcome = await wakes.together(() => wakes.withMemory(from, () => wakes.withMemory(to, work)));
    await storage.endWrites(timelineId);
    // Start the masked branch's history at the end of the copy, so that no incomplete state can be read.
    metadata.update('branches', staged.id, { ancestor_lsn: await storage.headLsn(timelineId) });
    return outcome;
  } finally {
    await stop();
  }
}

/**
 * Specifies a compute that cannot connect to other servers, from which a user's function could fetch original values.
 */
function specOf({ context: { metadata }, endpoints }: MaskParts, branchId: string): ComputeSpec {
  return { ...endpoints.specs.forCopy(metadata.byId('branches', branchId)!), isIsolated: true };
}
