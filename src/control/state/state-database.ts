/**
 * What the state is kept in: SQLite (sqlite-database.ts), or Postgres (control/state/postgres-database.ts). Both are asked in the SQL that both understand, with `?` or `?1`
 * for parameters, one statement after the other, and nothing else comes between: the platform's thread waits for each answer.
 *
 * What changes something and answers with rows belongs in a transaction, or must bear being done twice.
 *
 * Flags are numbers: what Postgres calls true is 1. Text is sorted by its bytes. In Postgres a transaction in which a statement failed can only be taken back.
 */
import type { SQLInputValue } from 'node:sqlite';

export type Parameters = readonly SQLInputValue[];

/** How many prepared statements a connection keeps. The SQL text can vary without limit, as with `IN` lists. */
export const STATEMENTS_MAX = 500;

export interface StateDatabase {
  /** For messages. */
  readonly name: string;
  /** How many migrations its schema has; 0: there is none yet. */
  readonly version: number;
  /** Those of them that are missing. */
  migrate(migrations: readonly string[]): void;
  /** The first row. */
  get(sql: string, parameters: Parameters): unknown;
  all(sql: string, parameters: Parameters): unknown[];
  /** Returns how many rows changed. Durable when it returns, unless a transaction is open. */
  run(sql: string, parameters: Parameters): number;
  begin(): void;
  /** Durable when it returns. */
  commit(): void;
  rollback(): void;
  /** Writes a copy of one moment to a file of SQLite, durably, in the place of one that is there. `migrations`: those that the schema has. */
  copyTo(path: string, migrations: readonly string[]): void;
  /** A database on the local disk calls `freeSpace` when a write does not fit, and retries if that returns true. */
  onFullDisk?(freeSpace: () => boolean): void;
  close(): void;
}

/** The key of the advisory lock in Postgres. Several platforms may use one database, each with its own schema. */
export const STATE_LOCK = `hashtextextended('strata state in ' || current_schema(), 0)`;
/** Part of the message for a lock that another session holds. */
export const IN_USE = 'in use by the platform';
