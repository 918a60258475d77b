/** Chooses the agent for a compute, and tells the wake queue how much room all agents have. Pure decisions. */
import type { HostMemory } from '../../api/settings/host-resources.ts';

export interface Candidate {
  readonly name: string;
  readonly host: string;
  readonly memory: HostMemory;
  /** Computes that are starting there, which `memory` does not show yet. */
  readonly startCount: number;
  readonly isDiskFull: boolean;
}

export interface PlacementWishes {
  /** The agent that has the endpoint's cache, or the computes that it will be compared with. */
  readonly preferred?: string | undefined;
  /** The host of a replica's primary. */
  readonly avoidedHost?: string | undefined;
  /** The host of each other shard of the branch. */
  readonly shardHosts?: readonly string[] | undefined;
}

/** Wishes count only among the agents that have room. Undefined when there is no candidate. */
export function chooseAgent<Agent extends Candidate>(
  agents: readonly Agent[],
  { preferred, avoidedHost, shardHosts = [] }: PlacementWishes,
): Agent | undefined {
  const freeOf = ({ memory, startCount }: Agent): number => freeBytes(memory) - startCount * memory.wakeBytes;
  const hasRoom = (agent: Agent): boolean => freeOf(agent) >= agent.memory.wakeBytes;
  let chosen = narrow(agents, ({ isDiskFull }) => !isDiskFull);
  chosen = narrow(chosen, hasRoom);
  chosen = narrow(chosen, ({ host }) => host !== avoidedHost);
  if (chosen.some(hasRoom)) chosen = withFewestShards(chosen, shardHosts);
  chosen = narrow(chosen, (agent) => agent.name === preferred && hasRoom(agent));
  return chosen.toSorted((a, b) => freeOf(b) - freeOf(a))[0];
}

/** The better candidates, or all of them if none is better. */
export function narrow<T>(candidates: readonly T[], isBetter: (candidate: T) => boolean): readonly T[] {
  return candidates.some(isBetter) ? candidates.filter(isBetter) : candidates;
}

/** The candidates whose host occurs least often in `shardHosts`. */
export function withFewestShards<T extends { readonly host: string | undefined }>(
  candidates: readonly T[],
  shardHosts: readonly string[],
): readonly T[] {
  const countOf = ({ host }: T): number => shardHosts.filter((each) => each === host).length;
  const fewest = Math.min(...candidates.map(countOf));
  return candidates.filter((candidate) => countOf(candidate) === fewest);
}

/** Can be negative. */
export function freeBytes({ limitBytes, availableBytes, computes }: HostMemory): number {
  return Math.min(limitBytes - sum(computes.map(({ reservedBytes }) => reservedBytes)), availableBytes);
}

/** All hosts as one. A compute cannot span hosts, so only room for whole computes counts. */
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
    computes,
    hosts,
  };
}

function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}
