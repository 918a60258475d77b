/** What finalizing a snapshot restore (snapshots.ts) does to the merge requests of its two branches. */
import { StrataError } from '../../base/errors.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';

/** Throws during an approval, which would continue, or be recovered, on the branch ID with which it began. */
export function rejectMerging(metadata: Metadata, branch: BranchRow): void {
  const request = metadata.get(requestsOf([branch.id]).where('status', '=', lit('merging')));
  if (request === undefined) return;
  const problem = `cannot finalize the restore while merge request ${request.number} is being merged`;
  throw new StrataError('conflict', `${problem}: wait until that has finished, or cancel its job`);
}

/**
 * Moves the open requests of `replaced` to `restored`, and voids the reviews of both. The journal of a script names its
 * timeline, so a script that has partly run on `replaced` cannot continue, as after an in-place restore.
 */
export function moveRequests(metadata: Metadata, replaced: BranchRow, restored: BranchRow, nowMs: number): void {
  const moved = (id: string) => (id === replaced.id ? restored.id : id);
  const closure = { status: 'closed', closed_at: nowMs, reason: 'one of its branches replaced the other' } as const;
  for (const request of metadata.all(requestsOf([replaced.id, restored.id]).where('status', '=', lit('open')))) {
    const ids = { source_branch_id: moved(request.source_branch_id), branch_id: moved(request.branch_id) };
    const change = ids.source_branch_id === ids.branch_id ? closure : ids;
    metadata.run(db.updateTable('merge_requests').set(change).where('id', '=', request.id), request.id);
    metadata.run(db.deleteFrom('merge_reviews').where('request_id', '=', request.id));
  }
}

function requestsOf(branchIds: readonly string[]) {
  return db
    .selectFrom('merge_requests')
    .selectAll()
    .where((eb) => eb('branch_id', 'in', branchIds).or('source_branch_id', 'in', branchIds));
}
