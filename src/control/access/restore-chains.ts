/**
 * Finalizing a snapshot restore gives a branch a new ID, so the rows of `restores` form chains: a backup refers to a
 * branch that has become a backup itself. A backup belongs to the branch at the end of its chain, even if the backups
 * between them were removed.
 */
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db, type Parameter, prepared } from '../metadata/query.ts';

const restoreOf = prepared((backupId: Parameter<string>) =>
  db.selectFrom('restores').select('branch_id').where('backup_id', '=', backupId),
);

/** Returns the ID of the branch whose restore has left this backup, or undefined if the branch is no backup. */
export function restoredIdOf(metadata: Metadata, backupId: string): string | undefined {
  return metadata.get(restoreOf(backupId))?.branch_id;
}

/** Returns the branch with this ID or, if it was removed, the next one in its chain that exists. */
export function branchOrSuccessor(metadata: Metadata, id: string | null | undefined): BranchRow | undefined {
  if (id === null || id === undefined) return undefined;
  return metadata.byId('branches', id) ?? branchOrSuccessor(metadata, restoredIdOf(metadata, id));
}

/** Call this after removing a branch. If it is a backup whose row is still needed, that row keeps its timeline. */
export function forgetRestores(metadata: Metadata, { id, timeline_id: timelineId }: BranchRow): void {
  metadata.run(db.updateTable('restores').set({ removed_timeline_id: timelineId }).where('backup_id', '=', id));
  forgetChain(metadata, id);
}

/** Deletes the rows that neither belong to a backup nor lead to a branch. */
function forgetChain(metadata: Metadata, removedId: string): void {
  if (branchOrSuccessor(metadata, removedId) !== undefined) return;
  metadata.run(db.deleteFrom('restores').where('backup_id', '=', removedId));
  const earlier = metadata.all(db.selectFrom('restores').select('backup_id').where('branch_id', '=', removedId));
  for (const { backup_id: backupId } of earlier) forgetChain(metadata, backupId);
}
