/** What two branches have in common beyond the base of their next merge, and under which numbers. */
import type { BranchPoint } from '../api/control.ts';
import type { EarlierTable, RememberedTable } from '../api/row-comparison.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { type MergedPair, mergesOfPair, withReached } from './merge-records.ts';
import type { BranchRow, MergeRow, State } from './state.ts';

export interface EarlierMerges {
  readonly isBaseUnsure: boolean;
  readonly earlier: readonly EarlierTable[];
}

type Edge = Pick<MergeRow, 'sequence' | 'from_timeline_id' | 'from_lsn' | 'into_timeline_id'> & {
  readonly into_lsn: number;
};
type Origin = Pick<BranchRow, 'timeline_id' | 'ancestor_timeline_id' | 'ancestor_lsn'>;

/** `baseSequence`: of the merge that is the base; 0: none is. */
export function earlierMerges(
  state: State,
  pair: MergedPair,
  database: string,
  base: BranchPoint,
  baseSequence: number,
): EarlierMerges {
  const all = mergesOfPair(state, pair, database);
  const done = all.filter(({ undone_at: undoneAt }) => undoneAt === null);
  const hasUndone = ({ sequence, merged_at: mergedAt }: MergeRow): boolean =>
    all.some((other) => other.sequence < sequence && other.undone_at !== null && other.undone_at >= mergedAt);
  const picks = done.filter((each) => each.is_partial === 1 && each.remembered !== null && !hasUndone(each));
  const picked = picks
    .filter(({ sequence }) => sequence > baseSequence)
    .flatMap((each) => tablesOf(each, pair).filter((table) => table.picked !== undefined));
  return {
    isBaseUnsure: haveMoreInCommon(state, pair, database, base, new Set(picks.map(({ sequence }) => sequence))),
    earlier: [...picked, ...renumberedBy(done, pair)],
  };
}

/** For taking a merge back: the rows that it gave the source's numbers get their own again. */
export function renumberedAgain(
  state: State,
  pair: MergedPair,
  undone: MergeRow & { readonly db_name: string },
): EarlierTable[] {
  if (undone.is_partial === 1) return [];
  const before = mergesOfPair(state, pair, undone.db_name).filter(
    ({ sequence, undone_at: undoneAt }) => undoneAt === null && sequence < undone.sequence,
  );
  return renumberedBy(before, pair).filter(({ side }) => side === 'theirs');
}

/** After a whole merge in the other direction, both have the same numbers. */
function renumberedBy(merges: readonly MergeRow[], pair: MergedPair): EarlierTable[] {
  const isOver = ({ sequence, from_timeline_id: from }: MergeRow): boolean =>
    merges.some((later) => later.sequence > sequence && later.is_partial === 0 && later.into_timeline_id === from);
  return merges.flatMap((each) => {
    const tables = tablesOf(each, pair).filter(({ renumbered }) => renumbered !== undefined);
    return tables.length === 0 || isOver(each) ? [] : tables;
  });
}

function tablesOf({ remembered, into_timeline_id: into }: MergeRow, { branch }: MergedPair): EarlierTable[] {
  const side = into === branch.timeline_id ? 'ours' : 'theirs';
  return (JSON.parse(remembered ?? '[]') as RememberedTable[]).map((table) => ({ ...table, side }));
}

/**
 * Whether both have some timeline further than the base has it: by way of a third branch, by a merge whose base is no longer kept or that took along what was undone
 * later, or from before a restore. `known`: merges that do not count.
 */
function haveMoreInCommon(
  state: State,
  { source, branch }: MergedPair,
  database: string,
  base: BranchPoint,
  known: ReadonlySet<number>,
): boolean {
  const merges = state.all<Edge>(
    `${withReached('SELECT timeline_id FROM branches WHERE project_id = ?1')}
      SELECT sequence, from_timeline_id, from_lsn, into_timeline_id, COALESCE(NULLIF(after_lsn, 0), before_lsn) AS into_lsn FROM merges
      WHERE into_timeline_id IN (SELECT timeline_id FROM reached) AND COALESCE(db_name, ?2) = ?2 AND undone_at IS NULL
        AND before_lsn IS NOT NULL ORDER BY sequence DESC`,
    ...[branch.project_id, database],
  );
  const into = Map.groupBy(
    merges.filter(({ sequence }) => !known.has(sequence)),
    (each) => each.into_timeline_id,
  );
  if (into.size === 0) return false;
  const sql = 'SELECT timeline_id, ancestor_timeline_id, ancestor_lsn FROM branches WHERE project_id = ?';
  const origins = new Map(state.all<Origin>(sql, branch.project_id).map((each) => [each.timeline_id, each]));
  const [inBase, inTheirs, inOurs] = [
    base,
    ...[source, branch].map(({ timeline_id: timelineId }) => ({ timelineId, lsn: Infinity as Lsn })),
  ].map((point) => contentsOf(point, into, origins));
  return [...inOurs!].some(
    ([timeline, lsn]) => Math.min(lsn, inTheirs!.get(timeline) ?? 0) > (inBase!.get(timeline) ?? 0),
  );
}

/** Up to where a state has what was written on each timeline. */
function contentsOf(
  start: BranchPoint,
  into: ReadonlyMap<string, readonly Edge[]>,
  origins: ReadonlyMap<string, Origin>,
): ReadonlyMap<string, number> {
  const contents = new Map<string, number>();
  const points = [start];
  for (const { timelineId, lsn } of points) {
    if (lsn <= (contents.get(timelineId) ?? 0)) continue;
    const origin = origins.get(timelineId);
    if (origin === undefined || lsn > origin.ancestor_lsn) contents.set(timelineId, lsn);
    for (const each of into.get(timelineId) ?? []) {
      if (each.into_lsn <= lsn) points.push({ timelineId: each.from_timeline_id, lsn: each.from_lsn });
    }
    if (origin !== undefined)
      points.push({ timelineId: origin.ancestor_timeline_id, lsn: Math.min(lsn, origin.ancestor_lsn) });
  }
  return contents;
}
