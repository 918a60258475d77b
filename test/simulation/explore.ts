/**
 * A model checker that visits every reachable state of a small cluster. It runs the real state machines under all
 * orders of events, within bounds on terms, entries, crashes and broken connections. The simulation samples large
 * clusters at random; this covers small clusters completely.
 *
 *   npm run simulate -- --explore [--terms 2] [--entries 1] [--delays 0] [--crashes 0] [--breaks 0]
 *     [--restarts 0] [--members 0/1] [--max-states N]
 *
 * All proposers are connected at first. A step is one of these events:
 * - A connection is re-established.
 * - An acceptor receives a message. Its reply arrives at once, or stays in flight for any length of time (a delay).
 * - A connection breaks, and its messages in flight are lost.
 * - An acceptor restarts or prunes its history.
 * - A proposer restarts its election, writes an entry, or is replaced.
 *
 * A message that is never delivered counts as lost, and notices of higher terms are always lost. Disk writes are atomic
 * here; the simulation covers torn and late writes. Each log entry holds the term of the leader that wrote it.
 *
 * With several member sets, acceptors outside the first set start with an empty log. The membership moves from set to
 * set through joint configurations, and each proposer adopts a newer configuration at any time, or never. A final
 * configuration is set once any leader has settled the joint one.
 *
 * States that differ only in the names of proposers count once. So do states that differ only in the names of
 * acceptors, if the membership is fixed. Visited states are stored as 53-bit hashes. With a million states, the chance
 * of a collision is below 1 in 10,000.
 */
import { type Bounds, type ExploredBug, ExploredWorld } from './explored-world.ts';
import { Violation } from './invariants.ts';

export interface Exploration {
  readonly states: number;
  readonly steps: number;
  /** The depth of the exploration: the most steps needed to reach any visited state. */
  readonly depth: number;
  /** False if `maxStates` was reached before all states were visited. */
  readonly isComplete: boolean;
}

/** Limits for the model checker under which all states can be visited in seconds. */
export const SMALL_BOUNDS: Bounds = {
  acceptors: 3,
  proposers: 2,
  terms: 2,
  entries: 1,
  delays: 0,
  crashes: 0,
  breaks: 0,
  restarts: 0,
  prunes: true,
  memberSets: [[]],
  maxStates: Infinity,
};

/**
 * Explores all states breadth-first. If an invariant is broken, throws a `Violation` with the shortest path to that
 * state.
 */
export function explore(bounds: Bounds, bug?: ExploredBug): Exploration {
  const seen = new Set<number>();
  let frontier: Node[] = [{ world: ExploredWorld.initial(bounds, bug), way: undefined }];
  seen.add(frontier[0]!.world.hash());
  let steps = 0;
  let depth = 0;
  for (; frontier.length > 0; depth++) {
    const next: Node[] = [];
    for (const { world, way } of frontier) {
      for (const step of world.steps()) {
        steps++;
        const after = world.clone();
        try {
          step.take(after);
        } catch (error) {
          throw new Violation(`${String(error)}, after:\n${describeWay({ name: step.name, before: way })}`);
        }
        if (after.isBeyond) continue;
        const hash = after.hash();
        if (seen.has(hash)) continue;
        seen.add(hash);
        if (seen.size > bounds.maxStates) return { states: seen.size, steps, depth, isComplete: false };
        next.push({ world: after, way: { name: step.name, before: way } });
      }
    }
    frontier = next;
  }
  return { states: seen.size, steps, depth, isComplete: true };
}

interface Node {
  readonly world: ExploredWorld;
  readonly way: Way | undefined;
}

interface Way {
  readonly name: string;
  readonly before: Way | undefined;
}

function describeWay(way: Way): string {
  const names: string[] = [];
  for (let at: Way | undefined = way; at !== undefined; at = at.before) names.unshift(`  ${at.name}`);
  return names.join('\n');
}
