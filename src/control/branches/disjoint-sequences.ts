/**
 * Tracks the offsets for disjoint sequences (`ids_apart`). A branch's offset is the number of steps
 * (postgres/sequence-steps.ts) by which its sequences are ahead of the project's first branch. All sequences in all
 * databases of a branch have the same offset, so branches with different offsets generate different IDs.
 */
import type { Lsn } from '../../postgres/lsn.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';

const nextMove = prepared((timelineId: Parameter<string>, lsn: Parameter<number>) =>
  db
    .selectFrom('ids_moves')
    .select('ids_ahead')
    .where('timeline_id', '=', timelineId)
    .where('lsn', '>=', lsn)
    .orderBy('lsn')
    .limit(lit(1)),
);

/**
 * Allocates a new offset for a branch's sequences, so that its IDs cannot collide with those of the project's other
 * branches. No offset is returned twice within a project.
 */
export function allocateSequenceOffset(metadata: Metadata, projectId: string): number {
  const take = db
    .updateTable('projects')
    .set((eb) => ({ ids_taken: eb('ids_taken', '+', lit(1)) }))
    .where('id', '=', projectId)
    .returning('ids_taken');
  return metadata.get(take)!.ids_taken;
}

/**
 * Returns the sequence offset that the branch had at the given LSN. The offset is the number of fixed steps by which
 * the branch's sequences were advanced to keep its IDs apart from those of other branches.
 */
export function sequenceOffsetAt(
  metadata: Metadata,
  { timeline_id: timelineId, ids_ahead: current }: BranchRow,
  lsn: Lsn,
): number {
  return metadata.get(nextMove(timelineId, lsn))?.ids_ahead ?? current;
}
