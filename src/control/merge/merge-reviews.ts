/**
 * Reviews and approves merge requests. A review is a merge preview. If it has no conflicts, it is stored with all that
 * it depends on, and a hash of that is its ID. An approval names a review, and applies exactly its change:
 *
 * - The source is read at the reviewed LSN, with the reviewed options and resolutions.
 * - The approval is void if the source has changed since, or if either branch has another timeline.
 * - The target may change, as long as the merge still makes the same change (`digestOf`). That is checked on a copy of
 *   the target before anything runs on the target itself, and again just before the commit.
 */
import { hash } from 'node:crypto';
import { ON_SHARDS } from '../../api/access/branch-rules.ts';
import type { MergeOutcome, Resolution } from '../../api/row-comparison.ts';
import type { ApprovalOptions, ReviewAnswer, ReviewOptions } from '../../api/v2/merges.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { requireAccepted } from '../core/consent.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { db } from '../metadata/query.ts';
import { countConflicts, mergeBranch } from './branch-merge.ts';
import { hasTransactionEnded } from '../diff/changed-pages.ts';
import type { Approval, BranchMerge, MergedDatabase, MergeParts } from './merge-parts.ts';
import type { MergeRequests } from './merge-requests.ts';
import type { MergeRequestRow } from './request-records.ts';
import { unverifiedIn } from './rowless-merges.ts';
import { rejectsScripts } from './scripts/attachments.ts';
import { findChangeSince } from './stale-preview.ts';

/** How many of a request's newest reviews can be approved. */
const REVIEWS_MAX = 20;
/**
 * The limit on attempts to apply an approved merge. The merge is attempted again if a transaction ended in the source
 * branch meanwhile but changed nothing.
 */
const ATTEMPTS_MAX = 3;

export interface ReviewParts extends MergeParts {
  readonly mergeRequests: MergeRequests;
}

/** What a maintainer has reviewed. It is stored as JSON in `merge_reviews.review`. */
export interface ReviewBasis {
  readonly requestId: string;
  /** Gives the reviews of different attachments different IDs. */
  readonly revision: number;
  readonly sourceTimelineId: string;
  readonly sourceLsn: Lsn;
  readonly timelineId: string;
  readonly options: Pick<ReviewOptions, 'db_name' | 'prefer' | 'rules' | 'default_rules'>;
  /** The messages of the `unverified` warnings, if they were recorded. */
  readonly unverified?: readonly string[];
}

/** The fields of a review's response with which the request can be approved. */
export type Approvable = Pick<ReviewAnswer, 'review_id' | 'needs_confirmation'>;

interface Review extends ReviewBasis {
  readonly resolutions: readonly (readonly [conflictId: string, Resolution])[];
  readonly digest: string;
}

/**
 * The error that stops an approved merge before it commits. `voidReason` says why the approval is no longer valid. It
 * is absent if the source branch was only written to, and must be compared with the reviewed state again.
 */
class Interruption extends StrataError {
  readonly voidReason: string | undefined;

  constructor(voidReason?: string) {
    super('conflict', `${voidReason ?? 'the source branch was written during the approval'}, so nothing was merged`);
    this.voidReason = voidReason;
  }
}

/** Previews the merge of an open request. `resolver` names the reviewer (`MergeTerms.resolver`). */
export async function reviewRequest(
  parts: ReviewParts,
  request: MergeRequestRow,
  { resolve, ...asked }: ReviewOptions,
  resolver: string,
): Promise<{ readonly merge: BranchMerge; readonly approvable?: Approvable }> {
  parts.mergeRequests.requireOpen(request);
  const { source, branch } = pairOf(parts, request);
  const terms = { ...asked, resolve, resolver, preview: true, isReviewed: true };
  const merge = await mergeBranch(parts, { source, branch }, terms);
  if (countConflicts(merge) > 0) return { merge };
  const { db_name, prefer, rules, default_rules } = asked;
  const used = new Set(merge.databases.flatMap(({ settledIds = [] }) => settledIds));
  const review: Review = {
    ...{ requestId: request.id, sourceTimelineId: source.timeline_id, sourceLsn: merge.sourceLsn },
    ...{ timelineId: branch.timeline_id, options: { db_name, prefer, rules, default_rules } },
    resolutions: [...(merge.resolutions ?? [])].filter(([id]) => used.has(id)),
    digest: digestOf(merge.databases),
    unverified: unverifiedIn(merge.databases),
    revision: request.revision,
  };
  return { merge, approvable: storeReview(parts, request, review) };
}

/**
 * Approves a merge request, and runs the merge exactly as it was reviewed. Throws `conflict` if the review is no longer
 * valid. The request then stays open.
 */
export function approveRequest(
  parts: ReviewParts,
  request: MergeRequestRow,
  { review_id: reviewId, ...options }: ApprovalOptions,
  by: string,
): Promise<BranchMerge> {
  const { metadata } = parts.context;
  if (options.lock_timeout_ms !== undefined) {
    const next = 'use --max-wait (max_wait_ms) instead of --lock-timeout (lock_timeout_ms)';
    throw new StrataError('bad-request', `merge request ${request.number} has no script: ${next}`);
  }
  const review = loadReview(parts, request, reviewId) as Review;
  return parts.mergeRequests.whileMerging(request, by, async () => {
    for (let attempt = 1; ; attempt++) {
      const result = await tryToApply(parts, request, review, options);
      if (!(result instanceof Interruption)) return result;
      if (result.voidReason !== undefined) {
        metadata.run(db.deleteFrom('merge_reviews').where('id', '=', reviewId));
        throw new StrataError('conflict', `${result.message}: review the request again`);
      }
      if (attempt < ATTEMPTS_MAX) continue;
      throw new StrataError('conflict', `${result.message}: stop its clients, and approve again`);
    }
  });
}

function mustConfirm({ unverified = [] }: ReviewBasis): boolean {
  return unverified.length > 0;
}

/** Returns a review that can be approved. Throws if it is void, or has a risk that is not accepted. */
export function loadReview(parts: ReviewParts, request: MergeRequestRow, id: string): ReviewBasis {
  const { metadata } = parts.context;
  parts.mergeRequests.requireUnchanged(request);
  const stored = metadata.byId('merge_reviews', id);
  if (stored?.request_id !== request.id) {
    const problem = `review ${id} of merge request ${request.number} does not exist or is void`;
    throw new StrataError('conflict', `${problem}: review the request again`);
  }
  const review = JSON.parse(stored.review) as ReviewBasis;
  if (!mustConfirm(review)) return review;
  const problem = `Strata cannot verify these changes of merge request ${request.number}:`;
  const script = request.script === null ? 'a script' : 'a corrected script';
  const other = rejectsScripts(metadata, pairOf(parts, request)) ? ON_SHARDS : `ask for ${script}`;
  const message = [problem, ...review.unverified!, `check that they lack no data step, or ${other}`].join('\n');
  requireAccepted([{ name: 'confirm_unverified', message }]);
  return review;
}

async function tryToApply(
  parts: ReviewParts,
  request: MergeRequestRow,
  review: Review,
  options: Omit<ApprovalOptions, 'review_id'>,
): Promise<BranchMerge | Interruption> {
  const { storage } = parts.context;
  const { source, branch } = pairOf(parts, request);
  const restored = findRestored(parts, request, review);
  if (restored !== undefined) return restored;
  const compared = { timelineId: source.timeline_id, lsn: await storage.headLsn(source.timeline_id) };
  const sourceChange = await findSourceChange(parts, { source, branch }, review, compared.lsn);
  if (sourceChange !== undefined) return new Interruption(sourceChange);

  const different = new Interruption(`${branch.name} has changed, and the merge now differs from the reviewed one`);
  const findInterruption = async (outcomes: readonly MergedDatabase[]): Promise<Interruption | undefined> => {
    const isWritten = await hasTransactionEnded(storage, compared, await storage.headLsn(compared.timelineId));
    if (isWritten) return new Interruption();
    return findRestored(parts, request, review) ?? (digestOf(outcomes) === review.digest ? undefined : different);
  };
  // Remember why `verify` stopped the merge. The error that it throws passes through the agent, so the caller of the
  // merge does not get the same error object back.
  let interruption: Interruption | undefined;
  const approval: Approval = {
    ...{ requestId: request.id, sourceLsn: review.sourceLsn, resolutions: new Map(review.resolutions) },
    verify: async (outcomes) => {
      interruption = await findInterruption(outcomes);
      if (interruption !== undefined) throw interruption;
    },
  };
  const terms = { ...review.options, ...options, isReviewed: true, approval };
  try {
    const merge = await mergeBranch(parts, { source, branch }, terms);
    return countConflicts(merge) > 0 ? different : merge;
  } catch (error) {
    if (interruption === undefined) throw error;
    return interruption;
  }
}

/** Describes how the source has changed since the review, or returns undefined if it has not. */
export async function findSourceChange(
  parts: ReviewParts,
  { source }: MergedPair,
  { sourceLsn, options }: ReviewBasis,
  lsn: Lsn,
): Promise<string | undefined> {
  if (sourceLsn < (await parts.context.storage.status(source.timeline_id)).oldestLsn) {
    return 'the review is older than the retention period';
  }
  return findChangeSince(parts, source, { seen: formatLsn(sourceLsn), lsn, withSequences: true }, options.db_name);
}

export function findRestored(
  parts: ReviewParts,
  request: MergeRequestRow,
  review: ReviewBasis,
): Interruption | undefined {
  const { source, branch } = pairOf(parts, request);
  const restored =
    source.timeline_id !== review.sourceTimelineId ? source : branch.timeline_id !== review.timelineId && branch;
  return restored ? new Interruption(`branch ${restored.name} was reset or restored after the review`) : undefined;
}

export function pairOf({ branches }: ReviewParts, request: MergeRequestRow): MergedPair {
  const { project_id: projectId, source_branch_id: sourceId, branch_id: branchId } = request;
  return { source: branches.ready(projectId, sourceId), branch: branches.ready(projectId, branchId) };
}

/**
 * Hashes the change that a merge makes: its statements, the objects that they drop, the rows and columns that it
 * writes, the target's values that resolutions overwrite, and the sequences. Values that a rule computes from the
 * target's current data are not included, so a counter with the `sum` rule can keep changing.
 */
function digestOf(outcomes: readonly MergedDatabase[]): string {
  const changes = outcomes.map(({ database, isLeftOut, statements, tables, overwritten, sequences, warnings }) => ({
    ...{ database, isLeftOut, statements, overwritten, sequences, drops: dropsIn(warnings) },
    tables: tables
      .filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0)
      .map(({ schema, name, inserted, updated, deleted, digest }) => [
        schema,
        name,
        inserted,
        updated,
        deleted,
        digest,
      ]),
  }));
  return hash('sha256', JSON.stringify([...changes, ...unverifiedIn(outcomes)]));
}

/** Returns the warnings about dropped objects, without their estimates of rows, which change with each ANALYZE. */
function dropsIn(warnings: MergeOutcome['warnings'] = []): string[] {
  return warnings.flatMap(({ kind, message }) => (kind === 'drop' ? message.replace(/ \(about \S+ rows\)/, '') : []));
}

/** Throws `conflict` if the request has changed during the review. */
export function storeReview(parts: ReviewParts, request: MergeRequestRow, review: ReviewBasis): Approvable {
  const { metadata, now } = parts.context;
  parts.mergeRequests.requireUnchanged(request);
  const text = JSON.stringify(review);
  const id = hash('sha256', text).slice(0, 16);
  metadata.transaction(() => {
    const others = db.selectFrom('merge_reviews').select('id').where('request_id', '=', review.requestId);
    const older = metadata.all(others.where('id', '<>', id).orderBy('created_at', 'desc')).slice(REVIEWS_MAX - 1);
    metadata.run(db.deleteFrom('merge_reviews').where('id', 'in', [id, ...older.map((each) => each.id)]));
    metadata.insert('merge_reviews', { id, request_id: review.requestId, review: text, created_at: now() });
  });
  return { ...(mustConfirm(review) && { needs_confirmation: true }), review_id: id };
}
