/** How the rows of two databases with a history in common differ: what makes the first into the second. Values are text, as Postgres writes them; null is NULL. */

import type { Range } from '../base/ranges.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { ChangedRows } from './pageserver.ts';

export type Cells = readonly (string | null)[];

export interface ComparedTable {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** Those that both sides have, and that are not generated. Rows have their cells in this order. */
  readonly columns: readonly string[];
  /** By which a row is the same row. Empty: there is no key, and only whole rows come and go. */
  readonly key: readonly string[];
  /** Identities that no UPDATE may set. */
  readonly alwaysGenerated: readonly string[];
  /** By a foreign key. */
  readonly isReferenced: boolean;
  /** Absent: only pages were read that have changed since the two sides were one. */
  readonly readWhole?: string;
  /** What is not compared of it. */
  readonly notes: readonly string[];
}

export type RowChange =
  | { readonly kind: 'insert'; readonly after: Cells }
  | { readonly kind: 'update'; readonly before: Cells; readonly after: Cells }
  | { readonly kind: 'delete'; readonly before: Cells };

/** As setval() takes it. */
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

/** What was written since the two sides were one. */
export interface ChangedPages {
  /** As fileKey() names them. Others are the same. */
  readonly files: ReadonlySet<string>;
  /** That were written, rising; of an index too. */
  blocks(file: string): readonly Range[];
  /** Where rows of a table can differ. */
  rows(file: string): Promise<ChangedRows>;
}

export function fileKey(databaseOid: number | string, relfilenode: number | string): string {
  return `${databaseOid}/${relfilenode}`;
}

/** The table as which they are compared and merged. */
export const LARGE_OBJECTS = { schema: 'pg_catalog', name: 'pg_largeobject' } as const;

export interface RowComparison {
  /** Undefined: nobody knows; the text says why. */
  readonly changed: ChangedPages | string;
  /** One side is the other's past, so that what has the same number is the same, whatever it is called. */
  readonly isBase: boolean;
  readonly databases?: readonly string[] | undefined;
  /** `name` or `schema.name`. */
  readonly table?: string | undefined;
  /** Tables come before those that they refer to, and not after them. */
  readonly childrenFirst?: boolean;
}

/** Is called in this order: each table that can differ, its changes. Waits for what it returns. */
export interface ComparisonReader {
  /** Ends the comparison. */
  readonly signal?: AbortSignal | undefined;
  database(name: string, notes: readonly string[]): void | Promise<void>;
  table(table: ComparedTable): void | Promise<void>;
  change(change: RowChange): void | Promise<void>;
  sequence(change: SequenceChange): void | Promise<void>;
}

/** What is done with a cell that both sides have changed. */
export const COLUMN_RULES = ['greatest', 'least', 'sum', 'coalesce', 'json', 'ours', 'theirs'] as const;
export type ColumnRule = (typeof COLUMN_RULES)[number];
/** And with rows that both have made: `renumber` is for a key from a sequence, `once` for a table without a key. */
export const MERGE_RULES = [...COLUMN_RULES, 'renumber', 'once'] as const;
export type MergeRule = (typeof MERGE_RULES)[number];

/** As Postgres names them in replication, where it has a name. */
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

/** How a conflict ends: with one side's, or, for a cell, with another value. */
export type Settlement = { readonly take: 'ours' | 'theirs' } | { readonly value: string | null };

export type MergeSide = 'ours' | 'theirs';

export interface MergeConflict {
  /** The same as long as the conflict is, with all its values. */
  readonly id: string;
  readonly kind: MergeConflictKind;
  /** Which of them can be taken. With none, one of the branches has to change first. */
  readonly sides: readonly MergeSide[];
  readonly schema: string;
  readonly table: string;
  readonly key?: Readonly<Record<string, string | null>>;
  /** Of a cell; without, of a row: as JSON. */
  readonly column?: string;
  readonly base?: string | null;
  readonly ours?: string | null;
  readonly theirs?: string | null;
  /** What Postgres says, or what to do. */
  readonly message?: string;
}

/** A result lists at most this many open conflicts, and this many resolved conflicts. */
export const LISTED_CONFLICTS_MAX = 1000;

export interface ResolvedConflict extends Omit<MergeConflict, 'sides'> {
  readonly resolution: Settlement;
  /** The preferred side resolved the conflict, which has no resolution of its own. */
  readonly isPreferred: boolean;
}

export interface PickedRows {
  /** `name` or `schema.name`. */
  readonly table: string;
  /** Of its rows, each with the values of the key's columns. Undefined: all. */
  readonly keys?: readonly (readonly string[])[];
  /** SQL: only rows for which it is true, in the branch or in the base. */
  readonly where?: string;
}

/** Of the objects that a merge's source had, by their ids there (merge/diff/align-names.ts): the id of each in the target; null: it has none. */
export type Counterparts = Readonly<Record<string, string | null>>;

/** What later merges of the same two branches have to know of a table into which rows came. It is stored; columns go by their numbers in that table. */
export interface RememberedTable {
  readonly oid: number;
  /** Absent: an earlier release has stored it. Columns by their numbers. */
  readonly names?: {
    readonly schema: string;
    readonly name: string;
    readonly columns: Readonly<Record<number, string>>;
  };
  readonly picked?: PickedCells;
  readonly renumbered?: Renumbered;
}

/** Of an earlier release there is only `key`, beside what nobody reads. */
export interface PickedCells {
  readonly key: readonly number[];
  readonly keyTypes?: readonly string[];
  /** In which times are written. */
  readonly timeZone?: string;
  readonly columns?: readonly number[];
  /** Each key with what came in `columns` (merge/rows/picked-before.ts; 0: nothing), or with null where the row was deleted. Null: they were too many. */
  readonly cells?: readonly (readonly [key: Cells, cells: readonly (string | null | 0)[] | null])[] | null;
}

export interface Renumbered {
  readonly column: number;
  /** The same table and column there. */
  readonly source: { readonly oid: number; readonly column: number };
  readonly ids: readonly (readonly [inSource: string, inTarget: string])[];
}

export interface EarlierTable extends RememberedTable {
  /** Into which they came, as this merge calls it. */
  readonly side: MergeSide;
  /** It has them by way of a third branch, whose number `oid` is. */
  readonly isOfOthers?: boolean;
  /** They came from a later state than the other side has: those rows count that the base has. */
  readonly isOfLater?: boolean;
}

export interface RowMerge {
  readonly database: string;
  /** The cluster has others too, which may have the same conflicts. */
  readonly isOneOfSeveral?: boolean;
  readonly comparison: RowComparison;
  /** The first side is also where the target comes from. */
  readonly isTargetOfBase: boolean;
  /** Of the base, in each side that has it by merges: of these, in their order. */
  readonly counterparts?: Readonly<Partial<Record<MergeSide, readonly Counterparts[] | undefined>>> | undefined;
  /** Some of it may have come since the base, by another merge. */
  readonly hasPartlyCome?: boolean;
  /** How many changed rows are merged at most; absent: 500,000. */
  readonly changesMax?: number;
  /** And `earlier` does not say what. */
  readonly isBaseUnsure?: boolean;
  /** Theirs is what ours was before a merge, and the base what it was after it. */
  readonly isUndo?: boolean;
  /** The oldest first. */
  readonly earlier?: readonly EarlierTable[];
  /** Undefined: of each sequence the further one goes on. Else each side has its own numbers, and those of ours are so many steps (postgres/sequence-steps.ts) ahead of theirs. */
  readonly sequenceSteps?: number | undefined;
  readonly prefer?: 'ours' | 'theirs' | undefined;
  /** By the conflict's id. */
  readonly settled: ReadonlyMap<string, Settlement>;
  /** By `table.column` or `schema.table.column`; `once` without the column. */
  readonly rules: ReadonlyMap<string, MergeRule>;
  /** The keys of the rules that may match nothing. */
  readonly optionalRules?: readonly string[];
  /** Undefined: all of the rows, and the schema. */
  readonly pick?: readonly PickedRows[] | undefined;
  /** The outcome lists this many of the written rows of each table. */
  readonly listedRows?: number | undefined;
  /** Their result was verified on a copy of the target. A merge with the same statements skips its own verification. */
  readonly verifiedStatements?: readonly string[];
}

/** No shorter wait can be promised. */
export const MERGE_WAIT_MS_MIN = 50;

export interface MergeEnd {
  /** Nothing is kept. */
  readonly isPreview: boolean;
  /** No client waits longer for it (merge/giving-way.ts). */
  readonly maxWaitMs?: number | undefined;
  /** Is called when only the commit is left, with the number of the transaction that decides whether all is merged or nothing, what its outcomes will be, and where the WAL ends. */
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
  /** That both had changed, and a rule of their column has merged. Absent: none. */
  ruledCells?: number;
  /** Present with `RowMerge.listedRows`. */
  listed?: { readonly key: readonly string[]; readonly rows: readonly MergedRow[] };
}

export type MergeWarningKind = 'drop' | 'delete' | 'rewrite' | 'lock';

/** A step of a merge that destroys data or blocks clients. */
export interface MergeWarning {
  readonly kind: MergeWarningKind;
  /** Absent if the step concerns no relation. */
  readonly table?: { readonly schema: string; readonly name: string };
  readonly message: string;
}

/** The states of a cluster just before and just after one transaction. */
export interface CommitPoint {
  readonly beforeLsn: Lsn;
  readonly afterLsn: Lsn;
}

export interface MergeOutcome {
  /** The target does not have that database, and may have it later. */
  readonly isLeftOut?: true;
  /** Of its transaction. Undefined: nothing was changed. */
  readonly xid?: string | undefined;
  /** Of that transaction, if it was found in the WAL. */
  readonly commit?: CommitPoint | undefined;
  /** Of one that is done, and not of single tables. */
  readonly counterparts?: Counterparts | undefined;
  /** What changed in the schema, as SQL. */
  readonly statements: readonly string[];
  readonly tables: readonly MergedTable[];
  /** Rows that were read again after they were written, and are not what they were to be. Absent: none. */
  readonly remaining?: number;
  readonly remembered?: readonly RememberedTable[];
  /** Of the conflicts that were met, and had been settled one by one. */
  readonly settledIds?: readonly string[];
  /** The first conflicts that a resolution or the preferred side resolved. */
  readonly resolved?: readonly ResolvedConflict[];
  /** With any, nothing was changed. */
  readonly conflicts: readonly MergeConflict[];
  /** The optional rules that match nothing in any database. Only the first outcome of a merge has them. */
  readonly unusedRules?: readonly string[];
  /** Absent if there are none. */
  readonly warnings?: readonly MergeWarning[];
  readonly notes: readonly string[];
}
