/**
 * Finds the effects of earlier merges that the merge base does not reflect: rows that were cherry-picked, and rows that
 * were given new IDs.
 */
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
 * Returns the ID mappings that an undo of the merge `undone` needs. Earlier merges may have given the target's rows new
 * IDs in the source, and `undone` then copied those IDs into the target. The undo must restore the original IDs.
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
 * Returns the merges that gave rows new IDs, and that only one of the two branches contains. That branch has the new
 * IDs, and the other has the old ones. If a merge's source state is not in the other branch's history, the merge counts
 * only if both that state and that history include `base`. Merges with a sequence number of `until` or higher are
 * ignored.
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
