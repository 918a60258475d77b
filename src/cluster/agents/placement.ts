/** Pure functions that choose the agent for a compute, and compute the cluster's total capacity for the wake queue. */
import type { HostMemory } from '../../api/settings/host-resources.ts';

export interface Candidate {
  readonly name: string;
  readonly host: string;
  readonly memory: HostMemory;
  /** Number of computes that are starting on the agent. Their memory is not yet counted in the `memory` field. */
  readonly startCount: number;
  /** True if the agent's disk is full, or its probes have begun to fail. */
  readonly isUnsound: boolean;
  /** True if the agent has recently gone down, so it may do so again. */
  readonly hasLapsed?: boolean;
}

export interface PlacementWishes {
  /**
   * The name of the preferred agent: the one with the endpoint's kept cache or, for a diff or merge, the one that runs
   * its other computes.
   */
  readonly preferred?: string | undefined;
  /** The agent on which the endpoint's last start failed, if the cause was on that host. */
  readonly failedOn?: string | undefined;
  /** For a read replica, the host that runs its primary. */
  readonly avoidedHost?: string | undefined;
  /** For a shard's compute, the hosts that run the branch's other shards. */
  readonly shardHosts?: readonly string[] | undefined;
}

/**
 * Chooses the agent on which to start a compute. Placement preferences apply only among the agents with enough memory.
 * Returns undefined if there is no candidate.
 */
export function chooseAgent<Agent extends Candidate>(
  agents: readonly Agent[],
  { preferred, failedOn, avoidedHost, shardHosts = [] }: PlacementWishes,
): Agent | undefined {
  const freeOf = ({ memory, startCount }: Agent): number => freeBytes(memory) - startCount * memory.wakeBytes;
  const hasRoom = (agent: Agent): boolean => freeOf(agent) >= agent.memory.wakeBytes;
  let chosen = narrow(agents, ({ isUnsound }) => !isUnsound);
  chosen = narrow(chosen, ({ name }) => name !== failedOn);
  chosen = narrow(chosen, hasRoom);
  chosen = narrow(chosen, ({ hasLapsed }) => hasLapsed !== true);
  chosen = narrow(chosen, ({ host }) => host !== avoidedHost);
  if (chosen.some(hasRoom)) chosen = withFewestShards(chosen, shardHosts);
  chosen = narrow(chosen, (agent) => agent.name === preferred && hasRoom(agent));
  return chosen.toSorted((a, b) => freeOf(b) - freeOf(a))[0];
}

/** Returns the candidates that satisfy `isBetter`, or all candidates if none does. */
export function narrow<T>(candidates: readonly T[], isBetter: (candidate: T) => boolean): readonly T[] {
  return candidates.some(isBetter) ? candidates.filter(isBetter) : candidates;
}

/**
 * Returns the placement candidates on the hosts that run the fewest of a branch's shards. `shardHosts` has the host of
 * each shard.
 */
export function withFewestShards<T extends { readonly host: string | undefined }>(
  candidates: readonly T[],
  shardHosts: readonly string[],
): readonly T[] {
  const countOf = ({ host }: T): number => shardHosts.filter((each) => each === host).length;
  const fewest = Math.min(...candidates.map(countOf));
  return candidates.filter((candidate) => countOf(candidate) === fewest);
}

/** Returns a host's free memory, which is negative if the host is overcommitted. */
export function freeBytes({ limitBytes, availableBytes, computes }: HostMemory): number {
  return Math.min(limitBytes - sum(computes.map(({ reservedBytes }) => reservedBytes)), availableBytes);
}

/**
 * Combines the memory figures of all hosts into one. A compute cannot span hosts, so each host's free memory is first
 * rounded down to a multiple of the memory that one wake needs.
 */
export function combinedMemory(hosts: readonly HostMemory[]): HostMemory {
  const wakeBytes = Math.max(0, ...hosts.map((host) => host.wakeBytes));
  const total = (rooms: readonly number[]): number =>
    sum(rooms.map((bytes) => Math.max(0, Math.floor(bytes / wakeBytes)) * wakeBytes)) ||
    sum(rooms.map((bytes) => Math.min(0, bytes)));
  const computes = hosts.flatMap((host) => host.computes);
  return {
    limitBytes: sum(computes.map(({ reservedBytes }) => reservedBytes)) + total(hosts.map(freeBytes)),
    availableBytes: total(hosts.map(({ availableBytes }) => availableBytes)),
    wakeBytes,
    startsMax: sum(hosts.map(({ startsMax }) => startsMax ?? Infinity)) || undefined,
    computes,
    hosts,
  };
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
