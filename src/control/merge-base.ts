/**
 * The base of a merge: the newest state that both branches have all of, by way of their ancestors or of merges, with any branch. Where they parted is always kept, and so
 * is what their last merge took (kept-bases.ts).
 */
import type { BranchPoint } from '../api/control.ts';
import type { Counterparts, RowMerge } from '../api/row-comparison.ts';
import { chained } from '../merge/counterparts.ts';
import { formatLsn } from '../postgres/lsn.ts';
import type { ControlContext } from './context.ts';
import { earlierMerges, renumberingsOf } from './earlier-merges.ts';
import { headOf, isIn, type Merge, MergeGraph } from './merge-graph.ts';
import { counterpartsOf, type MergedPair } from './merge-records.ts';
import type { PointOfBranch } from './past-branches.ts';
import { type BranchRow, IS_STORED, type State } from './state.ts';

export type History = Pick<RowMerge, 'isTargetOfBase' | 'hasPartlyCome' | 'isBaseUnsure' | 'earlier' | 'counterparts'>;

interface Candidate {
  readonly point: BranchPoint;
  /** Whose timeline it is. */
  readonly owner: BranchRow;
}

export async function findBase(
  context: ControlContext,
  pair: MergedPair,
  database: string,
): Promise<{ readonly base: PointOfBranch; readonly history: History }> {
  const { state } = context;
  const graph = new MergeGraph(state, pair, database);
  const routesTo = (point: BranchPoint) =>
    [pair.source, pair.branch].map((each) => graph.routeTo(point, headOf(each)) ?? []);
  // Its rows have other numbers on one side, and nothing translates them.
  const isRenumbered = ({ point }: Candidate): boolean => {
    const translated = new Set(renumberingsOf(graph, pair, point).map(({ merge }) => merge));
    const inBase = graph.contentsOf(point, ({ isPick }) => !isPick);
    const others = graph.merges.filter(
      (each) => each.hasRenumbered && each.undone === undefined && !translated.has(each) && !isIn(inBase, each.into),
    );
    return routesTo(point).some((route) => route.some((merge) => others.some((each) => isSamePair(each, merge))));
  };
  const found = (await candidates(context, graph, pair)).find((each) => !isRenumbered(each));
  const point = found?.point ?? (await partedAt(context, pair));
  const [theirs, ours] = routesTo(point) as [readonly Merge[], readonly Merge[]];
  return {
    base: { branchId: (found?.owner ?? pair.source).id, lsn: formatLsn(point.lsn), ...(found && { isKept: true }) },
    history: {
      ...earlierMerges(state, graph, pair, point),
      isTargetOfBase: ours.length === 0,
      counterparts: { theirs: counterpartsBy(state, theirs), ours: counterpartsBy(state, ours) },
    },
  };
}

/** Of each timeline the last state that both have, and that is kept. One that has another in it comes before that. */
async function candidates(
  { state, storage }: ControlContext,
  graph: MergeGraph,
  { source, branch }: MergedPair,
): Promise<Candidate[]> {
  const inTheirs = graph.contentsOf(headOf(source));
  const found: (Candidate & { readonly size: number })[] = [];
  for (const [timelineId, inOurs] of graph.contentsOf(headOf(branch))) {
    const common = Math.min(inOurs, inTheirs.get(timelineId) ?? 0);
    const owner =
      common === 0
        ? undefined
        : state.get<BranchRow>(`SELECT * FROM branches WHERE timeline_id = ? AND ${IS_STORED}`, timelineId);
    if (owner === undefined) continue;
    const held = `SELECT max(ancestor_lsn) AS lsn FROM branches WHERE ancestor_timeline_id = ? AND ancestor_lsn <= ? AND ${IS_STORED}`;
    const heldLsn = state.get<{ lsn: number | null }>(held, timelineId, common)!.lsn;
    const lsn = heldLsn === common || (await storage.status(timelineId)).oldestLsn > common ? heldLsn : common;
    if (lsn === null || !graph.hasOwnWrites({ timelineId, lsn })) continue;
    const point = { timelineId, lsn };
    found.push({
      point,
      owner,
      size: [...graph.contentsOf(point).values()].reduce((sum, each) => sum + each, 0),
    });
  }
  return found.toSorted((a, b) => b.size - a.size);
}

/** Of two that have nothing in common but what every project begins with. */
async function partedAt({ storage }: ControlContext, { source, branch }: MergedPair): Promise<BranchPoint> {
  const [theirs, ours] = await Promise.all(
    [source, branch].map(async ({ timeline_id: timelineId }) => ({
      timelineId,
      lsn: await storage.headLsn(timelineId),
    })),
  );
  return { timelineId: source.timeline_id, lsn: await storage.commonLsn(theirs!, ours!) };
}

function isSamePair(a: Merge, b: Merge): boolean {
  return [a.from, a.into].every(
    ({ timelineId }) => timelineId === b.from.timelineId || timelineId === b.into.timelineId,
  );
}

/** Undefined: there is no merge, or nothing is known of one. */
function counterpartsBy(state: State, route: readonly Merge[]): Counterparts | undefined {
  const all = route.map(({ sequence }) => counterpartsOf(state, sequence));
  return all.length > 0 && all.every((each) => each !== undefined) ? all.reduce(chained) : undefined;
}
