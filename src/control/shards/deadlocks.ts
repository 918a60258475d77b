/**
 * Ends the deadlocks that span shards, which no Postgres can see (docs/internals/shard-locks.md).
 *
 * The shards are not read at one instant, so waits that never existed together can look like a cycle. Only those count
 * that a second reading still finds.
 */
import type { LockWait } from '../../api/shards/service.ts';
import { within } from '../../base/time-limit.ts';
import { runningWriterId, type ShardedBranch, type ShardParts } from './shard-parts.ts';

export interface ShardWait extends LockWait {
  readonly endpointId: string;
}

const ANSWER_TIMEOUT_MS = 2000;

export async function endDeadlocks(parts: ShardParts, { home, layout }: ShardedBranch): Promise<void> {
  const { computeShards, log } = parts.context;
  const endpointIds = layout.shards.flatMap(({ branchId }) => runningWriterId(parts, branchId ?? home.id) ?? []);
  if (endpointIds.length < 2) return;
  const readShard = async (endpointId: string): Promise<ShardWait[]> => {
    try {
      const waits = await within(ANSWER_TIMEOUT_MS, computeShards.run(endpointId, layout.version, 'listWaits'));
      return waits.map((wait) => ({ ...wait, endpointId }));
    } catch (error) {
      // The shard may be stopping. The other shards can still have a deadlock.
      log.debug({ endpointId, err: error }, 'could not list the lock waits of a shard');
      return [];
    }
  };
  const read = async (): Promise<ShardWait[]> => (await Promise.all(endpointIds.map(readShard))).flat();
  const first = await read();
  if (victimsOf(first).length === 0) return;
  for (const { endpointId, ...wait } of victimsOf(lastingWaits(first, await read()))) {
    log.info({ endpointId, processId: wait.processId }, 'ending a deadlock across shards');
    await within(ANSWER_TIMEOUT_MS, computeShards.run(endpointId, layout.version, 'endWait', wait));
  }
}

/** Returns the waits and the blockers that two readings have in common. */
export function lastingWaits(before: readonly ShardWait[], after: readonly ShardWait[]): ShardWait[] {
  const keyOf = ({ endpointId, processId, since }: ShardWait): string => `${endpointId} ${processId} ${since}`;
  const earlier = new Map(before.map((wait) => [keyOf(wait), new Set(wait.blockers)]));
  return after.flatMap((wait) => {
    const blockers = earlier.get(keyOf(wait));
    return blockers === undefined ? [] : { ...wait, blockers: wait.blockers.filter((name) => blockers.has(name)) };
  });
}

/**
 * Returns the waits to end. In each cycle, the victim is the client that began to wait last. The lengths of the waits
 * cannot decide that, because each shard is read at another moment. A wrong clock changes only who the victim is.
 */
export function victimsOf(waits: readonly ShardWait[]): ShardWait[] {
  if (waits.every(({ endpointId }) => endpointId === waits[0]!.endpointId)) return [];
  const byWaiter = Map.groupBy(waits, ({ waiter }) => waiter);
  dropUnblocked(byWaiter);
  const victims: ShardWait[] = [];
  for (const wait of waits.toSorted((a, b) => Number(b.since) - Number(a.since))) {
    if (!wait.isOfClient || !byWaiter.has(wait.waiter) || !closesCycle(wait, byWaiter)) continue;
    victims.push(...byWaiter.get(wait.waiter)!);
    byWaiter.delete(wait.waiter);
  }
  return victims;
}

/** Removes the sessions that wait for no cycle, so that a long queue for one lock needs no search. */
function dropUnblocked(byWaiter: Map<string, ShardWait[]>): void {
  for (let size = Infinity; byWaiter.size < size;) {
    size = byWaiter.size;
    for (const [waiter, waits] of byWaiter)
      if (!waits.some(({ blockers }) => blockers.some((name) => byWaiter.has(name)))) byWaiter.delete(waiter);
  }
}

/** Returns true if the wait leads back to its own session through another shard. Postgres ends the other cycles. */
function closesCycle(start: ShardWait, byWaiter: ReadonlyMap<string, readonly ShardWait[]>): boolean {
  const [near, far] = [new Set(start.blockers), new Set<string>()];
  for (const reached of [near, far]) {
    for (const name of reached) {
      for (const { endpointId, blockers } of byWaiter.get(name) ?? [])
        for (const blocker of blockers) (endpointId === start.endpointId ? reached : far).add(blocker);
    }
  }
  return far.has(start.waiter);
}
