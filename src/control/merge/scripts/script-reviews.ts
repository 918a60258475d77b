/**
 * Reviews and approves a merge request that has a script. Nothing is read from the source into the target: an approval
 * runs only the script, in the steps of the rehearsal. It is void if the script, the source or the target's schema has
 * changed since. The target's rows may change.
 */
import { isLostConnection } from '../../../api/jobs/interruptions.ts';
import type { Job } from '../../../api/jobs/job.ts';
import type { ScriptStep } from '../../../api/scripts/script-runner.ts';
import type { ApprovalOptions, ReviewOptions } from '../../../api/v2/merges.ts';
import { DEFAULT_LOCK_TIMEOUT_MS } from '../../../api/v2/rehearsal/scripts.ts';
import { StrataError } from '../../../base/errors.ts';
import { formatLsn } from '../../../postgres/lsn.ts';
import { recordBeforeLocks } from '../../core/record-ahead.ts';
import { compareObjects } from '../../diff/branch-objects.ts';
import { vacuumAfterUse } from '../../scaling/temporary-vacuum.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { withBackup } from '../branch-merge.ts';
import {
  type Approvable,
  findRestored,
  findSourceChange,
  loadReview,
  pairOf,
  type ReviewBasis,
  type ReviewParts,
  storeReview,
} from '../merge-reviews.ts';
import type { MergeRequestRow } from '../request-records.ts';
import { checkScriptTarget } from './attachments.ts';
import { findMaskedValues, leavesMaskedCopy } from './masked-values.ts';
import { finishIfApplied, jobOf, markApproved, partialRunOf, runOf, scriptOf, updateRun } from './script-records.ts';
import { rehearse, type Rehearsed } from './script-rehearsal.ts';

export interface ScriptReview extends ReviewBasis, Pick<Rehearsed, 'digests' | 'settings' | 'baseLsn' | 'lsn'> {
  readonly steps: readonly ScriptStep[];
  readonly skippedCount: number;
  readonly isFollowed: boolean;
  /** `progressOf` the request at the time of the review. */
  readonly progress: string;
}

const LOCK_NOT_AVAILABLE = '55P03';

export async function reviewScript(
  parts: ReviewParts,
  request: MergeRequestRow,
  { resolver, ...options }: ReviewOptions & { readonly resolver: string },
  signal: AbortSignal,
): Promise<Rehearsed & { readonly approvable?: Approvable }> {
  const { metadata } = parts.context;
  parts.mergeRequests.requireUnchanged(request);
  const { source, branch } = pairOf(parts, request);
  checkScriptTarget(metadata, { source, branch });
  const job = jobOf(metadata, request);
  const { prefer, rules, resolve, db_name: database = job.database, rows: shownRows = 0 } = options;
  const isMasked = leavesMaskedCopy(parts, { source, branch });
  if (
    prefer !== undefined ||
    database !== job.database ||
    Object.keys({ ...rules, ...(!isMasked && resolve) }).length > 0
  ) {
    const next = 'omit the database, rules and resolutions';
    throw new StrataError('bad-request', `merge request ${request.number} runs only its script: ${next}`);
  }
  const skippedCount = countSkipped(request, branch, options.interrupted);
  const partial = partialRunOf(request);
  const isContinued = partial !== undefined;
  const isEdited = isContinued && partial.revision !== request.revision;
  const asked = { source, branch, job, skippedCount, isContinued, isEdited, shownRows, signal };
  const rehearsed = await parts.endpoints.lifecycle.wakes.together(() => rehearse(parts, asked));
  const { report, digests, settings, baseLsn, sourceLsn, lsn } = rehearsed;
  if (report.problems.length > 0) return rehearsed;
  const problems = isMasked ? await findMaskedValues(parts, { source, branch }, job, { resolve, resolver }) : [];
  if (problems.length > 0) return { ...rehearsed, report: { ...report, problems } };
  const unverified = [...rehearsed.unverified, ...findEarlierRuns(parts, request, branch)];
  const review: ScriptReview = {
    ...{ requestId: request.id, revision: request.revision, progress: progressOf(request), options: {} },
    ...{ sourceTimelineId: source.timeline_id, sourceLsn, timelineId: branch.timeline_id, lsn, baseLsn },
    ...{ steps: report.steps, skippedCount, digests, settings, unverified, isFollowed: branch.follow_method !== null },
  };
  return { ...rehearsed, unverified, approvable: storeReview(parts, request, review) };
}

/** Throws `conflict` if the script fails. That error has no text from the target, which only the request keeps. */
export async function approveScript(
  parts: ReviewParts,
  request: MergeRequestRow,
  options: ApprovalOptions,
  by: string,
): Promise<ScriptReview & { readonly operationId?: string }> {
  const { metadata, operations, now } = parts.context;
  const { id, project_id: projectId, branch_id: branchId } = request;
  if (options.max_wait_ms !== undefined) {
    const next = 'use --lock-timeout (lock_timeout_ms) instead of --max-wait (max_wait_ms)';
    throw new StrataError('bad-request', `a script holds its locks until it commits: ${next}`);
  }
  const review = loadReview(parts, request, options.review_id) as ScriptReview;
  let operationId: string | undefined;
  const check = async (): Promise<void> => {
    const reason = await findVoidReason(parts, request, review);
    if (reason !== undefined) throw new StrataError('conflict', `${reason}, so nothing ran: review the request again`);
  };
  const approve = async (): Promise<void> => {
    await check();
    // Throws if the script is no longer acceptable.
    jobOf(metadata, request);
    const { steps, settings } = review;
    markApproved(metadata, request, { steps, settings, lockTimeoutMs: options.lock_timeout_ms }, now());
  };
  const apply = async (running: Job): Promise<void> => {
    await check();
    operationId = running.id;
    await run(parts, running, request, review, options);
  };
  try {
    await parts.mergeRequests.whileMerging(request, by, () =>
      review.isFollowed
        ? operations.locks.hold('merge_record', { projectId }, approve)
        : operations.perform('merge_script', { projectId, branchId }, apply),
    );
  } catch (error) {
    if (operationId === undefined) throw error;
    // The last transaction may have committed although its session was lost.
    const current = metadata.byId('merge_requests', id)!;
    if (current.status !== 'merged') throw withProgress(error as StrataError, current);
    operations.finish(operationId);
  }
  return { ...review, operationId };
}

async function run(
  parts: ReviewParts,
  running: Job,
  request: MergeRequestRow,
  review: ScriptReview,
  options: ApprovalOptions,
) {
  const { context, endpoints } = parts;
  const { metadata, storage, computeAdmin, now } = context;
  const { branch } = pairOf(parts, request);
  const { preserve_under_name: name, lock_timeout_ms: lockTimeoutMs = DEFAULT_LOCK_TIMEOUT_MS } = options;
  const { steps, digests: expectedDigests, timelineId, sourceTimelineId, sourceLsn } = review;
  const job = { ...jobOf(metadata, request), steps, expectedDigests, lockTimeoutMs };
  const rejectRestored = (): void => {
    const restored = findRestored(parts, request, review);
    if (restored !== undefined) throw restored;
  };
  await withBackup(parts, running, branch, name, async () => {
    const { failure } = await endpoints.lifecycle.withAwakeCompute(branch, async ({ id: endpointId }) => {
      vacuumAfterUse(parts.context, endpoints, endpointId);
      const storeJournal = await recordBeforeLocks(storage);
      await running.step('run');
      const start = partialRunOf(request) ?? { startedAtMs: now(), beforeLsn: await storage.headLsn(timelineId) };
      rejectRestored();
      updateRun(metadata, request.id, {
        ...{ ...start, timelineId, sourceTimelineId, sourceLsn, revision: request.revision },
        ...{ appliedCount: review.skippedCount, pending: undefined, failure: undefined },
      });
      return computeAdmin.runScript(endpointId, job, {
        signal: running.signal,
        willApply: async ({ last }, xid) => {
          if (!running.isCommitted) {
            rejectRestored();
            running.commit();
          }
          updateRun(metadata, request.id, { pending: { last, xid } });
          await storeJournal();
          await running.step('commit');
        },
        didApply: async ({ last }) => {
          await running.step('record');
          updateRun(metadata, request.id, { pending: undefined, appliedCount: last });
          await running.step('run');
          running.progress = () => `${last} of ${job.statements.length} statements`;
        },
      });
    });
    if (failure === undefined) return finishIfApplied(parts, request.id);
    running.signal.throwIfAborted();
    const { number, message, sqlState } = failure;
    updateRun(metadata, request.id, { failure: { number, message } });
    const ended = isLostConnection(message) ? 'was interrupted, because the compute stopped' : 'failed';
    const how = sqlState === LOCK_NOT_AVAILABLE ? 'reached the lock timeout' : ended;
    throw new StrataError('conflict', `statement ${number} (line ${job.statements[number - 1]!.line}) ${how}`);
  });
}

/** Names the other requests that have run the same script on the target, or an unfinished one of the same source. */
function findEarlierRuns({ mergeRequests }: ReviewParts, request: MergeRequestRow, branch: BranchRow): string[] {
  return mergeRequests.list(request.project_id).flatMap((other) => {
    if (other.id === request.id || partialRunOf(other)?.timelineId !== branch.timeline_id) return [];
    const isSame = scriptOf(other)?.sha256 === scriptOf(request)!.sha256;
    if (!isSame && (other.status === 'merged' || other.source_branch_name !== request.source_branch_name)) return [];
    const what = `${other.status === 'merged' ? 'all' : 'a part'} of ${isSame ? 'this' : 'its'} script`;
    return `merge request ${other.number} has already run ${what} on ${branch.name}: check that nothing runs twice`;
  });
}

function countSkipped(request: MergeRequestRow, branch: BranchRow, choice: ReviewOptions['interrupted']): number {
  const partial = partialRunOf(request);
  if (partial === undefined) return 0;
  if (partial.timelineId !== branch.timeline_id) {
    const problem = `branch ${branch.name} was restored after a part of the script had run`;
    throw new StrataError('conflict', `${problem}: reject this request, and ask for a new one`);
  }
  if (partial.pending === undefined || choice === 'repeat') return partial.appliedCount;
  if (choice === 'skip') return partial.pending.last;
  throw new StrataError(
    'conflict',
    `statement ${partial.pending.last} was interrupted outside a transaction, and may have run in part or in full: ` +
      `check ${branch.name}, and review with --interrupted repeat or --interrupted skip`,
  );
}

async function findVoidReason(parts: ReviewParts, request: MergeRequestRow, review: ScriptReview) {
  const { metadata, storage } = parts.context;
  const { source, branch } = pairOf(parts, request);
  checkScriptTarget(metadata, { source, branch });
  if (review.progress !== progressOf(request)) return 'another approval has run a part of the script';
  if (findEarlierRuns(parts, request, branch).some((warning) => !review.unverified?.includes(warning))) {
    return 'another merge request has run this script since the review';
  }
  if (review.isFollowed !== (branch.follow_method !== null)) return `${branch.name} is no longer a followed branch`;
  const change =
    findRestored(parts, request, review)?.voidReason ??
    (await findSourceChange(parts, { source, branch }, review, await storage.headLsn(source.timeline_id)));
  if (change !== undefined) return change;
  const { oldestLsn } = await storage.status(branch.timeline_id);
  if (review.lsn < oldestLsn) return 'the review is older than the retention period';
  const head = { branchId: branch.id };
  const points = { base: { ...head, lsn: formatLsn(review.lsn) }, changed: head };
  const { databases } = await compareObjects(parts, branch.project_id, points, scriptOf(request)!.database);
  const isSame = databases.every(({ objects, notes }) => objects.length + notes.length === 0);
  return isSame ? undefined : `the schema of ${branch.name} has changed since the review`;
}

function progressOf(request: MergeRequestRow): string {
  const { appliedCount = 0, pending } = runOf(request) ?? {};
  return `${appliedCount} ${pending?.last ?? 0}`;
}

function withProgress({ code, message }: StrataError, request: MergeRequestRow): StrataError {
  const state = partialRunOf(request) === undefined ? 'nothing was applied' : 'a part of the script has run';
  return new StrataError(code, `${message}; ${state}: see "strata merge-requests show ${request.number}"`);
}
