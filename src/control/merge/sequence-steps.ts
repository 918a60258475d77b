/**
 * Keeps the sequence ranges of two branches disjoint when one is merged into the other
 * (branches/disjoint-sequences.ts).
 */
import { allocateSequenceOffset } from '../branches/disjoint-sequences.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { db } from '../metadata/query.ts';
import type { MergeParts } from './merge-parts.ts';

/**
 * Returns how far the target's sequences are ahead of the source's. The unit is the fixed step by which the disjoint
 * sequences option advances them (postgres/sequence-steps.ts). Returns undefined if both branches generate the same
 * IDs.
 *
 * The caller can pass the target's endpoint as `endpointId`. If the target's sequences are behind, they are then first
 * advanced past those of all other branches, so that they never reach the IDs of merged rows.
 */
export async function sequenceStepsOf(
  { branches, context: { metadata, storage, computeAdmin } }: MergeParts,
  pair: MergedPair,
  endpointId: string | undefined,
): Promise<number | undefined> {
  const source = branches.refuseReplaced(pair.source);
  const branch = branches.refuseReplaced(pair.branch);
  let idsAhead = branch.ids_ahead;
  if (endpointId !== undefined && branch.ids_apart === 0 && source.ids_ahead > idsAhead) {
    const lsn = await storage.headLsn(branch.timeline_id);
    idsAhead = allocateSequenceOffset(metadata, branch.project_id);
    await computeAdmin.moveSequences(endpointId, idsAhead - branch.ids_ahead);
    metadata.transaction(() => {
      metadata.insert('ids_moves', { timeline_id: branch.timeline_id, lsn, ids_ahead: branch.ids_ahead });
      metadata.run(
        db.updateTable('branches').set({ ids_ahead: idsAhead }).where('timeline_id', '=', branch.timeline_id),
      );
    });
  }
  return idsAhead === source.ids_ahead ? undefined : idsAhead - source.ids_ahead;
}
