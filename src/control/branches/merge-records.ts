/**
 * Records of merges in the metadata database: the base for the next merge of the same two branches, the data for an
 * undo, and conflict resolutions.
 */
import { expressionBuilder, type NotNull } from 'kysely';
import type { BranchPoint } from '../../api/control.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import type { CommitPoint, Counterparts, RememberedTable, Resolution } from '../../api/row-comparison.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { Condition } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchRow, MergeRow, StartedMergeRow, Metadata } from '../metadata/metadata.ts';
import type { Tables } from '../metadata/tables.ts';

/** The two branches of a past or planned merge. `source` provides the changes, and `branch` is the target. */
export interface MergedPair {
  readonly source: BranchRow;
  readonly branch: BranchRow;
}

/**
 * The value of `merges.after_lsn` for a merge that changed its target database, but whose commit record was not found
 * in the WAL.
 */
export const UNKNOWN_LSN = 0;

/**
 * Condition on `merges`: the merge gave some rows new IDs. Evaluates to NULL if the merge's record stores no row data
 * (the column `remembered` is NULL).
 */
export const HAS_RENUMBERED: Condition = expressionBuilder<Tables, 'merges'>()(
  'remembered',
  'like',
  lit('%"renumbered":%'),
);

/**
 * Returns true if the merge record describes a fast-forward. Such a record has no database name, and its `after_lsn` is
 * the LSN at which the target's new timeline was ready.
 *
 * A fast-forward also runs an ordinary merge, from the target's previous timeline into the new one. That merge has
 * separate records with the same `merged_at`.
 */
export function isFastForward(row: Pick<MergeRow, 'db_name' | 'after_lsn'>): boolean {
  return row.db_name === null && row.after_lsn !== null;
}

/**
 * For each pair of source and target branches, this many of the latest merges retain their mapping between the two
 * branches' schema objects.
 */
const COUNTERPARTS_RETAINED = 20;

/**
 * Returns which schema objects of a past merge's source branch corresponded to which objects of its target branch.
 * Returns undefined if the merge's record has no such mapping.
 */
export function counterpartsOf(metadata: Metadata, sequence: number): Counterparts | undefined {
  const { counterparts } =
    metadata.get(db.selectFrom('merges').select('counterparts').where('sequence', '=', sequence)) ?? {};
  return typeof counterparts === 'string' ? (JSON.parse(counterparts) as Counterparts) : undefined;
}

export function rememberedOf(metadata: Metadata, sequence: number): RememberedTable[] {
  const row = metadata.get(db.selectFrom('merges').select('remembered').where('sequence', '=', sequence));
  return JSON.parse(row?.remembered ?? '[]') as RememberedTable[];
}

export interface UndoableMerge extends MergeRow {
  readonly db_name: string;
  readonly before_lsn: number;
  readonly after_lsn: number;
}

/**
 * Returns the rows, one per database, of the last merge or cherry-pick that can be undone. If `database` is given,
 * considers only merges in that database.
 */
export function undoableMerges(
  metadata: Metadata,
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
  return metadata.all(
    undoable
      .selectAll()
      .where('merged_at', '=', lastMergedAt)
      .orderBy('sequence')
      .$narrowType<{ db_name: NotNull; before_lsn: NotNull; after_lsn: NotNull }>(),
  );
}

export interface FastForward {
  readonly sequence: number;
  /**
   * The target branch's timeline and LSN just before the fast-forward. Undefined if that earlier timeline has since
   * been removed.
   */
  readonly previous: BranchPoint | undefined;
  /** The target's state after the fast-forward. */
  readonly end: BranchPoint;
}

/**
 * Finds a fast-forward that can be undone: the one that gave the target branch its current timeline. Returns undefined
 * if there is none, or if a later merge from the same source must be undone first.
 */
export function undoableFastForward(metadata: Metadata, pair: MergedPair): FastForward | undefined {
  const { timeline_id: timelineId } = pair.branch;
  const merges = db.selectFrom('merges').select(['sequence', 'from_timeline_id', 'from_lsn', 'after_lsn', 'merged_at']);
  const row = metadata.get(
    merges
      .where(isBetween(pair.source.timeline_id, timelineId))
      .where('db_name', 'is', null)
      .where('after_lsn', 'is not', null),
  );
  if (row === undefined || undoableMerges(metadata, pair, undefined).length > 0) return undefined;
  const previous = metadata.get(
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

export function recordFastForward(metadata: Metadata, record: FastForwardRecord): void {
  const { source, previous, end, counterparts } = record;
  const common = { into_timeline_id: end.timelineId, merged_at: record.mergedAt };
  const from = { from_timeline_id: previous.timelineId, from_lsn: previous.lsn, into_lsn: source.lsn };
  const databases = counterparts.map(([database]) => database);
  recordMerge(metadata, { ...common, ...from, databases, counterparts, isPartial: false }, new Map());
  metadata.insert('merges', {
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

/**
 * Records in the metadata that a fast-forward was undone. Only the time of the undo is stored, because the undo writes
 * nothing to the timeline that the fast-forward created. That timeline still has the source's changes, but now belongs
 * to a backup branch.
 */
export function markUndone(metadata: Metadata, sequence: number, atMs: number): void {
  metadata.run(db.updateTable('merges').set({ undone_at: atMs }).where('sequence', '=', sequence));
}

/** The data to record for a committed merge. */
export interface MergeRecord {
  readonly from_timeline_id: string;
  readonly into_timeline_id: string;
  readonly from_lsn: Lsn;
  /** The head LSN of the target branch when the merge began, if it was recorded. */
  readonly into_lsn?: Lsn;
  readonly merged_at: number;
  readonly databases: readonly string[];
  /**
   * For each database name, the mapping from each schema object in the source branch to the same object in the target
   * branch.
   */
  readonly counterparts?: readonly (readonly [string, Counterparts | null])[];
  /** For each entry of `databases`, the rows that the merge cherry-picked, and the rows to which it gave new IDs. */
  readonly remembered?: readonly (readonly RememberedTable[])[];
  /**
   * The ID of the transaction that changes each database, in the order of `databases`. Null for an unchanged database.
   */
  readonly xids?: readonly (string | null)[];
  /** Where to start searching the WAL for the commit records of the transactions in `xids`. */
  readonly commitsLsn?: Lsn;
  /** True if the merge is a cherry-pick, which merges only some tables or rows. */
  readonly isPartial: boolean;
  /**
   * Set only if this record is an undo. It identifies the merge that was undone, by the end LSNs of that merge's commit
   * records. It is empty for a revert.
   */
  readonly undoneLsns?: readonly Lsn[];
  /** The merge request whose approval ran this merge. */
  readonly requestId?: string | undefined;
  /** The name of the user or API key that runs or approves the merge. */
  readonly mergedBy?: string | null | undefined;
  /** What a revert or an undo takes back. For a merge, what the reverts in its source have taken back. */
  readonly reverted?: readonly RevertedCommits[];
}

/** What a revert has undone: the commits with `beforeLsn < LSN <= afterLsn`. */
export interface RevertedCommits {
  readonly beforeLsn: Lsn;
  readonly afterLsn: Lsn;
  /** The tables with selected rows. Absent if the revert had no selection. */
  readonly tableOids?: readonly number[] | undefined;
  /** True if a conflict was resolved by keeping a later change. */
  readonly keepsSome?: boolean;
}

/** Stores the merge's record just before the merge commits, so that a crash after the commit cannot lose the record. */
export function noteStarted(metadata: Metadata, xid: string, record: MergeRecord): void {
  metadata.insert('started_merges', {
    into_timeline_id: record.into_timeline_id,
    ...{ xid, record: JSON.stringify(record) },
  });
}

/**
 * Returns the merges into this branch that began to commit, but whose outcome was never recorded, for example because
 * of a crash.
 */
export function startedMerges(metadata: Metadata, { timeline_id: into }: BranchRow): StartedMergeRow[] {
  return metadata.all(db.selectFrom('started_merges').selectAll().where('into_timeline_id', '=', into));
}

export function forgetStarted(metadata: Metadata, { timeline_id: into }: BranchRow, xid: string): void {
  metadata.run(db.deleteFrom('started_merges').where('into_timeline_id', '=', into).where('xid', '=', xid));
}

/**
 * Records a committed merge or undo in the metadata. `commits` maps the merge's transaction IDs to the WAL positions of
 * their commit records. It omits any transaction whose commit record was not found.
 */
export function recordMerge(metadata: Metadata, record: MergeRecord, commits: ReadonlyMap<string, CommitPoint>): void {
  const { from_timeline_id: from, into_timeline_id: into, from_lsn, merged_at, isPartial, undoneLsns } = record;
  if (!isPartial) {
    metadata.run(db.deleteFrom('settled_conflicts').where(isBetween(from, into)));
  }
  for (const lsn of undoneLsns ?? []) {
    const ends = Array.from(commits.values(), ({ afterLsn }) => afterLsn);
    const undoneLsn = ends.length > 0 ? Math.min(...ends) : (record.into_lsn ?? lsn) + 1;
    metadata.run(
      db
        .updateTable('merges')
        .set({ undone_at: merged_at, undone_lsn: undoneLsn })
        .where('into_timeline_id', '=', into)
        .where('after_lsn', '=', lsn),
    );
  }
  for (const { afterLsn: lsn } of commits.values()) {
    metadata.insert('merge_commits', {
      timeline_id: into,
      lsn,
      kind: kindOf(record),
      merged_by: record.mergedBy ?? null,
      reverted: record.reverted?.length ? JSON.stringify(record.reverted) : null,
    });
  }
  if (undoneLsns !== undefined) return;
  for (const [at, database] of record.databases.entries()) {
    const xid = record.xids?.[at] ?? undefined;
    const commit = commits.get(xid ?? '');
    const counterparts = new Map(record.counterparts).get(database);
    metadata.insert('merges', {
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
    if (!isPartial) forgetCherryPicks(metadata, record, database);
    forgetOldCounterparts(metadata, record, database);
  }
}

function kindOf({ undoneLsns, isPartial }: MergeRecord): Tables['merge_commits']['kind'] {
  if (undoneLsns !== undefined) return undoneLsns.length === 0 ? 'revert' : 'undo';
  return isPartial ? 'cherry_pick' : 'merge';
}

function forgetOldCounterparts(metadata: Metadata, record: MergeRecord, database: string): void {
  const isKnown = expressionBuilder<Tables, 'merges'>()('counterparts', 'is not', null).and(
    isOfSamePair(record, database),
  );
  const newest = db
    .selectFrom('merges')
    .select('sequence')
    .where(isKnown)
    .orderBy('sequence', 'desc')
    .limit(lit(COUNTERPARTS_RETAINED));
  metadata.run(db.updateTable('merges').set({ counterparts: null }).where(isKnown).where('sequence', 'not in', newest));
}

/**
 * Deletes the row values that were stored for old cherry-picks. They are no longer needed once the same branches have
 * been merged in full. This waits until the full merge is older than the maximum retention period, because until then a
 * restore or an undo could revert it.
 */
function forgetCherryPicks(metadata: Metadata, record: MergeRecord, database: string): void {
  const ofPair = isOfSamePair(record, database);
  const lastWhole = db
    .selectFrom('merges')
    .select((eb) => eb.fn.max('sequence').as('sequence'))
    .where(ofPair)
    .where('is_partial', '=', lit(0))
    .where('undone_at', 'is', null)
    .where('merged_at', '<', record.merged_at - RETENTION_MS.max);
  metadata.run(
    db
      .updateTable('merges')
      .set({ remembered: null })
      .where(ofPair)
      .where('is_partial', '=', lit(1))
      .where((eb) => eb.not(HAS_RENUMBERED))
      .where('sequence', '<', lastWhole),
  );
}

/** SQL condition on `merges` or `settled_conflicts`: the row has the given source and target timelines. */
function isBetween(fromTimelineId: string, intoTimelineId: string): Condition {
  const eb = expressionBuilder<Tables, 'merges' | 'settled_conflicts'>();
  return eb('from_timeline_id', '=', fromTimelineId).and('into_timeline_id', '=', intoTimelineId);
}

/** Condition on `merges`: the row has the same source, target and database as `record`. */
function isOfSamePair(record: MergeRecord, database: string): Condition {
  const eb = expressionBuilder<Tables, 'merges'>();
  return eb.and([isBetween(record.from_timeline_id, record.into_timeline_id), eb('db_name', '=', database)]);
}

/**
 * Selects the timelines that have contributed changes to existing branches. These are the branches' own timelines, and
 * every timeline that was merged into one of them, directly or indirectly. `projectId` limits this to one project.
 */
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
 * Deletes the merge records of a removed branch, unless merge-graph.ts still needs them to trace changes between other
 * branches. They are needed if the branch passed changes on from one timeline to another, or was merged into several
 * timelines. In that case the records stay, and one more is added to represent the branch point.
 */
export function forgetMerges(metadata: Metadata, branch: BranchRow): void {
  const { timeline_id: timelineId, ancestor_timeline_id: ancestorId } = branch;
  const eb = expressionBuilder<Tables, 'merges' | 'settled_conflicts'>();
  const its = eb('from_timeline_id', '=', timelineId).or('into_timeline_id', '=', timelineId);
  metadata.run(db.deleteFrom('started_merges').where('into_timeline_id', '=', timelineId));
  metadata.run(db.deleteFrom('settled_conflicts').where(its));
  const merges = metadata.all(
    db.selectFrom('merges').select(['from_timeline_id', 'into_timeline_id']).where(its).where('undone_at', 'is', null),
  );
  const others = new Set([ancestorId, ...merges.flatMap((each) => [each.from_timeline_id, each.into_timeline_id])]);
  others.delete(timelineId);
  if (others.size === 1 || !merges.some((each) => each.from_timeline_id === timelineId)) {
    metadata.run(db.deleteFrom('merges').where(its));
    return;
  }
  metadata.run(db.updateTable('merges').set({ remembered: null }).where(its).where(eb.not(HAS_RENUMBERED)));
  metadata.insert('merges', {
    ...{ from_timeline_id: ancestorId, from_lsn: branch.ancestor_lsn, into_timeline_id: timelineId },
    ...{ merged_at: branch.created_at, db_name: null, before_lsn: 0 as Lsn, after_lsn: null, undone_at: null },
    ...{ is_partial: 1, undone_lsn: null, remembered: null, counterparts: null },
  });
}

/**
 * Deletes the records of merges whose target branch was removed, unless changes from that branch have reached a branch
 * that still exists. Also deletes the records of the removed branch's commits.
 */
export function forgetUnreachedMerges(metadata: Metadata): void {
  metadata.run(db.deleteFrom('merges').where('into_timeline_id', 'not in', reachedTimelines()));
  metadata.run(
    db.deleteFrom('merge_commits').where('timeline_id', 'not in', db.selectFrom('branches').select('timeline_id')),
  );
}

/**
 * Returns the conflict resolutions that `resolver` has stored, by conflict ID. Each resolver has separate resolutions,
 * so that one person cannot change what another's merge applies. The name of a resolver has no spaces.
 */
export function resolvedConflicts(
  metadata: Metadata,
  { source, branch }: MergedPair,
  resolver: string,
): ReadonlyMap<string, Resolution> {
  const rows = metadata.all(
    db
      .selectFrom('settled_conflicts')
      .select(['conflict_id', 'settlement'])
      .where(isBetween(source.timeline_id, branch.timeline_id)),
  );
  return new Map(
    rows.flatMap(({ conflict_id: stored, settlement }) => {
      const id = stored.slice(stored.indexOf(' ') + 1);
      return stored === storedId(resolver, id) ? [[id, JSON.parse(settlement) as Resolution] as const] : [];
    }),
  );
}

function storedId(resolver: string, conflictId: string): string {
  return resolver === '' ? conflictId : `${resolver} ${conflictId}`;
}

/** Stores conflict resolutions. A null value marks the conflict as unresolved again. */
export function resolveConflicts(
  metadata: Metadata,
  { source, branch }: MergedPair,
  resolver: string,
  resolutions: Readonly<Record<string, Resolution | null>>,
): void {
  metadata.transaction(() => {
    for (const [conflictId, resolution] of Object.entries(resolutions)) {
      // Skip a conflict ID that contains a space, as no real one does. A stored ID is the resolver's name, a space and
      // the conflict ID. With an empty resolver name, this ID could therefore pass for another resolver's.
      if (conflictId.includes(' ')) continue;
      const [from, into, id] = [source.timeline_id, branch.timeline_id, storedId(resolver, conflictId)];
      metadata.run(db.deleteFrom('settled_conflicts').where(isBetween(from, into)).where('conflict_id', '=', id));
      if (resolution === null) continue;
      metadata.insert('settled_conflicts', {
        ...{ from_timeline_id: from, into_timeline_id: into, conflict_id: id },
        settlement: JSON.stringify(resolution),
      });
    }
  });
}
