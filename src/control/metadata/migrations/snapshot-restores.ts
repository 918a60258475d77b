/** Completes the rows that snapshot restores of earlier releases have left. */
import { heldBy } from '../conditions.ts';
import type { BranchRow, Metadata } from '../metadata.ts';
import { db, lit } from '../query.ts';

export function convertSnapshotRestores(metadata: Metadata): void {
  moveSnapshots(metadata);
  fillOriginals(metadata);
}

/** Finalizing a restore left the snapshots of the replaced branch with that branch, which had become a backup. */
function moveSnapshots(metadata: Metadata): void {
  const ofBackups = db
    .selectFrom('branches')
    .selectAll()
    .where('kind', '=', lit('snapshot'))
    .where('parent_id', 'in', db.selectFrom('restores').select('backup_id'));
  for (const snapshot of metadata.all(ofBackups)) {
    const heir = heirOf(metadata, snapshot.parent_id!, snapshot.created_at);
    // A snapshot is restricted with its branch, so one that would lose its restriction stays with the backup.
    if (heir !== undefined && heir.restricted >= snapshot.restricted)
      metadata.update('branches', snapshot.id, { parent_id: heir.id });
  }
}

/** Returns the last branch in the chain of snapshot restores that have replaced a branch after `sinceMs`. */
function heirOf(metadata: Metadata, branchId: string, sinceMs: number): BranchRow | undefined {
  const heir = metadata.get(
    db
      .selectFrom('restores')
      .innerJoin('branches', 'branches.id', 'branch_id')
      .selectAll('branches')
      .where('backup_id', '=', branchId)
      .whereRef('restored_as', '=', 'backup_id')
      .where('restored_at', '>', sinceMs)
      .where('restore_status', '=', lit('finalized'))
      .where('deleted_at', 'is', null),
  );
  return heir && (heirOf(metadata, heir.id, sinceMs) ?? heir);
}

/** A restored branch had no `copy_of`. If its snapshot is gone, its original is the branch that it is to replace. */
function fillOriginals(metadata: Metadata): void {
  const restored = db.selectFrom('branches').selectAll().where('restore_status', '=', lit('restored'));
  for (const branch of metadata.all(restored.where('copy_of', 'is', null))) {
    const snapshot = metadata.get(heldBy('snapshot', branch.restored_from));
    const originalId = snapshot === undefined ? branch.restored_as : (snapshot.parent_id ?? snapshot.id);
    if (originalId !== null) metadata.update('branches', branch.id, { copy_of: originalId });
  }
}
