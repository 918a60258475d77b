/**
 * The format of a recording, which logs the statements and locks of a compute's sessions. Each line is a JSON object.
 * The agent writes the first line, and the shim appends the events (compute/shim/sessions/recording.c). A file never
 * outlives its compute's directory, so it needs no version.
 *
 * The events of one backend are in order. Each belongs to that backend's next `statement` event. Relations and
 * databases are OIDs.
 */
import type { TableShape } from './nonblocking/table-shapes.ts';

/** The first line of a recording: the relations that existed when it started, by the OID of their database. */
export type Catalog = Readonly<Record<number, RecordedDatabase>>;

export interface RecordedDatabase {
  readonly name: string;
  /** The database's relations by OID. Indexes created during the recording are added while the report is built. */
  readonly relations: Record<number, Relation>;
  readonly shapes?: readonly TableShape[];
}

export interface Relation {
  /** The quoted and qualified name. */
  readonly name: string;
  /** `relkind` of `pg_class`. */
  readonly kind: string;
  /** For an index, a TOAST table or its index, the table that it belongs to. Otherwise the relation's own OID. */
  readonly table: number;
  readonly file: number;
  /** For a table, its size with its TOAST table. */
  readonly bytes: number;
  readonly toastBytes?: number | null;
  /** For a partition, the table that it belongs to. */
  readonly parent?: number | null;
  readonly isUnlogged?: boolean;
  /** For a table with statistics, the estimated number of rows in a page. */
  readonly rowsPerPage?: number | null;
  /** For a unique index, the number of its key columns. */
  readonly uniqueColumns?: number | null;
}

/**
 * The statement scanned the relation and read `reads` rows or index entries, updated or deleted `rows` of it, or
 * inserted into it.
 */
export interface UsageEvent {
  readonly kind: 'usage';
  readonly relation: number;
  readonly scans: number;
  readonly reads: number;
  readonly rows: number;
}

export interface LockEvent {
  readonly kind: 'lock' | 'unlock';
  readonly relation: number;
  /** The lock mode, as Postgres numbers it. */
  readonly mode: number;
  readonly atUs: number;
  /** The total time that the backend has waited for pages from storage so far. */
  readonly waitedUs: number;
  readonly timeoutMs: number;
}

export interface StatementEvent {
  readonly kind: 'statement';
  readonly startUs: number;
  readonly atUs: number;
  /** The time that the statement waited for pages from storage. */
  readonly waitUs: number;
  /** True if the transaction has changed something, and is still open. */
  readonly isUncommitted: boolean;
  readonly sql: string;
  readonly command?: string;
  readonly error?: string;
  readonly code: string;
}

export type RecordedEvent = { readonly pid: number; readonly database: number } & (
  | LockEvent
  | StatementEvent
  | UsageEvent
  /** A plan scans this index with so many equality conditions. Recorded only while the session blocks a table. */
  | { readonly kind: 'plan'; readonly relation: number; readonly equalities: number }
  /** The file number of a table after a command that locked it exclusively. */
  | { readonly kind: 'file'; readonly relation: number; readonly file: number; readonly command: string }
  /** Describes an index that a command has locked exclusively, for example by creating it. */
  | { readonly kind: 'index'; readonly relation: number; readonly table: number; readonly name: string }
  | { readonly kind: 'drop'; readonly relation: number }
  /** A transaction that made changes has ended. `isAbandoned` is true if its session ended without committing it. */
  | { readonly kind: 'end'; readonly atUs: number; readonly isAbandoned: boolean }
);
