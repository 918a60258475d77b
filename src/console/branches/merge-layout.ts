/** Positions and labels the arrows of past merges in the branch tree. */
import type { Branch } from '../../api/v2/branches.ts';
import type { PastMerge } from '../../api/v2/merges.ts';
import type { TreeRow } from './tree-layout.ts';

/** Maximum number of merge arrows to draw. More would be unreadable. */
const DRAWN_MAX = 200;

export interface MergeArrow {
  readonly merge: PastMerge;
  readonly timeMs: number;
  /** The source branch's line number in the displayed tree, or undefined if that branch is deleted or hidden. */
  readonly sourceRow: number | undefined;
  readonly targetRow: number;
}

/** The visible part of the branch tree and its time axis. `end` is the row after the last visible one. */
export interface TimelineWindow {
  readonly first: number;
  readonly end: number;
  readonly fromMs: number;
}

/**
 * Returns the arrows to draw for the newest merges that are at least partly in the visible part of the branch tree.
 * `merges` must be sorted newest first.
 */
export function layOutMerges(
  merges: readonly PastMerge[],
  rows: readonly TreeRow[],
  { first, end, fromMs }: TimelineWindow,
): MergeArrow[] {
  if (merges.length === 0) return [];
  const rowOf = new Map(rows.map(({ branch }, row) => [branch.id, row]));
  const arrows = merges.flatMap((merge): MergeArrow[] => {
    const timeMs = Date.parse(merge.merged_at);
    const [sourceRow, targetRow] = [rowOf.get(merge.source_branch_id ?? ''), rowOf.get(merge.branch_id)];
    if (targetRow === undefined || timeMs < fromMs) return [];
    const ends = [sourceRow ?? targetRow, targetRow];
    return Math.max(...ends) < first || Math.min(...ends) >= end ? [] : [{ merge, timeMs, sourceRow, targetRow }];
  });
  return arrows.slice(0, DRAWN_MAX);
}

export function describeMerge(merge: PastMerge, branches: ReadonlyMap<string, Branch>): string {
  const [source, target] = [merge.source_branch_id, merge.branch_id].map(
    (id) => branches.get(id ?? '')?.name ?? 'a deleted branch',
  );
  if (merge.kind === 'fast_forward') return `Fast-forward of ${target} to ${source}`;
  return `${merge.kind === 'cherry_pick' ? 'Cherry-pick from' : 'Merge of'} ${source} into ${target}`;
}
