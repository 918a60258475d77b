/** What has come from where in one database of a project: where each timeline began, and the merges between them. */
import type { BranchPoint } from '../api/control.ts';
import type { Lsn } from '../postgres/lsn.ts';
import { UNKNOWN_LSN, withReached } from './merge-records.ts';
import type { BranchRow, MergeRow, State } from './state.ts';

export interface Merge {
  readonly sequence: number;
  /** The state of the source that it took. */
  readonly from: BranchPoint;
  /** From which on the target has it. */
  readonly into: BranchPoint;
  readonly isPick: boolean;
  /** What it brought is in part taken back in its source, by the undo of an earlier one. */
  readonly hasUndone: boolean;
  readonly hasRenumbered: boolean;
  /** `MergeRow.remembered` is there. */
  readonly isRemembered: boolean;
}

/** Up to where a state has what was written on each timeline. */
export type Contents = ReadonlyMap<string, number>;

interface Row extends Omit<MergeRow, 'counterparts' | 'remembered' | 'db_name'> {
  /** Null: nothing is remembered. */
  readonly has_renumbered: number | null;
}

const ROWS = `${withReached('SELECT timeline_id FROM branches WHERE project_id = ?1')}
  SELECT sequence, from_timeline_id, from_lsn, into_timeline_id, before_lsn, after_lsn, is_partial, merged_at, undone_at,
    CASE WHEN remembered LIKE '%"renumbered":%' THEN 1 WHEN remembered IS NOT NULL THEN 0 END AS has_renumbered
  FROM merges WHERE into_timeline_id IN (SELECT timeline_id FROM reached) AND COALESCE(db_name, ?2) = ?2 ORDER BY sequence`;

export function headOf({ timeline_id: timelineId }: BranchRow): BranchPoint {
  return { timelineId, lsn: Infinity as Lsn };
}

export function isIn(contents: Contents, { timelineId, lsn }: BranchPoint): boolean {
  return lsn <= (contents.get(timelineId) ?? 0);
}

/** Whoever has its result has all of its source. */
export function isWhole({ isPick, hasUndone }: Merge): boolean {
  return !isPick && !hasUndone;
}

export class MergeGraph {
  /** But for those that were undone; the oldest first. */
  readonly merges: readonly Merge[];
  readonly #origins = new Map<string, BranchPoint>();
  /** By their target; the newest first. */
  readonly #into: ReadonlyMap<string, readonly Merge[]>;

  constructor(state: State, projectId: string, database: string) {
    const sql = 'SELECT timeline_id, ancestor_timeline_id, ancestor_lsn FROM branches WHERE project_id = ?';
    for (const row of state.all<BranchRow>(sql, projectId)) {
      this.#origins.set(row.timeline_id, { timelineId: row.ancestor_timeline_id, lsn: row.ancestor_lsn });
    }
    const rows = state.all<Row>(ROWS, projectId, database);
    const undone = rows.filter((row) => row.undone_at !== null);
    const merges: Merge[] = [];
    for (const row of rows.filter((each) => each.undone_at === null)) {
      const from = { timelineId: row.from_timeline_id, lsn: row.from_lsn };
      // Where a removed branch began (forgetMerges()).
      if (row.before_lsn === 0) this.#origins.set(row.into_timeline_id, from);
      else {
        merges.push({
          ...{ sequence: row.sequence, from, into: { timelineId: row.into_timeline_id, lsn: endOf(row) } },
          ...{ isPick: row.is_partial === 1, hasUndone: undone.some((each) => isTakenAlong(each, row)) },
          ...{ hasRenumbered: row.has_renumbered === 1, isRemembered: row.has_renumbered !== null },
        });
      }
    }
    this.merges = merges;
    this.#into = Map.groupBy(merges.toReversed(), ({ into }) => into.timelineId);
  }

  /** Where nothing was written on the timeline yet, it is what it began as. */
  hasOwnWrites({ timelineId, lsn }: BranchPoint): boolean {
    const origin = this.#origins.get(timelineId);
    return origin === undefined || origin.timelineId === timelineId || lsn > origin.lsn;
  }

  /** By way of its ancestors, and of the merges that count. */
  contentsOf(start: BranchPoint, counts: (merge: Merge) => boolean = isWhole): Contents {
    return new Map(Array.from(this.#walk(start, counts), ([{ timelineId, lsn }]) => [timelineId, lsn]));
  }

  /** By way of its ancestors alone. */
  pastOf(start: BranchPoint): Contents {
    return this.contentsOf(start, () => false);
  }

  /** The merges by which `start` has the point, in their order: as few as there are. Undefined: it has not. */
  routeTo(point: BranchPoint, start: BranchPoint): readonly Merge[] | undefined {
    for (const [{ timelineId, lsn }, route] of this.#walk(start, isWhole)) {
      if (timelineId === point.timelineId && lsn >= point.lsn) return route;
    }
    return undefined;
  }

  /** A timeline comes again when more of it is reached. */
  *#walk(start: BranchPoint, counts: (merge: Merge) => boolean): Generator<readonly [BranchPoint, readonly Merge[]]> {
    const reached = new Map<string, number>();
    const queue: (readonly [BranchPoint, readonly Merge[]])[] = [[start, []]];
    for (const [first, route] of queue) {
      for (let point: BranchPoint | undefined = first; point !== undefined && !isIn(reached, point);) {
        const { timelineId, lsn }: BranchPoint = point;
        const before = reached.get(timelineId) ?? 0;
        reached.set(timelineId, lsn);
        yield [point, route];
        for (const merge of this.#into.get(timelineId) ?? []) {
          if (merge.into.lsn > before && merge.into.lsn <= lsn && counts(merge))
            queue.push([merge.from, [merge, ...route]]);
        }
        const origin = this.#origins.get(timelineId);
        point = origin && { ...origin, lsn: Math.min(lsn, origin.lsn) };
      }
    }
  }
}

/** Of one that has changed nothing, or whose commit was not found: anything after it began. The first release wrote down neither. */
function endOf({ before_lsn: before, after_lsn: after }: Row): Lsn {
  return after !== null && after !== UNKNOWN_LSN ? after : (before ?? Infinity) + 1;
}

function isTakenAlong(undone: Row, later: Row): boolean {
  const isOfPair = [undone.from_timeline_id, undone.into_timeline_id].every((each) =>
    [later.from_timeline_id, later.into_timeline_id].includes(each),
  );
  return isOfPair && undone.sequence < later.sequence && undone.undone_at! >= later.merged_at;
}
