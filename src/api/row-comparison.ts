/**
 * The row differences between two databases with a common history: the changes that turn the first into the second.
 * Values are in Postgres' text format, and null is SQL NULL.
 */

import type { Range } from '../base/ranges.ts';
import type { SequenceState } from '../postgres/catalog/sequence-states.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { RowlessTerms } from './merge/rowless.ts';
import type { SideCommits } from './history/side-commits.ts';
import type { ChangedRows } from './pageserver.ts';
import type { BucketRange } from './shards/layout.ts';

export type Cells = readonly (string | null)[];

export interface ComparedTable {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** The non-generated columns that the table has in both compared databases. Rows have their cells in this order. */
  readonly columns: readonly string[];
  /**
   * The columns that identify a row. Empty if the table has no key. Updates cannot be recognized then, so every change
   * is reported as an inserted or a deleted row.
   */
  readonly key: readonly string[];
  /** Identity columns that no UPDATE may set (GENERATED ALWAYS). */
  readonly alwaysGenerated: readonly string[];
  /** The compared columns whose type differs between the two databases. */
  readonly retyped?: readonly string[];
  /** True if a foreign key references this table. */
  readonly isReferenced: boolean;
  /** The reason why the whole table was scanned. If absent, only pages changed since the merge base were read. */
  readonly readWhole?: string;
  /** Messages for the user about the parts of the table that the row comparison skips. */
  readonly notes: readonly string[];
}

export type RowChange =
  | { readonly kind: 'insert'; readonly after: Cells }
  | { readonly kind: 'update'; readonly before: Cells; readonly after: Cells }
  | { readonly kind: 'delete'; readonly before: Cells };

export interface SequenceChange {
  readonly schema: string;
  readonly name: string;
  readonly before: SequenceState;
  readonly after: SequenceState;
  /** Present if the sequence counts downwards. */
  readonly isFalling?: true;
}

/** The pages that were written since the two compared branches diverged. */
export interface ChangedPages {
  /**
   * The relation files that changed since the branches diverged, as `fileKey` names them. All other files are
   * identical.
   */
  readonly files: ReadonlySet<string>;
  /**
   * Returns the blocks of a table or index that were written since the compared branches diverged, in ascending order.
   */
  blocks(file: string): readonly Range[];
  /** Returns the physical positions in a table at which rows can differ between the compared branches. */
  rows(file: string): Promise<ChangedRows>;
}

/** Like `ChangedPages`, for a reader that may not need them. It can be sent to another process. */
export interface LazyPages {
  /** Resolves to undefined if the changed pages are unknown. */
  readonly files: () => Promise<readonly string[] | undefined>;
  readonly rows: ChangedPages['rows'];
}

/** `find` must return the same pages in each call. */
export function lazyPages(find: () => Promise<ChangedPages | string>): LazyPages {
  return {
    files: () => find().then((changed) => (typeof changed === 'string' ? undefined : [...changed.files])),
    rows: async (file) => ((await find()) as ChangedPages).rows(file),
  };
}

export function fileKey(databaseOid: number | string, relfilenode: number | string): string {
  return `${databaseOid}/${relfilenode}`;
}

/** Diffs and merges report large objects as rows of this table. */
export const LARGE_OBJECTS = { schema: 'pg_catalog', name: 'pg_largeobject' } as const;

/**
 * A range of buckets of a sharded database that one shard owns in the first compared state, and one shard in the
 * second. `Compute` identifies the computes of these two shards.
 */
export interface ComparedRange<Compute> extends BucketRange {
  readonly database: string;
  readonly computes: readonly [before: Compute, after: Compute];
  /** The pages that differ between the two shards, or a string that explains why they are unknown. */
  readonly changed: ChangedPages | string;
  /** For each of the two states, true if the shard owns all buckets, or if the database is not sharded. */
  readonly hasAllRows: readonly [before: boolean, after: boolean];
}

export interface RowComparison {
  /** The pages that changed since the compared branches diverged, or a string that explains why they are unknown. */
  readonly changed: ChangedPages | string;
  /**
   * True if one of the two compared states is an earlier state of the other. Objects can then be matched by OID, even
   * if they were renamed.
   */
  readonly isBase: boolean;
  readonly databases?: readonly string[] | undefined;
  /** Restricts the comparison to one table, given as `name` or `schema.name`. */
  readonly table?: string | undefined;
  /**
   * The order in which a row comparison reports tables. If true, a table with a foreign key comes before the table that
   * it references. By default, the referenced table comes first.
   */
  readonly childrenFirst?: boolean;
  /** If true, a new column is compared with the value that existing rows got when it was added. */
  readonly withNewColumns?: boolean;
  /** If true, long values are abbreviated (merge/long-values.ts). Otherwise a row above the size limit is an error. */
  readonly abbreviates?: boolean;
  /** If true, a row above the size limit is rejected only if the change writes one of its long values. */
  readonly isForPatch?: boolean;
}

/**
 * Receives the results of a row comparison in order: each table that may differ, followed by its changed rows. If a
 * method returns a promise, the comparison waits for it.
 */
export interface ComparisonReader {
  /** Aborting this signal cancels the comparison. */
  readonly signal?: AbortSignal | undefined;
  database(name: string, notes: readonly string[]): void | Promise<void>;
  table(table: ComparedTable): void | Promise<void>;
  change(change: RowChange): void | Promise<void>;
  sequence(change: SequenceChange): void | Promise<void>;
}

/** The rules for merging a cell that both sides have changed. */
export const COLUMN_RULES = ['greatest', 'least', 'sum', 'coalesce', 'json', 'ours', 'theirs'] as const;
export type ColumnRule = (typeof COLUMN_RULES)[number];
/**
 * All rules for resolving merge conflicts automatically. `COLUMN_RULES` handle a cell that both branches changed.
 * `renumber` keeps both rows if the branches took the same key from a sequence. `once` makes the identical changes of a
 * table count as one.
 */
export const MERGE_RULES = [...COLUMN_RULES, 'renumber', 'once'] as const;
export type MergeRule = (typeof MERGE_RULES)[number];

/** The kinds of merge conflicts. They use Postgres' names for logical replication conflicts where those exist. */
export type MergeConflictKind =
  | 'insert_exists'
  | 'update_update'
  | 'update_missing'
  | 'delete_update'
  | 'key_changed'
  | 'renumbered'
  | 'count'
  | 'unique'
  | 'multiple_unique'
  | 'exclusion'
  | 'check'
  | 'not_null'
  | 'foreign_key'
  | 'cast'
  | 'column_missing'
  | 'unproven'
  | 'schema';

/**
 * The resolution of a merge conflict: take the version of one branch or, for a conflict in a single column, use the
 * given value.
 */
export type Resolution = { readonly take: 'ours' | 'theirs' } | { readonly value: string | null };

export type MergeSide = 'ours' | 'theirs';

export interface MergeConflict {
  /** The merge conflict's ID, which stays the same as long as the conflict and all its values do. */
  readonly id: string;
  readonly kind: MergeConflictKind;
  /**
   * The branches (`ours`, `theirs`) whose version the user can choose to resolve the merge conflict. If empty, the
   * conflict cannot be resolved until the user changes one of the branches.
   */
  readonly sides: readonly MergeSide[];
  readonly schema: string;
  readonly table: string;
  readonly key?: Readonly<Record<string, string | null>>;
  /**
   * The column of a conflict in a single cell. If absent, the conflict is about the row as a unit, and `base`, `ours`
   * and `theirs` are entire rows as JSON.
   */
  readonly column?: string;
  readonly base?: string | null;
  readonly ours?: string | null;
  readonly theirs?: string | null;
  /** An explanation of the conflict: the error that Postgres raised, or a hint. */
  readonly message?: string;
}

/** A merge's result lists at most this many unresolved conflicts, and at most this many resolved ones. */
export const LISTED_CONFLICTS_MAX = 1000;

export interface ResolvedConflict extends Omit<MergeConflict, 'sides'> {
  readonly resolution: Resolution;
  /** True if the user supplied no resolution for this conflict, and the merge's `prefer` option resolved it. */
  readonly isPreferred: boolean;
}

export interface CherryPickedRows {
  /** The table to cherry-pick rows from, as `name` or `schema.name`. */
  readonly table: string;
  /** The keys of the rows to cherry-pick, each as the values of the key columns. Undefined means all rows. */
  readonly keys?: readonly (readonly string[])[];
  /** An SQL condition. Only rows for which it is true, in the branch or in the merge base, are cherry-picked. */
  readonly where?: string;
}

/**
 * Maps the ID of each schema object in a merge's source branch (merge/diff/align-names.ts) to the ID of the same object
 * in the target branch. The value is null if the target lacks the object.
 */
export type Counterparts = Readonly<Record<string, string | null>>;

/**
 * A stored record of the rows that a merge wrote to one table, which later merges of the same two branches need. It
 * identifies columns by their numbers in that table.
 */
export interface RememberedTable {
  readonly oid: number;
  /** The merged table's name, and its column names by column number, if they were recorded. */
  readonly names?: {
    readonly schema: string;
    readonly name: string;
    readonly columns: Readonly<Record<number, string>>;
  };
  readonly picked?: CherryPickedCells;
  readonly renumbered?: Renumbered;
}

/** The values that a cherry-pick wrote to one table, for later merges. A stored record may have only `key`. */
export interface CherryPickedCells {
  readonly key: readonly number[];
  readonly keyTypes?: readonly string[];
  /** The time zone in which the timestamps of the cherry-picked rows were recorded. */
  readonly timeZone?: string;
  readonly columns?: readonly number[];
  /**
   * The cherry-picked rows, as pairs of a row's key and its values for `columns`. For a deleted row, the list of values
   * is null.
   *
   * In that list, the number 0 marks a column that the cherry-pick did not change, and null is SQL NULL. A numeric
   * value is stored as text, and any other value as a hash (merge/rows/earlier-cherry-picks.ts).
   *
   * The whole field is null if the table has no key, or if too many rows were picked.
   */
  readonly cells?: readonly (readonly [key: Cells, cells: readonly (string | null | 0)[] | null])[] | null;
}

export interface Renumbered {
  readonly column: number;
  /**
   * Identifies the column whose IDs a merge renumbered, by its table OID and column number in the source branch. The
   * outer field `column` is that column's number in the target branch.
   */
  readonly source: { readonly oid: number; readonly column: number };
  readonly ids: readonly (readonly [inSource: string, inTarget: string])[];
}

export interface EarlierTable extends RememberedTable {
  /** The branch of the current merge (ours or theirs) that contains the rows which the recorded earlier merge wrote. */
  readonly side: MergeSide;
  /**
   * True if the earlier merge's target was neither branch of the current merge, but a third branch. The rows that it
   * wrote reached the branch `side` later. `oid` is then the table's OID in the third branch.
   */
  readonly isOfOthers?: boolean;
  /**
   * Restricts how the current merge translates row IDs that an earlier merge renumbered. One branch of the current
   * merge has the new IDs, and the other still has the old IDs.
   *
   * True if the branch with the old IDs does not descend from the earlier merge's source state. An old ID is then
   * translated only if it exists in the merge base.
   */
  readonly isOfLater?: boolean;
}

export interface RowMerge {
  readonly database: string;
  /**
   * True if the target branch has several databases, even if only one of them is merged. Each reported merge conflict
   * must then name its database.
   */
  readonly isOneOfSeveral?: boolean;
  readonly comparison: RowComparison;
  /**
   * True if the merge base is an ancestor of the target branch. Objects then have the same OIDs in both. False if the
   * target received the merge base's changes only through an earlier merge.
   */
  readonly isTargetOfBase: boolean;
  /**
   * Maps schema objects across earlier merges, for each branch of this merge (ours, theirs).
   *
   * A branch that does not descend from the merge base received the base's changes through a chain of earlier merges.
   * Its entry has one mapping per merge in that chain, oldest first. Each maps the objects of that merge's source to
   * those of its target.
   *
   * The entry is undefined if the branch descends from the merge base, or if one of the mappings was not stored.
   */
  readonly counterparts?: Readonly<Partial<Record<MergeSide, readonly Counterparts[] | undefined>>> | undefined;
  /** True if an earlier merge may already have applied some of the changes that were made since the merge base. */
  readonly hasPartlyCome?: boolean;
  /** Set for a revert. It is part of each conflict's ID, so that a resolution does not apply to other commits. */
  readonly revertName?: string;
  /** The commits that have already reverted some of these changes, in the listed tables or else in all. */
  readonly earlierReverts?: readonly { readonly id: string; readonly tableOids?: readonly number[] | undefined }[];
  /** The maximum number of new rows in tables that are renumbered. Defaults to 500,000. */
  readonly newIdsMax?: number;
  /**
   * True if the merge base may be too old. The sign of this is that both branches contain identical changes made after
   * the merge base, which no recorded merge in `earlier` explains.
   */
  readonly isBaseUnsure?: boolean;
  /** True if the merge base has one side's own changes, which the other side got by a merge and lost by a restore. */
  readonly hasDiscardedMerge?: boolean;
  /** True if the source's changes include writes that a restore of one of its ancestors has discarded. */
  readonly bringsDiscarded?: boolean;
  /**
   * True if this merge undoes an earlier merge, or reverts commits. The source is then the target's state before them,
   * and the merge base is the target's state after them.
   */
  readonly isUndo?: boolean;
  /**
   * For a preview without conflicts, receives a psql script that makes the same change on another server, in pieces
   * (merge/repair/repair-script.ts).
   */
  readonly writeScript?: ((text: string) => Promise<void>) | undefined;
  /**
   * True if the source is a schema-only branch, whose rows are test data. Only the schema and the tables of migration
   * tools are merged then.
   */
  readonly isSchemaOnly?: boolean;
  /** Set with `isSchemaOnly`, to find the data steps that the merge would drop. */
  readonly withoutRows?: RowlessTerms | undefined;
  /** `histories` are the tables that record migrations, as `schema.name`. */
  readonly readCommits?: ((side: MergeSide, histories: readonly string[]) => Promise<SideCommits>) | undefined;
  /** The stored records of earlier merges, one for each table to which a merge wrote rows, oldest first. */
  readonly earlier?: readonly EarlierTable[];
  /**
   * How far the target's sequences are ahead of the source's, if the two branches use disjoint sequences. The unit is a
   * step of 100,000 or 1,000,000 values (postgres/sequence-steps.ts). If undefined, the merge sets each sequence to the
   * further of its two positions in the source and the target.
   */
  readonly sequenceSteps?: number | undefined;
  readonly prefer?: 'ours' | 'theirs' | undefined;
  /** The user's resolutions of merge conflicts, by conflict ID. */
  readonly settled: ReadonlyMap<string, Resolution>;
  /**
   * Merge rules, keyed by `table.column` or `schema.table.column`. The rule `once` applies to a whole table, so its key
   * names only the table.
   */
  readonly rules: ReadonlyMap<string, MergeRule>;
  /**
   * The keys of the merge rules in `rules` that are optional. If an optional rule matches no table or column, the merge
   * only reports that. Any other rule without a match makes the merge fail.
   */
  readonly optionalRules?: readonly string[];
  /** The rows to cherry-pick. Undefined means a full merge of all rows and the schema. */
  readonly pick?: readonly CherryPickedRows[] | undefined;
  /** The maximum number of written rows that the merge's result lists for each table. */
  readonly listedRows?: number | undefined;
  /**
   * True for the merge of a merge request, whose result must identify the reviewed change exactly. The result then
   * includes `MergedTable.digest`, `MergeOutcome.overwritten` and `MergeOutcome.sequences`.
   */
  readonly isReviewed?: boolean | undefined;
  /**
   * DDL statements that have already been run and verified on a copy of the merge's target. If the merge generates the
   * same statements, it does not verify their result again.
   */
  readonly verifiedStatements?: readonly string[];
}

/**
 * The lowest allowed value of `maxWaitMs`, which limits how long a client waits for a merge's locks. A merge cannot
 * guarantee a shorter wait.
 */
export const MERGE_WAIT_MS_MIN = 50;

/** The schema change that a merge has made on the home shard, and that each other shard must repeat. */
export type ShardChange = LabelsAndRoles | ShardSchemaChange;

/** New enum labels and roles, which a merge commits before its other changes (`SchemaStep.alone`). */
export interface LabelsAndRoles {
  readonly kind: 'labels and roles';
  /** The renames that `statements` assume. `reverse` reverts them before the commit. */
  readonly renames: readonly string[];
  readonly statements: readonly string[];
  readonly reverse: readonly string[];
}

export interface ShardSchemaChange extends Pick<RowMerge, 'database' | 'isOneOfSeveral' | 'settled' | 'prefer'> {
  readonly kind: 'schema';
  readonly timeZone: string;
  /** The statements that ran before the rows of migration tools were merged, and those that ran afterwards. */
  readonly before: readonly string[];
  readonly after: readonly string[];
  readonly hasNewLabels: boolean;
  /** The new stored schema, as the JSON argument of `strata_shards.publish`. */
  readonly publication: string;
  /** The rows of the reference tables that the merge wrote, as a batch in JSON (sharding/database/row-changes.sql). */
  readonly referenceRows: string;
  /** The home shard's checksums of the reference tables that the merge may have changed. */
  readonly checksums: Readonly<Record<string, string>>;
}

export interface ShardResult extends Required<Pick<MergeOutcome, 'conflicts' | 'settledIds'>> {
  /** The time on the shard's clock after it has prepared its transaction, in microseconds. */
  readonly clockUs: number;
}

/** The shards of a merge's target other than the home shard, on which the merge itself runs. */
export interface OtherShards {
  /** The sharded database. */
  readonly database: string;
  readonly homeBuckets: BucketRange;
  /**
   * Makes the change on each shard, and prepares it for the two-phase commit `name`. It is rolled back on all of them
   * if there is no `name`, or if a shard finds a conflict. The result has the latest of their clocks.
   */
  readonly prepare: (change: ShardChange, name: string | undefined) => Promise<ShardResult>;
  /** Commits the prepared transactions. `clockUs` is the time on the home shard's clock after its own commit. */
  readonly commit: (name: string, clockUs: number) => Promise<void>;
}

export interface MergeEnd {
  /** Rolls the merge back, unless `willCommit` has been called. */
  readonly signal?: AbortSignal | undefined;
  /** Present if the target is a sharded branch. Only its schema is merged then. */
  readonly shards?: OtherShards | undefined;
  /** If true, the merge is rolled back instead of committed. */
  readonly isPreview: boolean;
  /** The longest time that a client may wait for the merge's locks (merge/lock-yielding.ts). */
  readonly maxWaitMs?: number | undefined;
  /**
   * Called just before the merge commits. Each database is merged in its own transaction. `xid` is the transaction that
   * decides the outcome: the other transactions commit only if it commits. `startLsn` is the current end of the WAL.
   */
  readonly willCommit: (xid: string, outcomes: readonly MergeOutcome[], startLsn: Lsn) => void | Promise<void>;
}

/**
 * One row of the merge's target branch, with its values before and after the merge. For an update, only the key columns
 * and the changed columns are included.
 */
export interface MergedRow {
  readonly change: RowChange['kind'];
  readonly before?: Readonly<Record<string, string | null>>;
  readonly after?: Readonly<Record<string, string | null>>;
}

export interface MergedTable {
  readonly schema: string;
  readonly name: string;
  inserted: number;
  updated: number;
  deleted: number;
  /** The number of cells that both sides changed and that a column rule merged. Absent if there are none. */
  ruledCells?: number;
  /** The rows that the merge wrote. Present if `RowMerge.listedRows` requested them. */
  listed?: { readonly key: readonly string[]; readonly rows: readonly MergedRow[] };
  /** A hash of the source's row changes that the merge applied, including which columns each change wrote. */
  digest?: string;
}

export type MergeWarningKind = 'drop' | 'delete' | 'rewrite' | 'lock' | 'unverified' | 'access';

/** A step of a merge that destroys data or blocks clients. */
export interface MergeWarning {
  readonly kind: MergeWarningKind;
  /** The table that the warning is about. Absent if the merge step concerns no relation. */
  readonly table?: { readonly schema: string; readonly name: string };
  readonly message: string;
}

/** The LSNs just before and just after a transaction's commit record. */
export interface CommitPoint {
  readonly beforeLsn: Lsn;
  readonly afterLsn: Lsn;
}

export interface MergeOutcome {
  /** True if the merge skipped this database because the target branch does not have it yet. */
  readonly isLeftOut?: true;
  /** The ID of the merge's transaction. Undefined if nothing was changed. */
  readonly xid?: string | undefined;
  /** The position of the merge transaction's commit, if it was found in the WAL. */
  readonly commit?: CommitPoint | undefined;
  /**
   * Maps each schema object of the source branch to the same object in the target branch. Present for a completed merge
   * that is not a cherry-pick.
   */
  readonly counterparts?: Counterparts | undefined;
  /** The schema changes that the merge makes in the target branch, as SQL statements. */
  readonly statements: readonly string[];
  readonly tables: readonly MergedTable[];
  /**
   * The number of rows that did not have the intended values when the merge read them back after writing them. Absent
   * if there are none.
   */
  readonly remaining?: number;
  readonly remembered?: readonly RememberedTable[];
  /** The IDs of the conflicts that occurred in this merge and for which the user had supplied a resolution. */
  readonly settledIds?: readonly string[];
  /**
   * The merge conflicts that were resolved, by a user's resolution or by the `prefer` option. At most
   * LISTED_CONFLICTS_MAX are listed.
   */
  readonly resolved?: readonly ResolvedConflict[];
  /** A hash of the conflicts whose resolutions replace a value or an object of the target. */
  readonly overwritten?: string;
  /** The sequences whose values the source changed, with those values. */
  readonly sequences?: readonly (SequenceState & Pick<SequenceChange, 'schema' | 'name'>)[];
  /** The unresolved conflicts. If there are any, nothing was changed. */
  readonly conflicts: readonly MergeConflict[];
  /**
   * The keys of the optional merge rules (`optionalRules`) that matched no table or column in any merged database. This
   * field is set only in the outcome of the first merged database.
   */
  readonly unusedRules?: readonly string[];
  /** Warnings about steps that destroy data or block clients. Absent if there are none. */
  readonly warnings?: readonly MergeWarning[];
  readonly notes: readonly string[];
}
