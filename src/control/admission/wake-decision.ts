/**
 * Pure functions that decide which wakes fit into a host's memory, and which idle computes to suspend to free memory.
 *
 * Production goes first. Wakes of the same class are admitted round-robin by project. Within a project, the default
 * branch goes first, and the others in order of arrival.
 */
import type { HostMemory } from '../../api/settings/host-resources.ts';
import { RoundRobin } from '../../base/concurrency/round-robin.ts';

export interface WaitingWake {
  readonly projectId: string;
  readonly isDefaultBranch?: boolean | undefined;
  readonly isProduction?: boolean | undefined;
  /**
   * The reason why the wake may exceed the memory limit, if any. A wake never exceeds the host's available memory.
   *
   * - `operation`: the oldest running diff, merge or schema copy needs the compute.
   * - `replica`: a read replica of the branch is running. Applies only while the limit is not yet exceeded.
   * - `restart`: the compute was running until a restart, a restore or a crash. It is the first of its class.
   */
  readonly isNeededBy?: 'operation' | 'replica' | 'restart' | undefined;
}

export interface WakeInput<Wake extends WaitingWake> {
  readonly memory: HostMemory;
  /**
   * The endpoints whose wakes were granted memory and whose computes are still starting. `memory` does not count these
   * computes until they run.
   */
  readonly startingIds: readonly string[];
  /** The queued wakes, in order of arrival. */
  readonly waiting: readonly Wake[];
  /**
   * The round-robin order of projects: the IDs of those that recently had a wake admitted, with the most recent last.
   */
  readonly turns: readonly string[];
}

export interface WakeDecision<Wake> {
  readonly admitted: readonly Wake[];
  readonly turns: readonly string[];
  /** Memory used by running and starting computes, including the ones that this decision admits. */
  readonly reservedBytes: number;
  readonly availableBytes: number;
  /** How much memory must be freed for the running computes and all wakes that are still waiting to fit on the host. */
  readonly missingBytes: number;
}

export function decideWakes<Wake extends WaitingWake>(input: WakeInput<Wake>): WakeDecision<Wake> {
  const { limitBytes, wakeBytes, computes } = input.memory;
  const runningIds = new Set(computes.map(({ endpointId }) => endpointId));
  const startingBytes = input.startingIds.filter((id) => !runningIds.has(id)).length * wakeBytes;
  let reservedBytes = computes.reduce((sum, compute) => sum + compute.reservedBytes, startingBytes);
  let availableBytes = input.memory.availableBytes - startingBytes;
  const fits = ({ isNeededBy }: Wake): boolean => {
    if (reservedBytes === 0) return true; // A host may always run one compute, even if that exceeds its memory limit.
    if (availableBytes < wakeBytes) return false;
    if (isNeededBy === 'operation' || isNeededBy === 'restart') return true;
    return reservedBytes + (isNeededBy === 'replica' ? 0 : wakeBytes) <= limitBytes;
  };

  const admitted: Wake[] = [];
  const turns = new Set(input.turns);
  const classes = Object.groupBy(input.waiting.filter(fits), (wake) => (wake.isProduction ? 'production' : 'others'));
  const { production = [], others = [] } = classes;
  for (const next of [...inTurns(production, input.turns), ...inTurns(others, input.turns)]) {
    if (!fits(next)) continue;
    admitted.push(next);
    turns.delete(next.projectId);
    turns.add(next.projectId);
    reservedBytes += wakeBytes;
    availableBytes -= wakeBytes;
  }
  const waitingCount = input.waiting.length - admitted.length;
  const roomBytes = Math.min(limitBytes - reservedBytes, availableBytes);
  const isAlone = waitingCount === 0 && computes.length <= 1 && reservedBytes === computes[0]?.reservedBytes;
  const missingBytes = isAlone ? 0 : Math.max(0, waitingCount * wakeBytes - roomBytes);
  return { admitted, turns: [...turns], reservedBytes, availableBytes, missingBytes };
}

/** Yields the wakes in the order of admission, in linear time. */
function* inTurns<Wake extends WaitingWake>(wakes: readonly Wake[], turns: readonly string[]): Generator<Wake> {
  const kinds = Object.groupBy(wakes, ({ isNeededBy, isDefaultBranch }) =>
    isNeededBy === 'restart' ? 'restarts' : isDefaultBranch ? 'defaults' : 'others',
  );
  const { restarts = [], defaults = [], others = [] } = kinds;
  yield* restarts;
  const byProject = Map.groupBy([...defaults, ...others], ({ projectId }) => projectId);
  const served = new Set(turns);
  const queue = new RoundRobin<Wake>();
  for (const projectId of [...Array.from(byProject.keys()).filter((id) => !served.has(id)), ...turns]) {
    for (const wake of byProject.get(projectId) ?? []) queue.add(projectId, wake);
  }
  while (queue.size > 0) yield queue.take()!;
}

export interface IdleCandidate {
  readonly endpointId: string;
  readonly reservedBytes: number;
  readonly usedAtMs: number;
}

/**
 * Returns the least recently used candidates that together free `missingBytes`, or all candidates if they free less.
 */
export function chooseSuspends(candidates: readonly IdleCandidate[], missingBytes: number): IdleCandidate[] {
  const chosen: IdleCandidate[] = [];
  for (const candidate of candidates.toSorted((a, b) => a.usedAtMs - b.usedAtMs)) {
    if (missingBytes <= 0) break;
    chosen.push(candidate);
    missingBytes -= candidate.reservedBytes;
  }
  return chosen;
}
