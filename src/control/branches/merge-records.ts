/** What is remembered of merges: where the next one of the same two branches begins, how one is undone, and what was decided for conflicts. */
import { expressionBuilder, type NotNull } from 'kysely';
import type { BranchPoint } from '../../api/control.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import type { CommitPoint, Counterparts, RememberedTable, Settlement } from '../../api/row-comparison.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { Condition } from '../state/conditions.ts';
import { db, lit } from '../state/query.ts';
import type { BranchRow, MergeRow, StartedMergeRow, State } from '../state/state.ts';
import type { Tables } from '../state/tables.ts';

/** One was, or is to be, merged into the other. */
export interface MergedPair {
  readonly source: BranchRow;
  readonly branch: BranchRow;
}

/** As `after_lsn`: the merge has changed the database, and its commit was not found. */
export const UNKNOWN_LSN = 0;

/** Condition on merges; null where nothing is remembered. */
export const HAS_RENUMBERED: Condition = expressionBuilder<Tables, 'merges'>()(
  'remembered',
  'like',
  lit('%"renumbered":%'),
);

/**
 * A fast-forward has one row without a database. Its `after_lsn` is where the target's new timeline was complete. Rows
 * with the same `merged_at` record a merge of the target's previous timeline into the new one.
 */
export function isFastForward(row: Pick<MergeRow, 'db_name' | 'after_lsn'>): boolean {
  return row.db_name === null && row.after_lsn !== null;
}

/** Of so many merges of one branch into another, the last ones, it stays known which object is which. */
const COUNTERPARTS_KEPT = 20;

/** Undefined: nobody knows. */
export function counterpartsOf(state: State, sequence: number): Counterparts | undefined {
  const { counterparts } =
    state.get(db.selectFrom('merges').select('counterparts').where('sequence', '=', sequence)) ?? {};
  return typeof counterparts === 'string' ? (JSON.parse(counterparts) as Counterparts) : undefined;
}

export function rememberedOf(state: State, sequence: number): RememberedTable[] {
  const row = state.get(db.selectFrom('merges').select('remembered').where('sequence', '=', sequence));
  return JSON.parse(row?.remembered ?? '[]') as RememberedTable[];
}

export interface UndoableMerge extends MergeRow {
  readonly db_name: string;
  readonly before_lsn: number;
  readonly after_lsn: number;
}

/** Of the last merge, also of single tables and rows: its part in each database. `database`: only the last one there. */
export function undoableMerges(
  state: State,
  { source, branch }: MergedPair,
  database: string | undefined,
): UndoableMerge[] {
  const undoable = db
    .selectFrom('merges')
    .where(isBetween(source.timeline_id, branch.timeline_id))
    .where('db_name', '=', (eb) => eb.fn.coalesce(eb.val(database ?? null), 'db_name'))
    .where('undone_at', 'is', null)
    .where('after_lsn', 'is not', null);
  const lastMergedAt = undoable.select('merged_at').orderBy('sequence', 'desc').limit(lit(1));
  return state.all(
    undoable
      .selectAll()
      .where('merged_at', '=', lastMergedAt)
      .orderBy('sequence')
      .$narrowType<{ db_name: NotNull; before_lsn: NotNull; after_lsn: NotNull }>(),
  );
}

export interface FastForward {
  readonly sequence: number;
  /** The target's state before. Undefined if its timeline was removed. */
  readonly previous: BranchPoint | undefined;
  /** The target's state after. */
  readonly end: BranchPoint;
}

/** The fast-forward that gave the target its timeline, unless a later merge of the source must be undone first. */
export function undoableFastForward(state: State, pair: MergedPair): FastForward | undefined {
  const { timeline_id: timelineId } = pair.branch;
  const merges = db.selectFrom('merges').select(['sequence', 'from_timeline_id', 'from_lsn', 'after_lsn', 'merged_at']);
  const row = state.get(
    merges
      .where(isBetween(pair.source.timeline_id, timelineId))
      .where('db_name', 'is', null)
      .where('after_lsn', 'is not', null),
  );
  if (row === undefined || undoableMerges(state, pair, undefined).length > 0) return undefined;
  const previous = state.get(
    merges
      .where('into_timeline_id', '=', timelineId)
      .where('merged_at', '=', row.merged_at)
      .where('db_name', 'is not', null),
  );
  return {
    sequence: row.sequence,
    previous: previous && { timelineId: previous.from_timeline_id, lsn: previous.from_lsn },
    end: { timelineId, lsn: row.after_lsn! },
  };
}

export interface FastForwardRecord {
  readonly source: BranchPoint;
  readonly previous: BranchPoint;
  readonly end: BranchPoint;
  readonly counterparts: NonNullable<MergeRecord['counterparts']>;
  readonly mergedAt: number;
}

export function recordFastForward(state: State, record: FastForwardRecord): void {
  const { source, previous, end, counterparts } = record;
  const common = { into_timeline_id: end.timelineId, merged_at: record.mergedAt };
  const from = { from_timeline_id: previous.timelineId, from_lsn: previous.lsn, into_lsn: source.lsn };
  const databases = counterparts.map(([database]) => database);
  recordMerge(state, { ...common, ...from, databases, counterparts, isPartial: false }, new Map());
  state.insert('merges', {
    ...common,
    from_timeline_id: source.timelineId,
    from_lsn: source.lsn,
    db_name: null,
    before_lsn: source.lsn,
    after_lsn: end.lsn,
    is_partial: 0,
    undone_at: null,
    undone_lsn: null,
    remembered: null,
    counterparts: null,
  });
}

/** For a fast-forward. Its timeline belongs to a backup branch from then on, and still has the source's changes. */
export function markUndone(state: State, sequence: number, atMs: number): void {
  state.run(db.updateTable('merges').set({ undone_at: atMs }).where('sequence', '=', sequence));
}

/** What is to be remembered of a merge that is committed. */
export interface MergeRecord {
  readonly from_timeline_id: string;
  readonly into_timeline_id: string;
  readonly from_lsn: Lsn;
  /** The target's head when it began. Absent: an earlier release began it. */
  readonly into_lsn?: Lsn;
  readonly merged_at: number;
  readonly databases: readonly string[];
  /** By database. */
  readonly counterparts?: readonly (readonly [string, Counterparts | null])[];
  /** Of each of `databases`. */
  readonly remembered?: readonly (readonly RememberedTable[])[];
  /** Of each of `databases`, the transaction that changes it, if one does. */
  readonly xids?: readonly (string | null)[];
  /** Their commits come after it. */
  readonly commitsLsn?: Lsn;
  /** Only some tables or rows came. */
  readonly isPartial: boolean;
  /** Of the merge that it took back: the ends of its commits. */
  readonly undoneLsns?: readonly Lsn[];
}

/** Just before the commit, so that no death of the platform after it loses it. */
export function noteStarted(state: State, xid: string, record: MergeRecord): void {
  state.insert('started_merges', {
    into_timeline_id: record.into_timeline_id,
    ...{ xid, record: JSON.stringify(record) },
  });
}

/** Those of which nobody has written down how they ended. */
export function startedMerges(state: State, { timeline_id: into }: BranchRow): StartedMergeRow[] {
  return state.all(db.selectFrom('started_merges').selectAll().where('into_timeline_id', '=', into));
}

export function forgetStarted(state: State, { timeline_id: into }: BranchRow, xid: string): void {
  state.run(db.deleteFrom('started_merges').where('into_timeline_id', '=', into).where('xid', '=', xid));
}

/** `commits`: by transaction, where they are known. */
export function recordMerge(state: State, record: MergeRecord, commits: ReadonlyMap<string, CommitPoint>): void {
  const { from_timeline_id: from, into_timeline_id: into, from_lsn, merged_at, isPartial, undoneLsns } = record;
  if (!isPartial) {
    state.run(db.deleteFrom('settled_conflicts').where(isBetween(from, into)));
  }
  for (const lsn of undoneLsns ?? []) {
    const ends = Array.from(commits.values(), ({ afterLsn }) => afterLsn);
    const undoneLsn = ends.length > 0 ? Math.min(...ends) : (record.into_lsn ?? lsn) + 1;
    state.run(
      db
        .updateTable('merges')
        .set({ undone_at: merged_at, undone_lsn: undoneLsn })
        .where('into_timeline_id', '=', into)
        .where('after_lsn', '=', lsn),
    );
  }
  if (undoneLsns !== undefined) return;
  for (const [at, database] of record.databases.entries()) {
    const xid = record.xids?.[at] ?? undefined;
    const commit = commits.get(xid ?? '');
    const counterparts = new Map(record.counterparts).get(database);
    state.insert('merges', {
      ...{ from_timeline_id: from, from_lsn, into_timeline_id: into, merged_at, db_name: database, undone_at: null },
      ...{
        before_lsn: commit?.beforeLsn ?? record.into_lsn ?? null,
        after_lsn: commit?.afterLsn ?? (xid === undefined ? null : UNKNOWN_LSN),
        is_partial: isPartial ? 1 : 0,
        undone_lsn: null,
      },
      remembered: record.remembered === undefined ? null : JSON.stringify(record.remembered[at]),
      counterparts: counterparts ? JSON.stringify(counterparts) : null,
    });
    if (!isPartial) forgetPicks(state, record, database);
    forgetOldCounterparts(state, record, database);
  }
}

function forgetOldCounterparts(state: State, record: MergeRecord, database: string): void {
  const isKnown = expressionBuilder<Tables, 'merges'>()('counterparts', 'is not', null).and(
    isOfSamePair(record, database),
  );
  const newest = db
    .selectFrom('merges')
    .select('sequence')
    .where(isKnown)
    .orderBy('sequence', 'desc')
    .limit(lit(COUNTERPARTS_KEPT));
  state.run(db.updateTable('merges').set({ counterparts: null }).where(isKnown).where('sequence', 'not in', newest));
}

/** Those before a whole merge that no history has any more, so that nothing can take it back. */
function forgetPicks(state: State, record: MergeRecord, database: string): void {
  const ofPair = isOfSamePair(record, database);
  const lastWhole = db
    .selectFrom('merges')
    .select((eb) => eb.fn.max('sequence').as('sequence'))
    .where(ofPair)
    .where('is_partial', '=', lit(0))
    .where('undone_at', 'is', null)
    .where('merged_at', '<', record.merged_at - RETENTION_MS.max);
  state.run(
    db
      .updateTable('merges')
      .set({ remembered: null })
      .where(ofPair)
      .where('is_partial', '=', lit(1))
      .where((eb) => eb.not(HAS_RENUMBERED))
      .where('sequence', '<', lastWhole),
  );
}

/** On merges or settled conflicts. */
function isBetween(fromTimelineId: string, intoTimelineId: string): Condition {
  const eb = expressionBuilder<Tables, 'merges' | 'settled_conflicts'>();
  return eb('from_timeline_id', '=', fromTimelineId).and('into_timeline_id', '=', intoTimelineId);
}

/** On merges: source, target and database are the same. */
function isOfSamePair(record: MergeRecord, database: string): Condition {
  const eb = expressionBuilder<Tables, 'merges'>();
  return eb.and([isBetween(record.from_timeline_id, record.into_timeline_id), eb('db_name', '=', database)]);
}

/** Selects the timelines of a project's branches, or of all branches, and every timeline from which merges lead to them. */
export function reachedTimelines(projectId?: string) {
  return db
    .withRecursive('reached(timeline_id)', (query) =>
      query
        .selectFrom('branches')
        .select('timeline_id')
        .$if(projectId !== undefined, (branches) => branches.where('project_id', '=', projectId!))
        .union(
          query
            .selectFrom('merges')
            .innerJoin('reached', 'into_timeline_id', 'reached.timeline_id')
            .select('from_timeline_id as timeline_id'),
        ),
    )
    .selectFrom('reached')
    .select('timeline_id');
}

/**
 * Of a branch that is removed. Where changes have gone by way of it from one timeline to another, or from it to several, that stays known (merge-graph.ts): its
 * merges do, and where it began becomes one.
 */
export function forgetMerges(state: State, branch: BranchRow): void {
  const { timeline_id: timelineId, ancestor_timeline_id: ancestorId } = branch;
  const eb = expressionBuilder<Tables, 'merges' | 'settled_conflicts'>();
  const its = eb(eb.val(timelineId), 'in', [eb.ref('from_timeline_id'), eb.ref('into_timeline_id')]);
  state.run(db.deleteFrom('started_merges').where('into_timeline_id', '=', timelineId));
  state.run(db.deleteFrom('settled_conflicts').where(its));
  const merges = state.all(
    db.selectFrom('merges').select(['from_timeline_id', 'into_timeline_id']).where(its).where('undone_at', 'is', null),
  );
  const others = new Set([ancestorId, ...merges.flatMap((each) => [each.from_timeline_id, each.into_timeline_id])]);
  others.delete(timelineId);
  if (others.size === 1 || !merges.some((each) => each.from_timeline_id === timelineId)) {
    state.run(db.deleteFrom('merges').where(its));
    return;
  }
  state.run(db.updateTable('merges').set({ remembered: null }).where(its).where(eb.not(HAS_RENUMBERED)));
  state.insert('merges', {
    ...{ from_timeline_id: ancestorId, from_lsn: branch.ancestor_lsn, into_timeline_id: timelineId },
    ...{ merged_at: branch.created_at, db_name: null, before_lsn: 0 as Lsn, after_lsn: null, undone_at: null },
    ...{ is_partial: 1, undone_lsn: null, remembered: null, counterparts: null },
  });
}

/** Those among removed branches that have brought nothing to one that is there. */
export function forgetUnreachedMerges(state: State): void {
  state.run(db.deleteFrom('merges').where('into_timeline_id', 'not in', reachedTimelines()));
}

/** By the id of the conflict. */
export function settledConflicts(state: State, { source, branch }: MergedPair): ReadonlyMap<string, Settlement> {
  const rows = state.all(
    db
      .selectFrom('settled_conflicts')
      .select(['conflict_id', 'settlement'])
      .where(isBetween(source.timeline_id, branch.timeline_id)),
  );
  return new Map(rows.map((row) => [row.conflict_id, JSON.parse(row.settlement) as Settlement]));
}

/** Null: the conflict is open again. */
export function settleConflicts(
  state: State,
  { source, branch }: MergedPair,
  settlements: Readonly<Record<string, Settlement | null>>,
): void {
  state.transaction(() => {
    for (const [id, settlement] of Object.entries(settlements)) {
      const [from, into] = [source.timeline_id, branch.timeline_id];
      state.run(db.deleteFrom('settled_conflicts').where(isBetween(from, into)).where('conflict_id', '=', id));
      if (settlement === null) continue;
      state.insert('settled_conflicts', {
        ...{ from_timeline_id: from, into_timeline_id: into, conflict_id: id },
        settlement: JSON.stringify(settlement),
      });
    }
  });
}
