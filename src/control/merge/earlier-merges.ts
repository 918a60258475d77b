/** Finds what two branches share beyond the base of their next merge: cherry-picked rows and renumbered rows. */
import type { BranchPoint } from '../../api/control.ts';
import type { EarlierTable } from '../../api/row-comparison.ts';
import { hasMerge, headOf, isIn, type Merge, type MergeGraph } from './merge-graph.ts';
import { type MergedPair, rememberedOf } from '../branches/merge-records.ts';
import type { MergeRow, Metadata } from '../metadata/metadata.ts';

export interface EarlierMerges {
  readonly isBaseUnsure: boolean;
  readonly hasPartlyCome: boolean;
  readonly earlier: readonly EarlierTable[];
}

export interface EarlierMerge extends Pick<EarlierTable, 'side' | 'isOfOthers' | 'isOfLater'> {
  readonly merge: Merge;
}

export function earlierMerges(
  metadata: Metadata,
  graph: MergeGraph,
  pair: MergedPair,
  base: BranchPoint,
): EarlierMerges {
  const inBase = graph.contentsOf(base);
  const known = cherryPicksOf(graph, pair).filter(({ merge }) => merge.isRemembered && !graph.hasUndone(merge));
  const picks = known.filter(({ merge: { from, into } }) => !isIn(inBase, from) && !isIn(inBase, into));
  const isBaseUnsure = haveMoreInCommon(graph, pair, base, new Set(known.map(({ merge }) => merge.sequence)));
  return {
    ...{ isBaseUnsure, hasPartlyCome: isBaseUnsure || picks.length > 0 },
    earlier: [
      ...tablesOf(metadata, picks, 'picked'),
      ...tablesOf(metadata, renumberingsOf(graph, pair, base), 'renumbered'),
    ],
  };
}

/**
 * Returns the rows that earlier merges into the source had renumbered before the merge `undone`. That merge gave the
 * target's rows the source's IDs, so its undo needs this mapping to restore the target's own IDs.
 */
export function renumberedAgain(
  metadata: Metadata,
  graph: MergeGraph,
  pair: MergedPair,
  undone: MergeRow,
): EarlierTable[] {
  if (undone.is_partial === 1) return [];
  const before = renumberingsOf(graph, pair, undefined, undone.sequence).filter(({ side }) => side === 'theirs');
  return tablesOf(metadata, before, 'renumbered');
}

/**
 * Returns the cherry-picks from one branch's history into the other's, except those that were undone. A branch's
 * history includes its ancestor timelines, from before a restore or its branch point.
 */
function cherryPicksOf(graph: MergeGraph, { source, branch }: MergedPair): EarlierMerge[] {
  const [theirs, ours] = [graph.pastOf(headOf(source)), graph.pastOf(headOf(branch))];
  return graph.merges.flatMap((merge) => {
    const isInOurs = hasMerge(ours, merge);
    if (!merge.isPick || isInOurs === hasMerge(theirs, merge) || !isIn(isInOurs ? theirs : ours, merge.from)) return [];
    return [{ merge, side: isInOurs ? 'ours' : 'theirs' } as const];
  });
}

/**
 * Returns the merges that renumbered rows, where one branch has the new IDs, directly or through full merges, and the
 * other branch has the rows under their old IDs. A merge of a later state than that other branch has counts only if
 * both include `base`. Merges from the sequence number `until` on are ignored.
 */
export function renumberingsOf(
  graph: MergeGraph,
  { source, branch }: MergedPair,
  base: BranchPoint | undefined,
  until = Infinity,
): EarlierMerge[] {
  const merges = graph.merges.filter(({ hasRenumbered, sequence }) => hasRenumbered && sequence < until);
  if (merges.length === 0) return [];
  const [theirs, ours] = [source, branch].map((each) => ({
    all: graph.contentsOf(headOf(each), ({ isPick, sequence }) => !isPick && sequence < until),
    past: graph.pastOf(headOf(each)),
  }));
  return merges.flatMap((merge): EarlierMerge[] => {
    const isInOurs = hasMerge(ours!.all, merge);
    if (isInOurs === hasMerge(theirs!.all, merge)) return [];
    const [withNew, withOld] = isInOurs ? [ours!, theirs!] : [theirs!, ours!];
    const isOfLater = !isIn(withOld.past, merge.from);
    if (isOfLater && (base === undefined || !isIn(withOld.past, base) || !isIn(graph.contentsOf(merge.from), base)))
      return [];
    return [{ merge, side: isInOurs ? 'ours' : 'theirs', isOfOthers: !isIn(withNew.past, merge.into), isOfLater }];
  });
}

function tablesOf(metadata: Metadata, merges: readonly EarlierMerge[], part: 'picked' | 'renumbered'): EarlierTable[] {
  return merges.flatMap(({ merge, ...how }) =>
    rememberedOf(metadata, merge.sequence).flatMap((table) =>
      table[part] === undefined ? [] : [{ ...table, ...how }],
    ),
  );
}

/**
 * Returns true if both branches contain more of some timeline than the merge base does. The merges in `known` are
 * ignored. Possible causes are:
 *
 * - criss-cross merges
 * - a cherry-pick from a third branch
 * - a merge that cannot be a base, because its state is no longer retained or includes changes that were undone later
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
