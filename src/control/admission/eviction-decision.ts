/** A pure function that chooses the non-production computes to suspend, so that production can wake. */
import type { ActivitySample } from '../../api/control.ts';
import type { ComputeMemory, HostMemory } from '../../api/settings/host-resources.ts';

export interface EvictionInput {
  readonly hosts: readonly HostMemory[];
  /** The number of admitted wakes whose computes `hosts` does not list yet. */
  readonly startingCount: number;
  /** The number of production wakes that need room. */
  readonly wakeCount: number;
  /** The endpoints whose memory is about to be freed. */
  readonly leavingIds: ReadonlySet<string>;
  /** The endpoints that may be suspended, each with its activity if that is known. */
  readonly candidates: ReadonlyMap<string, ActivitySample | undefined>;
}

/**
 * Chooses computes without clients first, then those with only idle connections, then busy ones. Among equals, the
 * largest goes first. A compute is spared if the others make as much room, or if no further wake would fit without it.
 */
export function chooseEvictions({ hosts, startingCount, wakeCount, leavingIds, candidates }: EvictionInput): string[] {
  const rooms = hosts.map((host) => new Room(host, leavingIds, hosts.length === 1));
  const slotCount = (): number => rooms.reduce((sum, room) => sum + room.slotCount, 0);
  const inOrder = hosts
    .flatMap(({ computes }, index) => computes.map((compute) => ({ ...compute, room: rooms[index]! })))
    .filter(({ endpointId }) => candidates.has(endpointId) && !leavingIds.has(endpointId))
    .map((compute) => ({ ...compute, rank: rankOf(candidates.get(compute.endpointId)) }))
    .sort((a, b) => a.rank - b.rank || b.reservedBytes - a.reservedBytes);
  for (const compute of inOrder) compute.room.remove(compute);
  const wantedCount = Math.min(slotCount(), startingCount + wakeCount);
  if (wantedCount <= startingCount) return [];
  const chosenIds: string[] = [];
  for (const compute of inOrder.toReversed()) {
    compute.room.add(compute);
    if (slotCount() >= wantedCount) continue;
    compute.room.remove(compute);
    chosenIds.unshift(compute.endpointId);
  }
  return chosenIds;
}

/** A compute that does not report its activity in time counts as busy. */
function rankOf(sample: ActivitySample | undefined): number {
  if (sample === undefined || sample.isRunningQuery === true || sample.subscriptionNames.length > 0) return 2;
  return sample.clientCount > 0 ? 1 : 0;
}

/** The free memory of a host, after some of its computes have stopped. */
class Room {
  readonly #host: HostMemory;
  readonly #reservedBytes: number;
  readonly #isOnlyHost: boolean;
  #freedBytes = 0;

  constructor(host: HostMemory, leavingIds: ReadonlySet<string>, isOnlyHost: boolean) {
    this.#host = host;
    this.#isOnlyHost = isOnlyHost;
    this.#reservedBytes = host.computes.reduce((sum, { reservedBytes }) => sum + reservedBytes, 0);
    for (const compute of host.computes) if (leavingIds.has(compute.endpointId)) this.remove(compute);
  }

  /** The number of wakes that fit. A platform without computes may always start one. */
  get slotCount(): number {
    const { limitBytes, availableBytes, wakeBytes } = this.#host;
    const freeBytes = Math.min(limitBytes - this.#reservedBytes, availableBytes) + this.#freedBytes;
    return Math.max(
      this.#isOnlyHost && this.#freedBytes === this.#reservedBytes ? 1 : 0,
      Math.floor(freeBytes / wakeBytes),
    );
  }

  add({ reservedBytes }: ComputeMemory): void {
    this.#freedBytes -= reservedBytes;
  }

  remove({ reservedBytes }: ComputeMemory): void {
    this.#freedBytes += reservedBytes;
  }
}
