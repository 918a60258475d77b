/**
 * Pure functions that place projects on pageservers. Any placement is safe, because generation numbers fence earlier
 * attachments.
 */

export interface PlacedProject {
  readonly tenantId: string;
  /** The project's pageserver, or the target of a move in progress. */
  readonly node: string | undefined;
  /**
   * The state of the project's attachment to a pageserver. `waiting` means that the project must not be moved to
   * another pageserver yet. `detached` means that no pageserver has attached the project with its current generation.
   */
  readonly state: 'attached' | 'detached' | 'moving' | 'waiting';
  readonly isAwake: boolean;
  readonly isPinned: boolean;
  /** The pageserver on which the project's last attachment failed. */
  readonly failedOn?: string | undefined;
}

export interface KnownPageserver {
  readonly name: string;
  /**
   * The pageserver's availability. If it is `unknown`, the pageserver might still be serving its projects, but it is
   * given no new ones.
   */
  readonly state: 'up' | 'draining' | 'unknown' | 'down';
  /** True if the pageserver has been up for a while without a recent attachment failure. */
  readonly isStable: boolean;
}

export interface Move {
  readonly tenantId: string;
  readonly to: string;
}

/** Maximum number of projects being attached at once, for each pageserver that is up. */
const ATTACHING_MAX = 8;
/** Maximum number of concurrent rebalancing moves in the cluster. A move takes bandwidth and CPU from clients. */
const REBALANCING_MAX = 2;

/**
 * Decides which projects should now start moving to which pageservers. Projects that have no pageserver come first.
 * Among those, projects with a running compute take priority.
 */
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
  // Prefer the project's previous pageserver, which still has the project's layers after a restart.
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
  // Rebalancing takes projects from the end of this list. Sort the projects whose last move failed to the front, so
  // that they are tried last and do not block the others.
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

/** Counts the projects assigned to each pageserver. */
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

/** Returns the items that satisfy the predicate, or all items if none does. */
function narrow<T>(all: readonly T[], isWanted: (each: T) => boolean): readonly T[] {
  return all.some(isWanted) ? all.filter(isWanted) : all;
}
