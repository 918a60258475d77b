/**
 * Finds the timelines that a restore, a reset or a new copy has replaced. Branches that began on such a timeline still
 * have the writes that were discarded, which are not their own changes.
 */
import { restoredIdOf } from '../access/restore-chains.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

export interface ReplacedTimeline {
  readonly timelineId: string;
  /** The timelines that the same branch has had since, oldest first. */
  readonly successors: readonly string[];
}

/**
 * Returns the former timelines of each branch from which both the source and the target descend, or which is one of
 * them and the other's ancestor. The restore of any other branch is no change for this pair. For example, it does not
 * take back what a child has merged into its parent, and a backup can be merged to get the discarded writes back.
 */
export function replacedTimelines(metadata: Metadata, { source, branch }: MergedPair): ReplacedTimeline[] {
  const backups = metadata.all(
    db
      .selectFrom('restores')
      .innerJoin('branches', 'branches.id', 'backup_id')
      .select(['backup_id', 'timeline_id'])
      .where('project_id', '=', branch.project_id)
      .where('restored_at', 'is not', null)
      .orderBy('restored_at'),
  );
  if (backups.length === 0) return [];
  const ofSource = new Set(lineOf(metadata, source).map(({ id }) => id));
  const shared = lineOf(metadata, branch).filter(({ id }) => ofSource.has(id));
  return shared.flatMap(({ id, timeline_id: current }) => {
    const isOwn = (backupId: string | undefined): boolean =>
      backupId !== undefined && (backupId === id || isOwn(restoredIdOf(metadata, backupId)));
    const former = backups.filter((each) => each.backup_id !== id && isOwn(each.backup_id));
    const all = [...former.map((each) => each.timeline_id), current];
    return all.slice(0, -1).map((timelineId, at) => ({ timelineId, successors: all.slice(at + 1) }));
  });
}

/** Returns the branch's ancestors from the root down, and then the branch itself. */
export function lineOf(metadata: Metadata, branch: BranchRow): BranchRow[] {
  const parent = branch.parent_id === null ? undefined : metadata.byId('branches', branch.parent_id);
  return [...(parent === undefined ? [] : lineOf(metadata, parent)), branch];
}
