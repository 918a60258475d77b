/**
 * Lists a project's past merges for the API. The list is built from the `merges` table, which has a separate row for
 * each database of a merge, and identifies branches by their timelines.
 */
import type { PastMerge } from '../../api/v2/merges.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { isFastForward, reachedTimelines, UNKNOWN_LSN } from '../branches/merge-records.ts';
import { refusalsOf } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { formatTimestampMs } from '../core/timestamps.ts';
import { db } from '../metadata/query.ts';
import type { BranchRow, ProjectRow, Metadata } from '../metadata/metadata.ts';

/** Returns the project's merges, newest first. Merges into deleted branches are omitted. */
export function pastMerges({ metadata, now }: ControlContext, project: ProjectRow): PastMerge[] {
  const rows = metadata.all(
    db
      .selectFrom('merges')
      .select(['sequence', 'from_timeline_id', 'from_lsn', 'into_timeline_id', 'merged_at', 'db_name'])
      .select(['before_lsn', 'after_lsn', 'undone_at', 'is_partial'])
      .where('into_timeline_id', 'in', reachedTimelines(project.id))
      .orderBy('sequence', 'desc'),
  );
  // Skip merge records with a `before_lsn` of 0. They are not merges, and only preserve the branch point of a removed
  // branch.
  const merges = Map.groupBy(
    rows.filter((row) => row.before_lsn !== 0),
    (row) => `${row.into_timeline_id} ${row.merged_at}`,
  );
  const branchOf = timelineOwners(metadata, project);
  const oldestUndoableMs = now() - project.history_retention_seconds * 1000;
  const pairsWithUndo = new Set<string>();
  return [...merges.values()].flatMap((parts): PastMerge[] => {
    const fastForward = parts.find(isFastForward);
    const row = fastForward ?? parts.at(-1)!;
    const { from_timeline_id: from, into_timeline_id: into, merged_at: mergedAt } = row;
    const [source, branch] = [branchOf(from, mergedAt), branchOf(into, mergedAt)];
    if (branch === undefined) return [];
    const committed = parts.filter((part) => part.after_lsn !== null);
    const remaining = committed.filter((part) => part.undone_at === null);
    const isLast = remaining.length > 0 && !pairsWithUndo.has(`${from} ${into}`);
    if (isLast) pairsWithUndo.add(`${from} ${into}`);
    const undoneAt = remaining.length === 0 ? committed[0]?.undone_at : undefined;
    return [
      {
        id: String(row.sequence),
        kind: fastForward ? 'fast_forward' : row.is_partial === 1 ? 'cherry_pick' : 'merge',
        ...(source && { source_branch_id: source.id }),
        branch_id: branch.id,
        source_lsn: formatLsn(row.from_lsn),
        lsn: formatLsn(Math.max(...parts.map((part) => part.after_lsn || (part.before_lsn ?? 0)))),
        db_names: parts.flatMap((part) => part.db_name ?? []).toReversed(),
        merged_at: formatTimestampMs(mergedAt),
        ...(typeof undoneAt === 'number' && { undone_at: formatTimestampMs(undoneAt) }),
        can_undo:
          isLast &&
          refusalsOf(metadata, branch).undo_merge === undefined &&
          source?.timeline_id === from &&
          branch.timeline_id === into &&
          mergedAt > oldestUndoableMs &&
          remaining.every((part) => part.after_lsn !== UNKNOWN_LSN),
      },
    ];
  });
}

/**
 * Returns a function that finds the branch that had a timeline at a given time, or undefined if that branch is deleted.
 * The time matters because a restore moves a timeline to a backup branch.
 */
function timelineOwners(
  metadata: Metadata,
  project: ProjectRow,
): (timelineId: string, atMs: number) => BranchRow | undefined {
  const branches = metadata.all(db.selectFrom('branches').selectAll().where('project_id', '=', project.id));
  const byId = new Map(branches.map((branch) => [branch.id, branch]));
  const byTimeline = new Map(branches.map((branch) => [branch.timeline_id, branch]));
  const restores = metadata.all(
    db
      .selectFrom('restores')
      .innerJoin('branches', 'branches.id', 'backup_id')
      .select(['backup_id', 'branch_id', 'restored_at'])
      .where('project_id', '=', project.id),
  );
  const byBackup = new Map(restores.map((restore) => [restore.backup_id, restore]));
  return (timelineId, atMs) => {
    let owner = byTimeline.get(timelineId);
    for (let restore; (restore = owner && byBackup.get(owner.id)) && (restore.restored_at ?? 0) >= atMs;) {
      owner = byId.get(restore.branch_id);
    }
    return owner?.deleted_at === null ? owner : undefined;
  };
}
