/**
 * Creates, lists and ends merge requests (request-records.ts). A request is only metadata: nothing runs on either
 * branch until a maintainer reviews it (merge-reviews.ts).
 */
import { randomUUID } from 'node:crypto';
import { JobCancelled } from '../../api/jobs/job.ts';
import type { MergeRequestStatus, RequestAttachments } from '../../api/v2/merges.ts';
import { StrataError } from '../../base/errors.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import { db } from '../metadata/query.ts';
import { recordStarted } from './branch-merge.ts';
import type { MergeParts } from './merge-parts.ts';
import { changeStatus, closureOf, type MergeRequestRow, unfinishedRequests } from './request-records.ts';
import { attach, checkScriptTarget } from './scripts/attachments.ts';
import { partialRunOf, settleScript } from './scripts/script-records.ts';
import { checkTraits } from './sharded-merges.ts';
import { rejectMaskedRows } from './masked-merges.ts';

export const OPEN_REQUESTS_MAX = 50;
/** How many of one requester's requests that ended without a merge are kept in a project. */
const UNMERGED_REQUESTS_MAX = 100;
const RETRY_MS = 30_000;

/**
 * Who created a merge request. This is normally a user. It is the API key instead if that is a sandbox key or has no
 * owner.
 */
export type Requester = Pick<MergeRequestRow, 'requester_user_id' | 'requester_key_id' | 'requester_name'>;

export class MergeRequests {
  readonly #parts: MergeParts;

  constructor(parts: MergeParts) {
    this.#parts = parts;
  }

  create(
    { source, branch }: MergedPair,
    title: string,
    requester: Requester,
    attachments: RequestAttachments = {},
  ): MergeRequestRow {
    const { metadata, now } = this.#parts.context;
    const { project_id: projectId } = branch;
    if (source.id === branch.id) {
      throw new StrataError('bad-request', `branch ${branch.name} cannot be merged into itself`);
    }
    this.#checkPair({ source, branch }, Boolean(attachments.script));
    return metadata.transaction(() => {
      for (const each of [source, branch]) this.#parts.branches.refuseReplaced(each);
      const all = this.list(projectId);
      const same = all.find(
        (each) => each.closed_at === null && each.source_branch_id === source.id && each.branch_id === branch.id,
      );
      if (same !== undefined) {
        const what = `merge request ${same.number} of ${source.name} into ${branch.name} is still open`;
        const next = attachments.script
          ? `attach the script with "strata merge-requests update ${same.number} --script FILE"`
          : `its next review includes all later changes of ${source.name}`;
        throw new StrataError('conflict', `${what}: ${next}`);
      }
      const own = all.filter((each) => isSameRequester(each, requester));
      if (own.filter((each) => each.closed_at === null).length >= OPEN_REQUESTS_MAX) {
        const limit = `${requester.requester_name} has reached the limit of ${OPEN_REQUESTS_MAX} open merge requests`;
        throw new StrataError('conflict', `${limit}: withdraw one first`);
      }
      const unmerged = own.filter((each) => each.closed_at !== null && !['merged', 'approved'].includes(each.status));
      for (const { id } of unmerged.slice(UNMERGED_REQUESTS_MAX)) {
        metadata.run(db.deleteFrom('merge_requests').where('id', '=', id), id);
      }
      const row: MergeRequestRow = {
        ...{ id: randomUUID(), project_id: projectId, number: (all[0]?.number ?? 0) + 1, title, status: 'open' },
        ...{ source_branch_id: source.id, source_branch_name: source.name },
        ...{ branch_id: branch.id, branch_name: branch.name },
        ...{ ...requester, created_at: now(), closed_at: null, closed_by: null, reason: null },
        ...{ revision: 0, script: null, script_run: null },
      };
      metadata.insert('merge_requests', row);
      attach(this.#parts, row, attachments);
      return metadata.byId('merge_requests', row.id)!;
    });
  }

  /** Replaces the script or the masking rules of an open request. */
  update(request: MergeRequestRow, pair: MergedPair, attachments: RequestAttachments): void {
    this.requireUnchanged(request);
    if (attachments.script !== undefined) this.#checkPair(pair, attachments.script !== null);
    this.#parts.context.metadata.transaction(() => attach(this.#parts, request, attachments));
  }

  #checkPair(pair: MergedPair, hasScript: boolean): void {
    if (hasScript) return checkScriptTarget(this.#parts.context.metadata, pair);
    requireAllowed(this.#parts.context.metadata, pair.branch, 'merge_into');
    rejectMaskedRows(this.#parts.branches.points, pair, {});
    checkTraits(this.#parts, pair, { isReviewed: true });
  }

  /** Returns the project's requests, newest first. */
  list(projectId: string): MergeRequestRow[] {
    const rows = this.#parts.context.metadata.all(requestsOf(projectId).orderBy('number', 'desc'));
    return rows.map((row) => this.#current(row));
  }

  find(projectId: string, number: number): MergeRequestRow | undefined {
    const row = this.#parts.context.metadata.get(requestsOf(projectId).where('number', '=', number));
    return row && this.#current(row);
  }

  /** Rejects or withdraws an open merge request. `by` is the name of the user or API key that does so. */
  end(request: MergeRequestRow, status: 'rejected' | 'withdrawn', by: string, reason?: string): void {
    const { metadata, now } = this.#parts.context;
    this.requireOpen(request);
    if (status === 'withdrawn' && partialRunOf(request) !== undefined) {
      const next = `correct the rest with "strata merge-requests update ${request.number}", or have it rejected`;
      throw new StrataError('conflict', `a part of the script has already run on ${request.branch_name}: ${next}`);
    }
    changeStatus(metadata, request.id, 'open', { status, closed_at: now(), closed_by: by, reason: reason ?? null });
  }

  /** Throws `conflict` unless the request is open now. */
  requireOpen({ project_id: projectId, number }: MergeRequestRow): void {
    const { status = 'closed', reason } = this.find(projectId, number) ?? {};
    if (status === 'open') return;
    const why = status === 'closed' && reason ? `, because ${reason}` : '';
    throw new StrataError('conflict', `merge request ${number} ${NOT_OPEN[status].replace('%', why)}`);
  }

  /** Like `requireOpen`, but also throws if the request's attachments were replaced or run since the row was read. */
  requireUnchanged(request: MergeRequestRow): void {
    this.requireOpen(request);
    const { revision, script_run: run } = this.find(request.project_id, request.number)!;
    if (revision === request.revision && run === request.script_run) return;
    throw new StrataError('conflict', `merge request ${request.number} has changed meanwhile: try again`);
  }

  /**
   * Calls `merge` for an open merge request, and gives the request the status `merging` while it runs. That status is
   * stored durably first, so a second approval cannot start. After a crash, the status also lets `look()` find the
   * interrupted merge.
   */
  async whileMerging<T>(request: MergeRequestRow, by: string, merge: () => Promise<T>): Promise<T> {
    this.requireOpen(request);
    changeStatus(this.#parts.context.metadata, request.id, 'open', { status: 'merging', closed_by: by });
    const { locks } = this.#parts.context.operations;
    return locks.hold('approval', { branchId: request.branch_id }, () => this.#mergeAndSettle(request, merge));
  }

  async #mergeAndSettle<T>(request: MergeRequestRow, merge: () => Promise<T>): Promise<T> {
    try {
      return await merge();
    } catch (error) {
      // A cancelled merge has committed nothing, so do not wait for the project's other merges to find that out. A
      // script that has begun can still have a session, which `#settle` ends.
      const hasRun = this.find(request.project_id, request.number)?.script_run !== null;
      if (error instanceof JobCancelled && !hasRun) this.#reopen(request.id);
      throw error;
    } finally {
      // Update the merge request's status from the merge's outcome. A failure can be ignored here, because `look()`
      // tries again later and logs the error.
      await this.#settle(request).catch(() => {});
    }
  }

  /**
   * Closes the merge requests whose source or target branch was deleted. Also recovers the requests whose merge a crash
   * interrupted, by finding out whether that merge committed.
   */
  look(): void {
    const { metadata, operations, now } = this.#parts.context;
    for (const request of metadata.all(unfinishedRequests())) {
      const closure = closureOf(metadata, request, now());
      if (closure !== undefined) changeStatus(metadata, request.id, 'open', closure);
      if (request.status !== 'merging' || operations.locks.has('approval', request.branch_id)) continue;
      const what = `recovery of merge request ${request.number} of project ${request.project_id}`;
      operations.attempt(what, RETRY_MS, () => this.#settle(request));
    }
  }

  /**
   * Resolves a merge request that has the status `merging`. Checks in the target branch whether the merge committed,
   * and reopens the request if it did not.
   */
  async #settle({ id, project_id: projectId, branch_id: branchId }: MergeRequestRow): Promise<void> {
    const { metadata, operations } = this.#parts.context;
    if (metadata.byId('merge_requests', id)?.status !== 'merging') return;
    await operations.locks.hold('merge_record', { projectId }, async () => {
      const branch = metadata.byId('branches', branchId);
      if (branch?.deleted_at !== null) return;
      await recordStarted(this.#parts, branch);
      await settleScript(this.#parts, id, branch);
    });
    this.#reopen(id);
  }

  #reopen(id: string): void {
    changeStatus(this.#parts.context.metadata, id, 'merging', { status: 'open', closed_by: null });
  }

  /**
   * Returns the merge request with its current status, which is `closed` if one of its branches was deleted. The stored
   * row can lag by a few seconds, until `look()` updates it.
   */
  #current(request: MergeRequestRow): MergeRequestRow {
    const { metadata, now } = this.#parts.context;
    return { ...request, ...closureOf(metadata, request, now()) };
  }
}

/**
 * The end of the error message for a merge request that is not open, by the request's status. `%` is replaced by the
 * reason why it was closed.
 */
const NOT_OPEN: Readonly<Record<Exclude<MergeRequestStatus, 'open'>, string>> = {
  merging: 'is being merged: wait until that has finished',
  merged: 'is already merged: create a new request for later changes',
  approved: 'is already approved: apply its script to the outside Postgres server',
  rejected: 'was rejected: create a new request',
  withdrawn: 'was withdrawn: create a new request',
  closed: 'is closed%: create a new request',
};

export function isSameRequester(a: Requester, b: Requester): boolean {
  return a.requester_user_id === b.requester_user_id && a.requester_key_id === b.requester_key_id;
}

function requestsOf(projectId: string) {
  return db.selectFrom('merge_requests').selectAll().where('project_id', '=', projectId);
}
