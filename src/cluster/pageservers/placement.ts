/** Which pageserver gets which project. Pure decisions; generations keep every choice safe. */

export interface PlacedProject {
  readonly tenantId: string;
  /** The pageserver that has the project, or that a move in progress gives it to. */
  readonly node: string | undefined;
  /** `waiting`: nothing may be decided now. `detached`: no pageserver has its current generation. */
  readonly state: 'attached' | 'detached' | 'moving' | 'waiting';
  readonly isAwake: boolean;
  readonly isPinned: boolean;
  /** Where its last attachment has failed. */
  readonly failedOn?: string | undefined;
}

export interface KnownPageserver {
  readonly name: string;
  /** `unknown`: it may still be serving its projects, but cannot take others. */
  readonly state: 'up' | 'draining' | 'unknown' | 'down';
  /** It has been up for a while, and no attachment has failed there lately. */
  readonly isStable: boolean;
}

export interface Move {
  readonly tenantId: string;
  readonly to: string;
}

/** For each pageserver that is up. */
const ATTACHING_MAX = 8;
/** In the cluster. A move takes bandwidth and CPU from clients. */
const REBALANCING_MAX = 2;

/** The moves to start now. Projects without a pageserver come first, and among them those that are awake. */
export function planMoves(pageservers: readonly KnownPageserver[], projects: readonly PlacedProject[]): Move[] {
  const up = pageservers.filter(({ state }) => state === 'up');
  const states = new Map<string | undefined, KnownPageserver['state']>(
    pageservers.map((each) => [each.name, each.state]),
  );
  const loads = new Loads(projects);
  const isLost = ({ state, node }: PlacedProject): boolean =>
    state === 'detached' || (state === 'attached' && (states.get(node) ?? 'down') === 'down');
  const isLeaving = ({ state, node }: PlacedProject): boolean =>
    state === 'attached' && states.get(node) === 'draining';
  const urgent = [...awakeFirst(projects.filter(isLost)), ...awakeFirst(projects.filter(isLeaving))];
  const busyCount = projects.filter(({ state }) => state === 'moving').length;
  if (urgent.length > 0) {
    const room = Math.max(0, ATTACHING_MAX * up.length - busyCount);
    return urgent.slice(0, room).map((project) => loads.move(project, chooseFor(project, up, loads)));
  }
  const stable = up.filter(({ isStable }) => isStable);
  return stable.length < 2 ? [] : rebalance(stable, projects, loads, REBALANCING_MAX - busyCount);
}

function chooseFor(project: PlacedProject, up: readonly KnownPageserver[], loads: Loads): string {
  const candidates = narrow(up, ({ name }) => name !== project.failedOn);
  // A pageserver that has restarted still has the project's layers.
  return loads.least(narrow(candidates, ({ name }) => name === project.node));
}

function rebalance(
  stable: readonly KnownPageserver[],
  projects: readonly PlacedProject[],
  loads: Loads,
  room: number,
): Move[] {
  const moves: Move[] = [];
  const fewest = loads.of(loads.least(stable));
  if (room <= 0 || stable.every(({ name }) => loads.of(name) <= fewest + 1)) return moves;
  const movable = projects.filter(({ state, isPinned }) => state === 'attached' && !isPinned);
  // The last one is taken first. A project that cannot move must not block the others.
  movable.sort((a, b) => Number(a.failedOn === undefined) - Number(b.failedOn === undefined));
  const byNode = Map.groupBy(movable, ({ node }) => node);
  while (moves.length < room) {
    const to = loads.least(stable);
    const sources = stable.filter(({ name }) => byNode.get(name)?.length && loads.of(name) > loads.of(to) + 1);
    const [from] = sources.sort((a, b) => loads.of(b.name) - loads.of(a.name));
    if (from === undefined) break;
    moves.push(loads.move(byNode.get(from.name)!.pop()!, to));
  }
  return moves;
}

/** The number of projects of each pageserver. */
class Loads {
  readonly #counts = new Map<string | undefined, number>();

  constructor(projects: readonly PlacedProject[]) {
    for (const { node } of projects) this.#counts.set(node, this.of(node) + 1);
  }

  of(name: string | undefined): number {
    return this.#counts.get(name) ?? 0;
  }

  least(pageservers: readonly KnownPageserver[]): string {
    return pageservers.reduce((best, each) => (this.of(each.name) < this.of(best.name) ? each : best)).name;
  }

  move({ tenantId, node }: PlacedProject, to: string): Move {
    this.#counts.set(node, this.of(node) - 1);
    this.#counts.set(to, this.of(to) + 1);
    return { tenantId, to };
  }
}

function awakeFirst(projects: readonly PlacedProject[]): PlacedProject[] {
  return projects.toSorted((a, b) => Number(b.isAwake) - Number(a.isAwake));
}

/** All, if none is wanted. */
function narrow<T>(all: readonly T[], isWanted: (each: T) => boolean): readonly T[] {
  return all.some(isWanted) ? all.filter(isWanted) : all;
}
