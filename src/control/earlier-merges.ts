/** What two branches have in common beyond the base of their next merge, and under which numbers. */
import type { BranchPoint } from '../api/control.ts';
import type { EarlierTable, MergeSide, RememberedTable } from '../api/row-comparison.ts';
import { headOf, isIn, type Merge, type MergeGraph } from './merge-graph.ts';
import { type MergedPair, rememberedOf } from './merge-records.ts';
import type { MergeRow, State } from './state.ts';

export interface EarlierMerges {
  readonly isBaseUnsure: boolean;
  readonly hasPartlyCome: boolean;
  readonly earlier: readonly EarlierTable[];
}

export interface MergeOfPair extends Merge {
  /** Into which it came. */
  readonly side: MergeSide;
}

/** From the past of one into that of the other: also from before a restore, or before one began. */
export function mergesOfPair(graph: MergeGraph, { source, branch }: MergedPair): MergeOfPair[] {
  const [theirs, ours] = [graph.pastOf(headOf(source)), graph.pastOf(headOf(branch))];
  return graph.merges.flatMap((merge) => {
    const isInOurs = isIn(ours, merge.into);
    if (isInOurs === isIn(theirs, merge.into) || !isIn(isInOurs ? theirs : ours, merge.from)) return [];
    return [{ ...merge, side: isInOurs ? 'ours' : 'theirs' } as const];
  });
}

export function earlierMerges(state: State, graph: MergeGraph, pair: MergedPair, base: BranchPoint): EarlierMerges {
  const all = mergesOfPair(graph, pair);
  const inBase = graph.contentsOf(base);
  const known = all.filter(({ isPick, isRemembered, hasUndone }) => isPick && isRemembered && !hasUndone);
  const picks = known.filter(({ from, into }) => !isIn(inBase, from) && !isIn(inBase, into));
  const picked = picks.flatMap((each) => tablesOf(state, each).filter((table) => table.picked !== undefined));
  const isBaseUnsure = haveMoreInCommon(graph, pair, base, new Set(known.map(({ sequence }) => sequence)));
  return {
    ...{ isBaseUnsure, hasPartlyCome: isBaseUnsure || picks.length > 0 },
    earlier: [...picked, ...renumberedBy(state, all)],
  };
}

/** For taking a merge back: the rows that it gave the source's numbers get their own again. */
export function renumberedAgain(state: State, graph: MergeGraph, pair: MergedPair, undone: MergeRow): EarlierTable[] {
  if (undone.is_partial === 1) return [];
  const before = mergesOfPair(graph, pair).filter(({ sequence }) => sequence < undone.sequence);
  return renumberedBy(state, before).filter(({ side }) => side === 'theirs');
}

/** After a whole merge in the other direction, both have the same numbers. */
function renumberedBy(state: State, merges: readonly MergeOfPair[]): EarlierTable[] {
  const isOver = ({ sequence, side }: MergeOfPair): boolean =>
    merges.some((later) => later.sequence > sequence && !later.isPick && later.side !== side);
  return merges
    .filter((each) => each.hasRenumbered && !isOver(each))
    .flatMap((each) => tablesOf(state, each).filter(({ renumbered }) => renumbered !== undefined));
}

function tablesOf(state: State, { sequence, side }: MergeOfPair): EarlierTable[] {
  return rememberedOf(state, sequence).map((table: RememberedTable) => ({ ...table, side }));
}

/**
 * Whether both have some timeline further than the base has it: by merges that crossed, by a pick of a third branch, or by a merge that is no base, as its state is no
 * longer kept or it took along what was undone later. `known`: merges that do not count.
 */
function haveMoreInCommon(
  graph: MergeGraph,
  { source, branch }: MergedPair,
  base: BranchPoint,
  known: ReadonlySet<number>,
): boolean {
  const [inBase, inTheirs, inOurs] = [base, headOf(source), headOf(branch)].map((point) =>
    graph.contentsOf(point, ({ sequence }) => !known.has(sequence)),
  );
  return [...inOurs!].some(([timelineId, lsn]) => {
    const common = { timelineId, lsn: Math.min(lsn, inTheirs!.get(timelineId) ?? 0) };
    return graph.hasOwnWrites(common) && !isIn(inBase!, common);
  });
}
