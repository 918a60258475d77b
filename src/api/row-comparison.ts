/**
 * The row differences between two databases with a common history: the changes that turn the first into the second.
 * Values are in Postgres' text format, and null is SQL NULL.
 */

import type { Range } from '../base/ranges.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { ChangedRows } from './pageserver.ts';

export type Cells = readonly (string | null)[];

export interface ComparedTable {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** The non-generated columns that the table has in both compared databases. Rows have their cells in this order. */
  readonly columns: readonly string[];
  /**
   * The columns that identify a row. If empty, the table has no key, and changes are only inserts and deletes of whole
   * rows.
   */
  readonly key: readonly string[];
  /** Identity columns that no UPDATE may set (GENERATED ALWAYS). */
  readonly alwaysGenerated: readonly string[];
  /** True if a foreign key references this table. */
  readonly isReferenced: boolean;
  /** The reason why the whole table was scanned. If absent, only pages changed since the merge base were read. */
  readonly readWhole?: string;
  /** Notes on the parts of the table that are not compared. */
  readonly notes: readonly string[];
}

export type RowChange =
  | { readonly kind: 'insert'; readonly after: Cells }
  | { readonly kind: 'update'; readonly before: Cells; readonly after: Cells }
  | { readonly kind: 'delete'; readonly before: Cells };

/** A sequence's state, as setval() takes it. */
export interface SequenceState {
  readonly lastValue: string;
  readonly isCalled: boolean;
}

export interface SequenceChange {
  readonly schema: string;
  readonly name: string;
  readonly before: SequenceState;
  readonly after: SequenceState;
}

/** The pages that were written since the two compared branches diverged. */
export interface ChangedPages {
  /**
   * The relation files that changed since the branches diverged, as `fileKey` names them. All other files are
   * identical.
   */
  readonly files: ReadonlySet<string>;
  /** Returns the written blocks of a table or index, in ascending order. */
  blocks(file: string): readonly Range[];
  /** Returns the physical positions in a table at which rows can differ between the compared branches. */
  rows(file: string): Promise<ChangedRows>;
}

export function fileKey(databaseOid: number | string, relfilenode: number | string): string {
  return `${databaseOid}/${relfilenode}`;
}

/** The table under whose name large objects are compared and merged. */
export const LARGE_OBJECTS = { schema: 'pg_catalog', name: 'pg_largeobject' } as const;

export interface RowComparison {
  /** The pages that changed since the compared branches diverged, or a string that explains why they are unknown. */
  readonly changed: ChangedPages | string;
  /**
   * True if one side is an earlier state of the other, so that objects with the same OID are the same even if renamed.
   */
  readonly isBase: boolean;
  readonly databases?: readonly string[] | undefined;
  /** Restricts the comparison to one table, given as `name` or `schema.name`. */
  readonly table?: string | undefined;
  /** If true, tables are reported before the tables that they reference, instead of after them. */
  readonly childrenFirst?: boolean;
}

/**
 * Receives a comparison's results in order: each table that can differ, followed by its changes. Returned promises are
 * awaited.
 */
export interface ComparisonReader {
  /** Cancels the comparison. */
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
 * Adds the rules for rows that both sides have inserted: `renumber` for a key from a sequence, and `once` for a table
 * without a key.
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
  | 'schema';

/** The resolution of a conflict: one side's version or, for a cell, another value. */
export type Settlement = { readonly take: 'ours' | 'theirs' } | { readonly value: string | null };

export type MergeSide = 'ours' | 'theirs';

export interface MergeConflict {
  /** The merge conflict's ID, which stays the same as long as the conflict and all its values do. */
  readonly id: string;
  readonly kind: MergeConflictKind;
  /** The sides that can be chosen to resolve the merge conflict. If empty, one of the branches must change first. */
  readonly sides: readonly MergeSide[];
  readonly schema: string;
  readonly table: string;
  readonly key?: Readonly<Record<string, string | null>>;
  /** The column of a cell conflict. Without it, the conflict concerns a whole row, and the values are JSON. */
  readonly column?: string;
  readonly base?: string | null;
  readonly ours?: string | null;
  readonly theirs?: string | null;
  /** Postgres' error message, or a hint. */
  readonly message?: string;
}

/** A result lists at most this many open conflicts, and this many resolved conflicts. */
export const LISTED_CONFLICTS_MAX = 1000;

export interface ResolvedConflict extends Omit<MergeConflict, 'sides'> {
  readonly resolution: Settlement;
  /** True if the preferred side resolved the conflict, which had no resolution of its own. */
  readonly isPreferred: boolean;
}

export interface CherryPickedRows {
  /** The table, as `name` or `schema.name`. */
  readonly table: string;
  /** The keys of the rows to cherry-pick, each as the values of the key columns. Undefined means all rows. */
  readonly keys?: readonly (readonly string[])[];
  /** An SQL condition. Only rows for which it is true, in the branch or in the merge base, are cherry-picked. */
  readonly where?: string;
}

/**
 * Maps the ID of each object in a merge's source (merge/diff/align-names.ts) to its ID in the target, or to null if the
 * target lacks it.
 */
export type Counterparts = Readonly<Record<string, string | null>>;

/**
 * What later merges of the same two branches must know about a table that received rows. It is stored, and identifies
 * columns by their numbers in that table.
 */
export interface RememberedTable {
  readonly oid: number;
  /** The merged table's name, and its column names by number. Absent if an earlier release stored this merge record. */
  readonly names?: {
    readonly schema: string;
    readonly name: string;
    readonly columns: Readonly<Record<number, string>>;
  };
  readonly picked?: CherryPickedCells;
  readonly renumbered?: Renumbered;
}

/**
 * The cells that a cherry-pick recorded. Records of an earlier release have only `key`, and fields that are no longer
 * read.
 */
export interface CherryPickedCells {
  readonly key: readonly number[];
  readonly keyTypes?: readonly string[];
  /** The time zone in which the timestamps of the cherry-picked rows were recorded. */
  readonly timeZone?: string;
  readonly columns?: readonly number[];
  /**
   * The cherry-picked rows. Each has its key, and either its cells for `columns` or null if the row was deleted. A cell
   * is 0 if the cherry-pick did not change it. Numbers are stored as values, and other non-null cells as hashes
   * (merge/rows/earlier-cherry-picks.ts). The whole list is null if the table has no key or too many rows were picked.
   */
  readonly cells?: readonly (readonly [key: Cells, cells: readonly (string | null | 0)[] | null])[] | null;
}

export interface Renumbered {
  readonly column: number;
  /** The corresponding table and column in the merge's source branch. */
  readonly source: { readonly oid: number; readonly column: number };
  readonly ids: readonly (readonly [inSource: string, inTarget: string])[];
}

export interface EarlierTable extends RememberedTable {
  /** The side that received rows in an earlier merge, from the current merge's point of view. */
  readonly side: MergeSide;
  /**
   * True if this side of the merge received the earlier merge's rows through a third branch, in which `oid` identifies
   * the table.
   */
  readonly isOfOthers?: boolean;
  /**
   * Applies only to rows whose IDs an earlier merge renumbered. True if that merge's source state is not an ancestor of
   * the branch that still has the old IDs. Only the IDs that exist in the merge base are then translated.
   */
  readonly isOfLater?: boolean;
}

export interface RowMerge {
  readonly database: string;
  /** True if the merge covers other databases too, which may have the same conflicts. */
  readonly isOneOfSeveral?: boolean;
  readonly comparison: RowComparison;
  /**
   * True if the target descends directly from the merge base, instead of having received it through a merge. Objects
   * then have the same OIDs in both.
   */
  readonly isTargetOfBase: boolean;
  /**
   * For each side that received the merge base through merges: the object mappings of those merges, oldest first.
   * Undefined for a side that descends directly from the merge base, or if one of the mappings is not stored.
   */
  readonly counterparts?: Readonly<Partial<Record<MergeSide, readonly Counterparts[] | undefined>>> | undefined;
  /** True if another merge may have applied some of the changes since the merge base. */
  readonly hasPartlyCome?: boolean;
  /** The maximum number of changed rows to merge. Defaults to 500,000. */
  readonly changesMax?: number;
  /**
   * True if the branches share changes made after the merge base that the records of earlier merges (`earlier`) do not
   * describe.
   */
  readonly isBaseUnsure?: boolean;
  /** True when undoing a merge: "theirs" is the target before that merge, and the base is the target after it. */
  readonly isUndo?: boolean;
  /** What earlier merges recorded about the tables that received rows, oldest first. */
  readonly earlier?: readonly EarlierTable[];
  /**
   * If undefined, each sequence continues from the side that is further ahead. Otherwise, the sides use disjoint
   * sequences, and ours are this many steps (postgres/sequence-steps.ts) ahead of theirs.
   */
  readonly sequenceSteps?: number | undefined;
  readonly prefer?: 'ours' | 'theirs' | undefined;
  /** Resolutions, by conflict ID. */
  readonly settled: ReadonlyMap<string, Settlement>;
  /** Merge rules, by `table.column` or `schema.table.column`. The key of a `once` rule has no column. */
  readonly rules: ReadonlyMap<string, MergeRule>;
  /** The keys of the optional merge rules, which need not match any table or column. */
  readonly optionalRules?: readonly string[];
  /** The rows to cherry-pick. Undefined means a full merge of all rows and the schema. */
  readonly pick?: readonly CherryPickedRows[] | undefined;
  /** How many of the rows that the merge writes are listed in its outcome, per table. */
  readonly listedRows?: number | undefined;
  /**
   * Schema statements whose result was verified on a copy of the merge's target. A merge with the same statements skips
   * its own verification.
   */
  readonly verifiedStatements?: readonly string[];
}

/** The lowest limit that a merge can guarantee on how long clients wait for its locks (`maxWaitMs`). */
export const MERGE_WAIT_MS_MIN = 50;

export interface MergeEnd {
  /** If true, the merge is rolled back instead of committed. */
  readonly isPreview: boolean;
  /** The longest time that a client may wait for the merge's locks (merge/lock-yielding.ts). */
  readonly maxWaitMs?: number | undefined;
  /**
   * Called just before the commit. It gets the ID of the transaction that decides the whole merge, the outcomes, and
   * the current end of the WAL.
   */
  readonly willCommit: (xid: string, outcomes: readonly MergeOutcome[], startLsn: Lsn) => void | Promise<void>;
}

/** A row of the target before and after the merge. An update has only the key and the written columns. */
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
}

export type MergeWarningKind = 'drop' | 'delete' | 'rewrite' | 'lock';

/** A step of a merge that destroys data or blocks clients. */
export interface MergeWarning {
  readonly kind: MergeWarningKind;
  /** The affected table. Absent if the step concerns no relation. */
  readonly table?: { readonly schema: string; readonly name: string };
  readonly message: string;
}

/** The states of a cluster just before and just after one transaction. */
export interface CommitPoint {
  readonly beforeLsn: Lsn;
  readonly afterLsn: Lsn;
}

export interface MergeOutcome {
  /** True if the database was skipped because the target does not have it yet. */
  readonly isLeftOut?: true;
  /** The ID of the merge's transaction. Undefined if nothing was changed. */
  readonly xid?: string | undefined;
  /** The position of the merge transaction's commit, if it was found in the WAL. */
  readonly commit?: CommitPoint | undefined;
  /** The mapping of source objects to target objects. Present for a completed merge that is not a cherry-pick. */
  readonly counterparts?: Counterparts | undefined;
  /** The schema changes, as SQL statements. */
  readonly statements: readonly string[];
  readonly tables: readonly MergedTable[];
  /**
   * The number of merged rows that differed from their intended values when the merge read them back. Absent if there
   * are none.
   */
  readonly remaining?: number;
  readonly remembered?: readonly RememberedTable[];
  /** The IDs of the conflicts that occurred and had individual resolutions. */
  readonly settledIds?: readonly string[];
  /** The merge conflicts that a resolution or the preferred side resolved, up to the listing limit. */
  readonly resolved?: readonly ResolvedConflict[];
  /** The unresolved conflicts. If there are any, nothing was changed. */
  readonly conflicts: readonly MergeConflict[];
  /**
   * The optional merge rules that match no table or column in any database. Only the first database's outcome has them.
   */
  readonly unusedRules?: readonly string[];
  /** Warnings about steps that destroy data or block clients. Absent if there are none. */
  readonly warnings?: readonly MergeWarning[];
  readonly notes: readonly string[];
}
