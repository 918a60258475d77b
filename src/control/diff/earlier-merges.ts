/**
 * Finds the effects of earlier merges that the merge base does not reflect: rows that were cherry-picked, and rows that
 * were given new IDs.
 */
import type { BranchPoint } from '../../api/control.ts';
import type { EarlierTable, RowMerge } from '../../api/row-comparison.ts';
import { type Contents, hasMerge, headOf, isIn, type Merge, type MergeGraph } from './merge-graph.ts';
import { type MergedPair, rememberedOf } from '../branches/merge-records.ts';
import type { MergeRow, Metadata } from '../metadata/metadata.ts';

export interface EarlierMerge extends Pick<EarlierTable, 'side' | 'isOfOthers' | 'isOfLater'> {
  readonly merge: Merge;
}

export function earlierMerges(
  metadata: Metadata,
  graph: MergeGraph,
  pair: MergedPair,
  base: BranchPoint,
): Required<Pick<RowMerge, 'isBaseUnsure' | 'hasPartlyCome' | 'hasDiscardedMerge' | 'earlier'>> {
  const inBase = graph.contentsOf(base);
  const known = cherryPicksOf(graph, pair).filter(({ merge }) => merge.isRemembered && !graph.hasUndone(merge));
  const picks = known.filter(({ merge: { from, into } }) => !isIn(inBase, from) && !isIn(inBase, into));
  const isBaseUnsure = haveMoreInCommon(graph, pair, base, new Set(known.map(({ merge }) => merge.sequence)));
  return {
    ...{ isBaseUnsure, hasPartlyCome: isBaseUnsure || picks.length > 0 },
    hasDiscardedMerge: hasDiscardedMerge(graph, pair, inBase),
    earlier: [
      ...tablesOf(metadata, picks, 'picked'),
      ...tablesOf(metadata, renumberingsOf(graph, pair, base), 'renumbered'),
    ],
  };
}

/**
 * Returns the row ID mappings that are needed to undo the merge `undone`. They are needed in this case:
 *
 * - An earlier merge in the opposite direction copied rows from the target to the source, and gave them new IDs.
 * - The merge `undone` then brought the new IDs back into the target.
 *
 * The undo must give those rows their original IDs again.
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
 * Returns the cherry-picks between the source and the target of a merge, in either direction, except those that were
 * undone. A cherry-pick also counts if it involved an ancestor timeline of either branch, from before a restore or
 * before the branch point.
 */
function cherryPicksOf(graph: MergeGraph, { source, branch }: MergedPair): EarlierMerge[] {
  const [theirs, ours] = [graph.pastOf(headOf(source)), graph.pastOf(headOf(branch))];
  return graph.merges.flatMap((merge) => {
    const isInOurs = hasMerge(ours, merge);
    if (!merge.isCherryPick || isInOurs === hasMerge(theirs, merge) || !isIn(isInOurs ? theirs : ours, merge.from))
      return [];
    return [{ merge, side: isInOurs ? 'ours' : 'theirs' } as const];
  });
}

/**
 * Finds the earlier merges because of which the source and the target have different IDs for the same rows. Such a
 * merge gave rows new IDs, and only one of the two branches contains it. That branch has the new IDs, and the other
 * branch has the old ones.
 *
 * An earlier merge might have read its rows from a state outside the history of the branch with the old IDs. It then
 * counts only if both that state and that history include `base`. Merges with a sequence number of `until` or higher
 * are ignored.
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
    all: graph.contentsOf(headOf(each), ({ isCherryPick, sequence }) => !isCherryPick && sequence < until),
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

/**
 * Returns true if the merge base has changes of the source or the target that came through a merge which a restore has
 * discarded. They look like a part of what the restore has reverted, although they are that branch's own.
 */
function hasDiscardedMerge(graph: MergeGraph, { source, branch }: MergedPair, inBase: Contents): boolean {
  const heads = [source, branch].map(headOf);
  return graph.discarded.some(
    (merge) =>
      hasMerge(inBase, merge) &&
      !isIn(inBase, merge.from) &&
      heads.some((head) => isIn(graph.pastOf(head), merge.from)) &&
      !heads.every((head) => isIn(graph.contentsOf(head), merge.from)),
  );
}

function tablesOf(metadata: Metadata, merges: readonly EarlierMerge[], part: 'picked' | 'renumbered'): EarlierTable[] {
  return merges.flatMap(({ merge, ...how }) =>
    rememberedOf(metadata, merge.sequence).flatMap((table) =>
      table[part] === undefined ? [] : [{ ...table, ...how }],
    ),
  );
}

/**
 * Returns true if the source and the target share changes that the merge base lacks. Changes that came through the
 * merges in `known` are ignored. Possible causes are:
 *
 * - criss-cross merges
 * - a cherry-pick from a third branch
 * - an earlier merge that cannot serve as the merge base, because its state is no longer retained or includes changes
 *   that were undone later
 */
function haveMoreInCommon(
  graph: MergeGraph,
  { source, branch }: MergedPair,
  base: BranchPoint,
  known: ReadonlySet<number>,
): boolean {
  const [inBase, inTheirs, inOurs] = [base, headOf(source), headOf(branch)].map((point) =>
    graph.withDiscarded(graph.contentsOf(point, ({ sequence }) => !known.has(sequence))),
  );
  return [...inOurs!].some(([timelineId, lsn]) => {
    const common = { timelineId, lsn: Math.min(lsn, inTheirs!.get(timelineId) ?? 0) };
    return graph.hasOwnWrites(common) && !isIn(inBase!, common);
  });
}
