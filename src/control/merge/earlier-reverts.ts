/**
 * Keeps a revert, or the undo of a merge, from repeating an earlier revert. A repetition changes nothing in a table
 * with a key, except under the rules `sum` and `renumber`.
 */
import type { RowMerge } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { RevertedCommits } from '../branches/merge-records.ts';
import { formatCommitId } from '../commits/commit-ids.ts';
import { resolveCommit } from '../commits/resolve-commits.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import type { MergeParts, MergeTerms } from './merge-parts.ts';

/** `id` is the commit that has made the revert, or has merged it from another branch. */
type EarlierRevert = RevertedCommits & { readonly id: string };

/**
 * Returns what a merge that takes back `range` must know about earlier reverts. Call it only after the project's
 * earlier merges have ended and are recorded, also those that a crash has interrupted.
 */
export async function repetitionOf(
  parts: MergeParts,
  branch: BranchRow,
  range: RevertedCommits,
  { reverted }: MergeTerms,
): Promise<Required<Pick<RowMerge, 'hasPartlyCome' | 'earlierReverts'>>> {
  const earlierReverts = await findReverts(parts, branch, range);
  if (reverted === undefined) return { earlierReverts, hasPartlyCome: earlierReverts.length > 0 };
  // A revert can also have arrived by a repair script, or by a chain of merges.
  const hasPartlyCome = branch.follow_method !== null || laterMerges(parts.context.metadata, branch, range).length > 0;
  return { earlierReverts, hasPartlyCome };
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

/** Returns the reverts of some of these commits that are in the branch's history, and have not been wholly undone. */
async function findReverts(parts: MergeParts, branch: BranchRow, range: RevertedCommits): Promise<EarlierRevert[]> {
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
