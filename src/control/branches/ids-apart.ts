/**
 * Tracks the offsets for disjoint sequences (`ids_apart`). A branch's offset is the number of steps
 * (postgres/sequence-steps.ts) by which its sequences are ahead of the project's first branch. All sequences in all
 * databases of a branch have the same offset, so branches with different offsets generate different IDs.
 */
import type { Lsn } from '../../postgres/lsn.ts';
import { db, lit, type Parameter, prepared } from '../state/query.ts';
import type { BranchRow, State } from '../state/state.ts';

const nextMove = prepared((timelineId: Parameter<string>, lsn: Parameter<number>) =>
  db
    .selectFrom('ids_moves')
    .select('ids_ahead')
    .where('timeline_id', '=', timelineId)
    .where('lsn', '>=', lsn)
    .orderBy('lsn')
    .limit(lit(1)),
);

/** Allocates a sequence offset that no branch of the project has used. */
export function allocateSequenceOffset(state: State, projectId: string): number {
  const take = db
    .updateTable('projects')
    .set((eb) => ({ ids_taken: eb('ids_taken', '+', lit(1)) }))
    .where('id', '=', projectId)
    .returning('ids_taken');
  return state.get(take)!.ids_taken;
}

/** Returns the sequence offset that the branch had at the given LSN. */
export function sequenceOffsetAt(
  state: State,
  { timeline_id: timelineId, ids_ahead: current }: BranchRow,
  lsn: Lsn,
): number {
  return state.get(nextMove(timelineId, lsn))?.ids_ahead ?? current;
}
