/**
 * Finds the timelines that a restore, a reset or a new copy has replaced. Branches that began on such a timeline still
 * have the writes that were discarded, which are not their own changes.
 */
import { restoredIdOf } from '../access/restore-chains.ts';
import { type MergedPair, reachedTimelines } from '../branches/merge-records.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

export interface ReplacedTimeline {
  readonly timelineId: string;
  /** The timelines that the same branch has had since, oldest first. If it was removed, its last one is missing. */
  readonly successors: readonly string[];
  /** Whether the source, and the target, are that branch or descend from it. */
  readonly isInherited: readonly [bySource: boolean, byTarget: boolean];
}

/**
 * Returns the former timelines of the source, the target and their ancestors. The restore of any other branch is no
 * change for this pair, so a backup can be merged to get the discarded writes back. A deleted branch is no longer a
 * parent, so `beganOn` tells whether a branch descends from one of its timelines.
 */
export function replacedTimelines(
  metadata: Metadata,
  { source, branch }: MergedPair,
  beganOn: (side: BranchRow, timelineId: string) => boolean,
): ReplacedTimeline[] {
  const backups = backupsOf(metadata, branch.project_id);
  if (backups.length === 0) return [];
  const lines = [source, branch].map((side) => lineOf(metadata, side));
  const restoredIds = new Set(backups.flatMap(({ chain }) => chain));
  return [...restoredIds].flatMap((id) => {
    const former = backups.filter(({ chain }) => chain.includes(id));
    const restored = metadata.byId('branches', id);
    const isDeleted = restored?.deleted_at !== null && restoredIdOf(metadata, id) === undefined;
    const all = [...former.map((each) => each.timelineId), ...(restored ? [restored.timeline_id] : [])];
    return former.flatMap(({ backupId, timelineId }, at) => {
      const [bySource, byTarget] = lines.map((line) =>
        isDeleted
          ? beganOn(line.at(-1)!, timelineId) && line.every((each) => each.id !== backupId)
          : line.some((each) => each.id === id),
      ) as [boolean, boolean];
      return bySource || byTarget
        ? [{ timelineId, successors: all.slice(at + 1), isInherited: [bySource, byTarget] }]
        : [];
    });
  });
}

/** Returns the branch's ancestors from the root down, and then the branch itself. */
export function lineOf(metadata: Metadata, branch: BranchRow): BranchRow[] {
  const parent = branch.parent_id === null ? undefined : metadata.byId('branches', branch.parent_id);
  return [...(parent === undefined ? [] : lineOf(metadata, parent)), branch];
}

/**
 * Returns the project's backups, oldest first, with the IDs that their branch has had since (restore-chains.ts). A
 * removed backup is included if a merge has carried its writes to an existing branch.
 */
function backupsOf(metadata: Metadata, projectId: string) {
  const chainOf = (id: string | undefined): string[] =>
    id === undefined ? [] : [id, ...chainOf(restoredIdOf(metadata, id))];
  const rows = metadata.all(
    db
      .selectFrom('restores')
      .leftJoin('branches', 'branches.id', 'backup_id')
      .select(['backup_id', 'branch_id', 'timeline_id', 'removed_timeline_id'])
      .where((eb) => eb('project_id', '=', projectId).or('removed_timeline_id', 'in', reachedTimelines(projectId)))
      .where('restored_at', 'is not', null)
      .orderBy('restored_at'),
  );
  return rows.map((row) => ({
    backupId: row.backup_id,
    timelineId: row.timeline_id ?? row.removed_timeline_id!,
    chain: chainOf(row.branch_id),
  }));
}
