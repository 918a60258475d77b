/** Deletes the home shard's records of the two-phase commits that all shards have finished. */
import { type ShardedBranch, type ShardParts, rejectReplaced, runningWriterId } from './shard-parts.ts';

/**
 * The home shard records the outcome of each two-phase commit. This deletes the records of the transactions that all
 * shards have finished. It does nothing unless all shards are running, which is the case right after a commit. Call it
 * as a `shard_step`.
 */
export async function pruneDecisions(parts: ShardParts, { home, layout }: ShardedBranch): Promise<void> {
  const { computeShards } = parts.context;
  const writerIds = layout.shards.map(({ branchId }) => runningWriterId(parts, branchId ?? home.id));
  const [homeId, ...otherIds] = writerIds as [string, ...string[]];
  if (otherIds.length === 0 || writerIds.includes(undefined)) return;
  // Read the home shard's two-phase commit decisions before the other shards' unfinished transactions. A transaction is
  // prepared on every shard before it is decided. So if it was decided and no shard lists it as unfinished afterwards,
  // all shards have committed it.
  const decided = await computeShards.run(homeId, layout.version, 'listDecisions');
  if (decided.length === 0) return;
  const others = await Promise.all(otherIds.map((id) => computeShards.run(id, layout.version, 'listUnfinished')));
  const unfinished = new Set(others.flatMap(({ names }) => names));
  const finished = decided.filter((name) => !unfinished.has(name));
  rejectReplaced(parts, home);
  await computeShards.run(
    homeId,
    layout.version,
    'deleteDecisions',
    finished,
    Math.max(...others.map(({ clockUs }) => clockUs)),
  );
}
