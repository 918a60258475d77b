/** The requests with which the control plane reads commits from storage (pageserver/serve/history/). */
import type { Lsn } from '../../postgres/lsn.ts';
import type { SourceEntry } from '../follow/state-table.ts';

/** The commits whose records end after `fromLsn`, up to and including `toLsn`, in a timeline and its ancestors. */
export interface HistoryRange {
  readonly timelineId: string;
  readonly fromLsn: Lsn;
  readonly toLsn: Lsn;
}

export interface Commit {
  /** The timeline whose own WAL has the commit record. */
  readonly timelineId: string;
  /** The end of the commit record, and the end of the record before it. */
  readonly lsn: Lsn;
  readonly beforeLsn: Lsn;
  /** In microseconds since 1970. */
  readonly timeUs: number;
  /** Present if the commit has applied changes of a logically followed source. */
  readonly source?: SourceEntry | undefined;
}

/** Selects the tables that have had one of these names, each `name` or `schema.name`, and their partitions. */
export type TableNames = readonly string[];

export interface FilteredRange extends HistoryRange {
  readonly database?: string | undefined;
  readonly table?: TableNames | undefined;
  /** Also selects the tables that have one of the names at this later LSN. */
  readonly headLsn?: Lsn | undefined;
}

export interface CommitListRequest extends FilteredRange {
  readonly rowsMin: number;
  readonly order: 'newest' | 'largest';
  readonly limit: number;
}

export interface CommitList {
  /** Only commits that have changed a user's rows or schema. */
  readonly commits: readonly SummarizedCommit[];
  /** True if the range has commits, but the requested table or database did not exist at any of them. */
  readonly isUnknown: boolean;
  /**
   * The searched commits, newest first, that may have been open at the start of the retained history. Their
   * earlier writes are unknown, so `commits` may lack them, or a part of their changes.
   */
  readonly incomplete: readonly Commit[];
}

/** The most tables, and the most schema changes, that are listed for one commit. */
export const COMMIT_ITEMS_MAX = 50;

export interface SummarizedCommit extends Commit {
  readonly xid: number;
  readonly database: string;
  /** The number of changed rows, in the requested table if there is one. */
  readonly rowCount: number;
  /** Largest first. The rows of a partition count for its root table. */
  readonly tables: readonly TableCounts[];
  readonly schemaChanges: readonly SchemaChange[];
  /** The number of tables and schema changes that the two lists omit. */
  readonly omittedCount: number;
}

/** A row counts each time that it is written. For a truncated or dropped table, `deleted` is an estimate. */
export interface TableCounts {
  readonly schema: string;
  readonly name: string;
  inserted: number;
  updated: number;
  deleted: number;
}

export const SCHEMA_ACTIONS = ['drop', 'truncate', 'rename', 'rewrite', 'detach', 'attach', 'create', 'alter'] as const;

export interface SchemaChange {
  readonly action: (typeof SCHEMA_ACTIONS)[number];
  /** For example `table`, `column` or `function`. */
  readonly kind: string;
  /** Qualified with the schema and, for a part of a table, with the table. */
  readonly name: string;
  readonly formerName?: string | undefined;
}

/** Divides the commits into `count` intervals by their time. A commit outside them counts for the nearest one. */
export interface WriteCountRequest extends FilteredRange {
  readonly startUs: number;
  readonly stepUs: number;
  readonly count: number;
}

/** The commits of an interval that a list would show, and their rows. */
export interface WriteCount {
  commitCount: number;
  rowCount: number;
}

/** Asks for the last commit of a range. */
export interface CommitSearch extends HistoryRange {
  /** Only the commit of this transaction or subtransaction. */
  readonly xid?: number | undefined;
  /** `read` fills in `Commit.source`, which is slower. `require` also skips the commits that have none. */
  readonly source?: 'read' | 'require' | undefined;
}

/**
 * Asks for the last commit that may have removed a row from a table. It has deleted or replaced a tuple with the row's
 * key, or it has truncated, rewritten, renamed, detached or dropped the table or a partition.
 */
export interface RemovalSearch extends HistoryRange {
  readonly database: string;
  readonly table: TableNames;
  /** The table's files at `toLsn`. */
  readonly files: readonly KeyedFile[];
  /** Also accepts a commit whose writes are not all known (`CommitList.incomplete`). */
  readonly withIncomplete?: boolean | undefined;
}

export interface Removal extends Commit {
  /** True if the commit was found only because of `withIncomplete`. */
  readonly isIncomplete?: boolean;
}

export interface KeyedFile {
  readonly relfilenode: number;
  /** The file's columns, including dropped ones, up to the last column of the key. */
  readonly columns: readonly StoredColumn[];
  /** If the key has an index, the transaction that defined it. Until then, a HOT update could change the key. */
  readonly indexXid?: number | undefined;
}

export interface StoredColumn {
  /** In bytes, or -1 for a value with a length header. */
  readonly length: number;
  readonly alignment: number;
  /** Absent if the column is not in the key, or if equal values of its type can have different bytes. */
  readonly pattern?: ValuePattern | undefined;
}

/**
 * The stored bytes of a value, without its length header. With `padded`, spaces can follow them. With `caseless`, the
 * case of ASCII letters can differ. With `digits`, they follow the sign and weight of a `numeric`.
 */
export interface ValuePattern {
  readonly kind: 'exact' | 'padded' | 'caseless' | 'digits';
  readonly hex: string;
}

export interface CommitReader {
  listCommits(request: CommitListRequest, signal?: AbortSignal): Promise<CommitList>;
  countWrites(request: WriteCountRequest, signal?: AbortSignal): Promise<WriteCount[]>;
  findCommit(search: CommitSearch, signal?: AbortSignal): Promise<Commit | undefined>;
  findRemoval(search: RemovalSearch, signal?: AbortSignal): Promise<Removal | undefined>;
}
