/**
 * The graph of how changes have flowed in one database: the branch point of each timeline, and the merges between
 * timelines.
 */
import type { BranchPoint } from '../../api/control.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { HAS_RENUMBERED, type MergedPair, UNKNOWN_LSN, reachedTimelines } from '../branches/merge-records.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchRow, MergeRow, Metadata } from '../metadata/metadata.ts';
import { type ReplacedTimeline, replacedTimelines } from './replaced-timelines.ts';

export interface Merge {
  readonly sequence: number;
  /** The point in the source branch's history whose changes were merged. */
  readonly from: BranchPoint;
  /** The first point in the target branch's history that contains the merged changes. */
  readonly into: BranchPoint;
  /** The point in the target at which the merge was undone. Undefined if it was not undone. */
  readonly undone: BranchPoint | undefined;
  readonly isCherryPick: boolean;
  readonly hasRenumbered: boolean;
  /** True if the metadata records which rows the merge cherry-picked or renumbered (`remembered` is not null). */
  readonly isRemembered: boolean;
}

/** What a branch state contains: for each timeline, the LSN up to which the state includes that timeline's writes. */
export type Contents = ReadonlyMap<string, number>;

/**
 * Selects the merge records of a database, oldest first. Records without a database name, such as those of
 * fast-forwards, are included. `has_renumbered` is null if the record stores no row data (`remembered`).
 */
function mergesOf(projectId: string, database: string) {
  return db
    .selectFrom('merges')
    .select(['sequence', 'from_timeline_id', 'from_lsn', 'into_timeline_id'])
    .select(['before_lsn', 'after_lsn', 'is_partial', 'undone_lsn'])
    .select((eb) =>
      eb
        .case()
        .when(HAS_RENUMBERED)
        .then(lit(1))
        .when('remembered', 'is not', null)
        .then(lit(0))
        .end()
        .as('has_renumbered'),
    )
    .where('into_timeline_id', 'in', reachedTimelines(projectId))
    .where((eb) => eb('db_name', 'is', null).or('db_name', '=', database))
    .orderBy('sequence');
}

export function headOf({ timeline_id: timelineId }: BranchRow): BranchPoint {
  return { timelineId, lsn: Infinity as Lsn };
}

export function isIn(contents: Contents, { timelineId, lsn }: BranchPoint): boolean {
  return lsn <= (contents.get(timelineId) ?? 0);
}

/**
 * Returns true if a branch state includes the merge, and does not include an undo of it. `contents` describes the
 * state: for each timeline, the LSN up to which the state has that timeline's writes.
 */
export function hasMerge(contents: Contents, { into, undone }: Merge): boolean {
  return isIn(contents, into) && (undone === undefined || !isIn(contents, undone));
}

export class MergeGraph {
  /** The merges of the database, oldest first, except `discarded`. */
  readonly merges: readonly Merge[];
  /** The merges that a restore has taken back. */
  readonly discarded: readonly Merge[];
  /** The former timelines of the source's ancestors, unless the source has their replacement. */
  readonly outdated: readonly ReplacedTimeline[];
  /** The timelines whose replacement counts as a change, with the last LSN that either branch has of each. */
  readonly #replaced: readonly (ReplacedTimeline & BranchPoint)[];
  readonly #origins = new Map<string, BranchPoint>();
  /** The merges by target timeline, newest first. */
  #into: ReadonlyMap<string, readonly Merge[]>;
  /**
   * The merges that cannot provide a merge base, because they carry changes that were undone. The result of such a
   * merge includes an earlier merge, but not the undo of that earlier merge. Using it as a base would make the undone
   * changes count as already merged.
   *
   * Not every undone merge matters here. It must have read from the history of the current source or target branch, and
   * one of these two branches must contain its undo.
   */
  readonly #withUndone = new Set<Merge>();

  constructor(metadata: Metadata, { source, branch }: MergedPair, database: string) {
    const origins = db
      .selectFrom('branches')
      .select(['timeline_id', 'ancestor_timeline_id', 'ancestor_lsn'])
      .where('project_id', '=', branch.project_id);
    for (const row of metadata.all(origins)) {
      this.#origins.set(row.timeline_id, { timelineId: row.ancestor_timeline_id, lsn: row.ancestor_lsn });
    }
    const merges: Merge[] = [];
    for (const row of metadata.all(mergesOf(branch.project_id, database))) {
      const { sequence, into_timeline_id: timelineId, undone_lsn: undoneLsn } = row;
      const from = { timelineId: row.from_timeline_id, lsn: row.from_lsn };
      // A row with a `before_lsn` of 0 is not a merge. It records the branch point of a removed branch (see
      // `forgetMerges()`).
      if (row.before_lsn === 0) this.#origins.set(timelineId, from);
      else {
        merges.push({
          ...{ sequence, from, into: { timelineId, lsn: endOf(row) }, isCherryPick: row.is_partial === 1 },
          undone: undoneLsn === null ? undefined : { timelineId, lsn: undoneLsn },
          ...{ hasRenumbered: row.has_renumbered === 1, isRemembered: row.has_renumbered !== null },
        });
      }
    }
    const heads = [source, branch].map(headOf);
    this.#into = byTarget(merges);
    const reached = heads.map((head) => this.contentsOf(head));
    const former = replacedTimelines(metadata, { source, branch }, (side, id) => this.pastOf(headOf(side)).has(id));
    this.outdated = former.filter((each) => each.isInherited[0] && !hasReplacement(reached[0]!, each));
    this.#replaced = former
      .filter((each) => isChange(each, reached))
      .map((each) => ({ ...each, lsn: Math.max(...reached.map((contents) => contents.get(each.timelineId) ?? 0)) }));
    const kept = new Map(this.#replaced.map((each) => [each.timelineId, this.#keptLsn(each, merges)]));
    const isDiscarded = (point?: BranchPoint) => point && point.lsn > (kept.get(point.timelineId) ?? Infinity);
    this.discarded = merges.filter(({ into }) => isDiscarded(into));
    this.merges = merges
      .filter(({ into }) => !isDiscarded(into))
      .map((each) => (isDiscarded(each.undone) ? { ...each, undone: undefined } : each));
    this.#into = byTarget(this.merges);
    const pasts = heads.map((head) => this.pastOf(head));
    for (const { from, into, undone, sequence } of this.merges) {
      if (undone === undefined || !pasts.some((each) => isIn(each, from))) continue;
      const [hasIt, hasUndo] = [this.#spreadOf(into), this.#spreadOf(undone)];
      if (!heads.some(hasUndo)) continue;
      for (const later of this.merges) {
        if (later.sequence > sequence && hasIt(later.into) && !hasUndo(later.into)) this.#withUndone.add(later);
      }
    }
  }

  /** Returns how much of a replaced timeline its branch still has, or has merged back. */
  #keptLsn({ timelineId, successors }: ReplacedTimeline, merges: readonly Merge[]): Lsn {
    const past = this.pastOf({ timelineId: successors.at(-1)!, lsn: Infinity });
    const back = merges.filter(
      (each) => each.from.timelineId === timelineId && !each.isCherryPick && hasMerge(past, each),
    );
    const direct = back.filter(({ into }) => successors.includes(into.timelineId));
    return Math.max(past.get(timelineId) ?? 0, ...direct.map(({ from }) => from.lsn));
  }

  /**
   * Adds the writes that a restore within `contents` has discarded. The restore counts as a change that reverts them,
   * so a state that has them can be a merge base.
   */
  withDiscarded(contents: Contents): Contents {
    const replaced = this.#replaced.filter((each) => each.lsn > 0 && hasReplacement(contents, each));
    return new Map([
      ...contents,
      ...replaced.map(({ timelineId, lsn }) => [timelineId, Math.max(lsn, contents.get(timelineId) ?? 0)] as const),
    ]);
  }

  /**
   * Traces where the changes at the point `first` have spread. Returns a predicate that is true for each branch state
   * that they have reached. They spread to child branches, and through every kind of merge, including cherry-picks and
   * merges that were undone.
   */
  #spreadOf(first: BranchPoint): (state: BranchPoint) => boolean {
    const since = new Map([[first.timelineId, first.lsn]]);
    const has = ({ timelineId, lsn }: BranchPoint): boolean => {
      if (lsn >= (since.get(timelineId) ?? NaN)) return true;
      const origin = this.#origins.get(timelineId);
      return (
        origin !== undefined && origin.timelineId !== timelineId && has({ ...origin, lsn: Math.min(lsn, origin.lsn) })
      );
    };
    for (const { from, into } of this.merges) if (has(from) && !has(into)) since.set(into.timelineId, into.lsn);
    return has;
  }

  hasUndone(merge: Merge): boolean {
    return this.#withUndone.has(merge);
  }

  /**
   * Returns true if the merge brought everything in its source state into the target. That is false for a cherry-pick,
   * and for a merge that carried changes that were later undone.
   */
  readonly isWhole = (merge: Merge): boolean => !merge.isCherryPick && !this.hasUndone(merge);

  /**
   * Returns true if the point is after its timeline's branch point, and so can include writes that the ancestor lacks.
   */
  hasOwnWrites({ timelineId, lsn }: BranchPoint): boolean {
    const origin = this.#origins.get(timelineId);
    return origin === undefined || origin.timelineId === timelineId || lsn > origin.lsn;
  }

  /** Returns the LSN at which a timeline leaves its ancestor, or 0 if that is not known. */
  startOf(timelineId: string): Lsn {
    return this.#origins.get(timelineId)?.lsn ?? 0;
  }

  /**
   * Returns the history that the state `start` contains. The result maps each timeline to the LSN up to which `start`
   * includes that timeline's writes. Writes are inherited from ancestors, and come through the merges that the filter
   * `counts` accepts. A merge is skipped if `start` also contains its undo.
   */
  contentsOf(start: BranchPoint, counts: (merge: Merge) => boolean = this.isWhole): Contents {
    return this.#reach(start, this.#unlessUndone(start, counts));
  }

  #unlessUndone(start: BranchPoint, counts: (merge: Merge) => boolean): (merge: Merge) => boolean {
    let all: Contents | undefined;
    return (merge) =>
      counts(merge) &&
      (merge.undone === undefined || !isIn((all ??= this.#reach(start, (each) => !each.isCherryPick)), merge.undone));
  }

  #reach(start: BranchPoint, counts: (merge: Merge) => boolean): Contents {
    return new Map(Array.from(this.#walk(start, counts), ([{ timelineId, lsn }]) => [timelineId, lsn]));
  }

  /**
   * Returns which writes the point `start` inherits from its own timeline and its ancestors, ignoring merges. The
   * result maps each timeline to the LSN up to which its writes are included.
   */
  pastOf(start: BranchPoint): Contents {
    return this.#reach(start, () => false);
  }

  /**
   * Finds how the branch state `start` got the changes of the state `point`. Returns the shortest chain of merges that
   * carried them, oldest first, using no cherry-picks. The chain is empty if `point` is in the history of `start`.
   * Returns undefined if `start` does not contain `point`.
   */
  routeTo(point: BranchPoint, start: BranchPoint): readonly Merge[] | undefined {
    for (const [{ timelineId, lsn }, route] of this.#walk(start, this.#unlessUndone(start, this.isWhole))) {
      if (timelineId === point.timelineId && lsn >= point.lsn) return route;
    }
    return undefined;
  }

  /**
   * Yields every point whose changes have reached `start`, with the chain of merges that carried them. The search is
   * breadth-first, and follows branch points and the merges that `counts` accepts. A timeline is yielded again if the
   * search later reaches a higher LSN of it.
   */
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

function hasReplacement(contents: Contents, { successors }: ReplacedTimeline): boolean {
  return successors.some((id) => contents.has(id));
}

/**
 * Returns true if a restore counts as a change between two branches, whose contents are `reached`. If only one of them
 * descends from the restored branch, the other can bring the restore to it, but never loses what it has merged itself.
 */
function isChange(replaced: ReplacedTimeline, reached: readonly Contents[]): boolean {
  const { timelineId, isInherited } = replaced;
  if (!isInherited.includes(false)) return reached.some((contents) => hasReplacement(contents, replaced));
  const [heir, other] = (isInherited[0] ? reached : reached.toReversed()) as [Contents, Contents];
  const hasMore = (heir.get(timelineId) ?? 0) > (other.get(timelineId) ?? 0);
  return hasMore && hasReplacement(other, replaced) && !hasReplacement(heir, replaced);
}

function byTarget(merges: readonly Merge[]): Map<string, Merge[]> {
  return Map.groupBy(merges.toReversed(), ({ into }) => into.timelineId);
}

/**
 * Returns the first LSN at which the target branch includes the merge. Normally that is `after_lsn`. If the merge
 * changed nothing or its commit record was not found, it is `before_lsn` + 1. If neither column was recorded, the
 * result is `Infinity`, so only the branch's head includes the merge.
 */
function endOf({ before_lsn: before, after_lsn: after }: Pick<MergeRow, 'before_lsn' | 'after_lsn'>): Lsn {
  return after !== null && after !== UNKNOWN_LSN ? after : (before ?? Infinity) + 1;
}
