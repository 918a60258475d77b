/**
 * Keeps a revert, or the undo of a merge, from repeating an earlier revert. A repetition changes nothing in a table
 * with a key, except under the rules `sum` and `renumber`.
 */
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { RevertedCommits } from '../branches/merge-records.ts';
import { formatCommitId } from '../history/commit-ids.ts';
import { resolveCommit } from '../history/resolve-commits.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import type { MergeParts } from './merge-parts.ts';

/** `id` is the commit that has made the revert, or has merged it from another branch. */
type EarlierRevert = RevertedCommits & { readonly id: string };

/** Returns true if these commits may have been reverted, also by a repair script or by a chain of merges. */
export function mayBeReverted(metadata: Metadata, branch: BranchRow, range: RevertedCommits): boolean {
  return branch.follow_method !== null || laterMerges(metadata, branch, range).length > 0;
}

/** Returns the reverts that a merge takes from its source, of the commits up to its merge base. */
export async function mergedReverts(parts: MergeParts, source: BranchRow, baseLsn: Lsn): Promise<RevertedCommits[]> {
  const shared = { beforeLsn: 0, afterLsn: baseLsn };
  const hasAny = laterMerges(parts.context.metadata, source, shared).some(
    (each) => each.kind === 'revert' && each.timeline_id === source.timeline_id,
  );
  return hasAny ? findReverts(parts, source, shared) : [];
}

/** Returns the project's commits of merges and reverts that can follow the range in the history of the branch. */
function laterMerges(metadata: Metadata, branch: BranchRow, { afterLsn }: RevertedCommits) {
  const timelines = db.selectFrom('branches').select('timeline_id').where('project_id', '=', branch.project_id);
  return metadata.all(
    db.selectFrom('merge_commits').selectAll().where('timeline_id', 'in', timelines).where('lsn', '>', afterLsn),
  );
}

/**
 * Returns the reverts of some of these commits that are in the branch's history, and have not been wholly undone. Call
 * it only after the project's earlier merges have ended and are recorded, also those that a crash has interrupted.
 */
export async function findReverts(
  parts: MergeParts,
  branch: BranchRow,
  range: RevertedCommits,
): Promise<EarlierRevert[]> {
  const found: EarlierRevert[] = [];
  for (const { timeline_id: timelineId, lsn, reverted } of laterMerges(parts.context.metadata, branch, range)) {
    const overlapping = (JSON.parse(reverted ?? '[]') as RevertedCommits[]).filter(
      ({ beforeLsn, afterLsn }) => afterLsn > range.beforeLsn && beforeLsn < range.afterLsn,
    );
    if (overlapping.length === 0) continue;
    const id = formatCommitId(timelineId, lsn);
    const commit = await resolveCommit(parts, branch, id).catch((error: unknown) => {
      if (error instanceof StrataError && error.code === 'not-found') return undefined;
      throw error;
    });
    if (commit?.keeper.id !== branch.id) continue;
    const undos = await findReverts(parts, branch, commit);
    if (undos.some(({ tableOids, keepsSome }) => tableOids === undefined && keepsSome !== true)) continue;
    found.push(...overlapping.map((each) => ({ ...each, id })));
  }
  return found;
}
