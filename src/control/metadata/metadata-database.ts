/**
 * The interface of the metadata database's backends, SQLite (sqlite-database.ts) and Postgres
 * (control/metadata/postgres-database.ts). Queries use SQL that both understand, with `?` or `?1` for parameters. Calls
 * are synchronous, so statements never interleave.
 *
 * Booleans are returned as 0 or 1, and text sorts bytewise. In Postgres, a transaction with a failed statement can only
 * be rolled back.
 */
import type { SQLInputValue } from 'node:sqlite';
import type { RowListener, TableShape } from './changes/row-tracking.ts';

export type Parameters = readonly SQLInputValue[];

/**
 * How many prepared statements a connection caches. A limit is needed because SQL text can vary endlessly, as with `IN`
 * lists.
 */
export const STATEMENTS_MAX = 500;

export interface MetadataDatabase {
  /** How error and log messages refer to the metadata database. */
  readonly name: string;
  /** The number of applied migrations. 0 means that there is no schema yet. */
  readonly version: number;
  /** Why the server rejected or delayed the latest write, if it did so recently. */
  readonly writeProblem?: string | undefined;
  /** Applies the migrations that have not been applied yet. */
  migrate(migrations: readonly string[]): void;
  /** Returns the first row of the result. */
  get(sql: string, parameters: Parameters): unknown;
  all(sql: string, parameters: Parameters): unknown[];
  /** Returns how many rows changed. Durable when it returns, unless a transaction is open. */
  run(sql: string, parameters: Parameters): number;
  /**
   * Like `run`, for a caller that needs no result. In a transaction, the statement may run later, so the commit may
   * throw its error. Returns false only if it is known that no row changed. `id` is that of the only written row.
   */
  write(sql: string, parameters: Parameters, id?: string | number): boolean;
  /** Reports every row that is written from now on, and returns the tables. Call it once, after `migrate`. */
  trackRows(listener: RowListener, migrations: readonly string[]): readonly TableShape[];
  /** Throws if another control plane has taken over the metadata database. A successful read does not rule that out. */
  assertHeld?(): void;
  begin(): void;
  /** Commits the transaction. It is durable when this returns. */
  commit(): void;
  rollback(): void;
  /**
   * Writes a consistent snapshot durably to a SQLite file, replacing any existing file. `migrations` are the applied
   * migrations.
   */
  copyTo(path: string, migrations: readonly string[]): void;
  /** Like `copyTo`, for a database whose copy is slow. See `Metadata.copyWithPauses`. */
  copyWithPauses?(path: string, migrations: readonly string[]): Promise<void>;
  /**
   * Registers `freeSpace`. A database on the local disk calls it when a write does not fit, and retries the write if it
   * returns true.
   */
  onFullDisk?(freeSpace: () => boolean): void;
  close(): void;
}

/** Returns the table that a statement changes, or undefined for a query. */
export function writtenTable(sql: string): string | undefined {
  return /^\s*(?:insert into|update|delete from) "?(\w+)/i.exec(sql)?.[1];
}

/** The key of the advisory lock in Postgres. Several platforms may use one database, each with its own schema. */
export const STATE_LOCK = `hashtextextended('strata state in ' || current_schema(), 0)`;
/** Makes Postgres end a session soon if the client's machine disappears. */
export const KEEPALIVES = 'SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3';
/** Part of the error message that reports that another platform holds the metadata database's lock. */
export const IN_USE = 'in use by the platform';
