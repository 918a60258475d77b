/**
 * Converts the times of batches, which are on the safekeepers' clocks, to the clocks that date a branch's commits
 * (docs/internals/recovery/wal.md).
 */
import type { Completeness } from '../safekeeper/batches/batch-format.ts';

/** The timelines of a branch: one, or those of all its shards. */
export interface BranchTimelines {
  readonly timelineIds: readonly string[];
  /** The start of a sharded branch's last layout, if only the control plane has dated it. */
  readonly layoutAtMs?: number;
}

/**
 * Returns a time for each batch. The state of the branch at that commit timestamp has all commits for which the batch
 * vouches, and none that a shard made after the moment up to which all shards are complete.
 */
export function completeTimes(
  batches: readonly Completeness[],
  { timelineIds, layoutAtMs = -Infinity }: BranchTimelines,
  lastCommitMsOf: (timelineId: string) => number | undefined,
): number[] {
  const newestFirst = batches.toSorted((a, b) => b.completeAtMs - a.completeAtMs);
  // A batch from before a compute's start lacks its clock, which the same safekeeper has recorded later.
  const recordedMs = new Map<number, (number | undefined)[]>();
  for (const { clocks } of newestFirst) {
    if (clocks === undefined) continue;
    const newer = recordedMs.get(clocks.nodeId);
    recordedMs.set(
      clocks.nodeId,
      timelineIds.map((id, index) => newer?.[index] ?? clocks.offsetsMs[id]),
    );
  }
  return batches.map(({ completeAtMs, behind, clocks }) => {
    const atMs = Math.min(...timelineIds.map((id) => behind[id] ?? completeAtMs));
    const offsetsMs = timelineIds.map(
      (id, index) => clocks && (clocks.offsetsMs[id] ?? recordedMs.get(clocks.nodeId)![index]),
    );
    const knownMs = offsetsMs.filter((ms) => ms !== undefined);
    if (knownMs.length === 0) return atMs;
    const limitsMs = offsetsMs.map((ms) => atMs + (ms ?? Math.min(...knownMs)));
    // A shard without a later commit has nothing to leave out, so its clock must not hold the others back.
    const exceededMs = limitsMs.filter((ms, index) => (lastCommitMsOf(timelineIds[index]!) ?? -Infinity) > ms);
    const limitMs = exceededMs.length === 0 ? Math.max(...limitsMs) : Math.min(...exceededMs);
    // A compute that is behind the control plane must not bring back the previous layout.
    return Math.max(limitMs, Math.min(atMs, layoutAtMs));
  });
}
