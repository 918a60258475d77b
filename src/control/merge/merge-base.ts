/**
 * The base of a merge: the newest state that both branches have all of, by way of their ancestors or of merges, with any branch. Where they parted is always kept, and so
 * is what their last merge took (kept-bases.ts).
 */
import type { BranchPoint } from '../../api/control.ts';
import type { Counterparts, RowMerge } from '../../api/row-comparison.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import { IS_STORED } from '../state/conditions.ts';
import { db } from '../state/query.ts';
import { earlierMerges, renumberingsOf } from './earlier-merges.ts';
import { type Contents, headOf, isIn, type Merge, MergeGraph } from './merge-graph.ts';
import { counterpartsOf, type MergedPair } from '../branches/merge-records.ts';
import type { PointOfBranch } from '../history/past-branches.ts';
import type { BranchRow, State } from '../state/state.ts';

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
  const found = await newestKept(context, graph, pair, (each) => !isRenumbered(each));
  const point = found?.point ?? (await partedAt(context, pair));
  const [theirs, ours] = routesTo(point) as [readonly Merge[], readonly Merge[]];
  return {
    base: {
      branchId: (found?.owner ?? pair.source).id,
      lsn: formatLsn(point.lsn),
      ...(found && { timelineId: point.timelineId }),
    },
    history: {
      ...earlierMerges(state, graph, pair, point),
      isTargetOfBase: ours.length === 0,
      counterparts: { theirs: counterpartsBy(state, theirs), ours: counterpartsBy(state, ours) },
    },
  };
}

/** Of the states that both have, and that are kept. Where none has all the others in it: the one that has most. */
async function newestKept(
  context: ControlContext,
  graph: MergeGraph,
  { source, branch }: MergedPair,
  isFit: (candidate: Candidate) => boolean,
): Promise<Candidate | undefined> {
  const inTheirs = graph.contentsOf(headOf(source));
  let best: (Candidate & { readonly contents: Contents }) | undefined;
  const sizeOf = (contents: Contents = new Map()): number =>
    [...contents.values()].reduce((sum, each) => sum + each, 0);
  for (const [timelineId, inOurs] of graph.contentsOf(headOf(branch))) {
    const common = { timelineId, lsn: Math.min(inOurs, inTheirs.get(timelineId) ?? 0) };
    if (isIn(best?.contents ?? new Map(), common)) continue;
    const kept = await lastKept(context, common);
    if (kept === undefined || !graph.hasOwnWrites(kept.point) || !isFit(kept)) continue;
    const contents = graph.contentsOf(kept.point);
    if (sizeOf(contents) > sizeOf(best?.contents)) best = { ...kept, contents };
  }
  return best;
}

/** That point or, when history has passed it, the last before it at which a branch begins. */
export async function lastKept(
  { state, storage }: ControlContext,
  { timelineId, lsn }: BranchPoint,
): Promise<Candidate | undefined> {
  const owner = state.get(db.selectFrom('branches').selectAll().where('timeline_id', '=', timelineId).where(IS_STORED));
  if (owner === undefined) return undefined;
  const held = db
    .selectFrom('branches')
    .select((eb) => eb.fn.max<number | null>('ancestor_lsn').as('lsn'))
    .where('ancestor_timeline_id', '=', timelineId)
    .where('ancestor_lsn', '<=', lsn)
    .where(IS_STORED);
  const heldLsn = state.get(held)!.lsn;
  const keptLsn = heldLsn === lsn || (await storage.status(timelineId)).oldestLsn > lsn ? heldLsn : lsn;
  return keptLsn === null ? undefined : { owner, point: { timelineId, lsn: keptLsn } };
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
function counterpartsBy(state: State, route: readonly Merge[]): Counterparts[] | undefined {
  const all = route.map(({ sequence }) => counterpartsOf(state, sequence));
  return all.length > 0 && all.every((each) => each !== undefined) ? all : undefined;
}
