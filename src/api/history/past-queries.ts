/** The queries that the control plane runs on a past state of a branch (agent/history/). They write nothing. */
import type { AppliedCommits } from '../follow/state-table.ts';
import type { KeyedFile } from './commits.ts';

export interface RowLookup {
  readonly database: string;
  /** As `name` or `schema.name`. */
  readonly table: string;
  /** The key as a user has written it: `7`, `42,7`, `order_id=42,line=7` or a JSON array. */
  readonly key: string;
  /** The key's columns as `key` names them, if a later state has shown them. */
  readonly keyNames?: readonly string[] | undefined;
  /** The table as found in a later state. An OID is used if no table or database has the name. */
  readonly later?: KeyedTable | undefined;
  readonly valueLength: number;
}

export interface KeyedTable {
  readonly database: { readonly oid: number; readonly name: string };
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly key: readonly { readonly name: string; readonly number: number }[];
}

export interface StoredRow {
  readonly xmin: number;
  /** The OID and the file of the table or partition that stores the row. */
  readonly tableOid: number;
  readonly relfilenode: number;
  /** The transactions that have last named or attached the table, or changed its columns. */
  readonly definitionXids: readonly number[];
  /** `value` is in Postgres' text format, and `hash` covers it before truncation. Both are null for NULL. */
  readonly cells: readonly {
    readonly column: string;
    readonly value: string | null;
    readonly hash: string | null;
    readonly isTruncated: boolean;
  }[];
}

export type RowResult =
  /** `isBeingDropped` is set if DROP DATABASE has made the database unreadable, which it does before it commits. */
  | { readonly kind: 'no-table'; readonly isBeingDropped?: true }
  /** The key of `RowLookup.later` did not identify a row then. */
  | { readonly kind: 'other-key' }
  | { readonly kind: 'row'; readonly table: KeyedTable; readonly row: StoredRow }
  | { readonly kind: 'no-row'; readonly table: KeyedTable; readonly files: readonly KeyedFile[] };

export interface ConditionResult {
  readonly isTrue: boolean;
  /** Postgres' message if the condition has failed because of the state's schema or rows. It then counts as false. */
  readonly failure?: string;
  /** A sequence that the condition has read. */
  readonly sequence?: string | undefined;
}

export interface PastQueries {
  findRow(endpointId: string, lookup: RowLookup, signal: AbortSignal): Promise<RowResult>;
  /** Evaluates an SQL expression, or a query of one value, with the privileges of the project's owner. */
  testCondition(endpointId: string, database: string, sql: string, signal: AbortSignal): Promise<ConditionResult>;
  /** Reads the last log of a logically followed database. The previous release lacks this method. */
  appliedCommits(endpointId: string, database: string): Promise<AppliedCommits | undefined>;
}
