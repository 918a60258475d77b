/**
 * The SQLite backend of the metadata database: one file with mode 0600. `PRAGMA user_version` is the number of applied
 * migrations.
 */
import { closeSync, fsyncSync, openSync, rmSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import { type RowListener, type TableShape, trackRows } from './changes/row-tracking.ts';
import { SqliteStatements } from './sqlite-statements.ts';
import type { Parameters, MetadataDatabase } from './metadata-database.ts';

/**
 * SQLITE_FULL, SQLITE_IOERR_WRITE (a quota) and SQLITE_IOERR_SHMSIZE. After any of these, the transaction is not
 * committed.
 */
const OUT_OF_SPACE = new Set([13, 778, 4874]);
const MAX_RETRIES = 16;

export class SqliteDatabase implements MetadataDatabase {
  readonly name: string;
  readonly #database: DatabaseSync;
  readonly #statements: SqliteStatements;
  #freeSpace: (() => boolean) | undefined;
  /** The statements of the open transaction, for replay after SQLite rolls it back on a full disk. */
  #executed: (() => unknown)[] | undefined;

  constructor(path: string) {
    this.name = path;
    closeSync(openSync(path, 'a', 0o600)); // SQLite gives its -wal and -shm files the mode of the database file.
    this.#database = new DatabaseSync(path);
    this.#statements = new SqliteStatements(this.#database);
    try {
      this.#database.exec(
        'PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA foreign_keys = ON; PRAGMA busy_timeout = 5000',
      );
    } catch (error) {
      this.#database.close();
      throw error;
    }
  }

  get version(): number {
    return (this.#database.prepare('PRAGMA user_version').get() as { user_version: number }).user_version;
  }

  migrate(migrations: readonly string[]): void {
    for (let next = this.version; next < migrations.length; next++) {
      this.begin();
      try {
        this.#database.exec(migrations[next]!);
        this.#database.exec(`PRAGMA user_version = ${next + 1}`);
        this.commit();
      } catch (error) {
        this.rollback();
        throw error;
      }
    }
  }

  get(sql: string, parameters: Parameters): unknown {
    return this.#execute(() => this.#statements.prepare(sql).get(...parameters));
  }

  all(sql: string, parameters: Parameters): unknown[] {
    return this.#execute(() => this.#statements.prepare(sql).all(...parameters));
  }

  run(sql: string, parameters: Parameters): number {
    return Number(this.#execute(() => this.#statements.prepare(sql).run(...parameters)).changes);
  }

  write(sql: string, parameters: Parameters): boolean {
    return this.run(sql, parameters) > 0;
  }

  trackRows(listener: RowListener): readonly TableShape[] {
    return trackRows(this.#database, listener);
  }

  begin(): void {
    this.#database.exec('BEGIN IMMEDIATE');
    this.#executed = [];
  }

  commit(): void {
    this.#withSpace(() => this.#database.exec('COMMIT'));
    this.#executed = undefined;
  }

  rollback(): void {
    this.#executed = undefined;
    // SQLite may already have rolled the transaction back, as it does on a full disk.
    if (this.#database.isTransaction) this.#database.exec('ROLLBACK');
  }

  copyTo(path: string): void {
    copyDatabase(this.#database, path);
  }

  close(): void {
    this.#database.close();
  }

  onFullDisk(freeSpace: () => boolean): void {
    this.#freeSpace = freeSpace;
  }

  /**
   * Runs a statement and records it, to replay the transaction if a full disk rolls it back. Queries are recorded too,
   * because a statement that returns rows may also write.
   */
  #execute<T>(statement: () => T): T {
    const result = this.#withSpace(statement);
    this.#executed?.push(statement);
    return result;
  }

  /**
   * Runs `step`. On a full disk, frees space and replays the open transaction. This connection is the only writer, so
   * the replay gives the same result.
   */
  #withSpace<T>(step: () => T): T {
    for (let retries = 0; ; retries++) {
      try {
        if (retries > 0 && this.#executed !== undefined) {
          if (this.#database.isTransaction) this.#database.exec('ROLLBACK');
          this.#database.exec('BEGIN IMMEDIATE');
          for (const statement of this.#executed) statement();
        }
        return step();
      } catch (error) {
        if (!isOutOfSpace(error) || retries === MAX_RETRIES || this.#freeSpace?.() !== true) throw error;
      }
    }
  }
}

export function isOutOfSpace(error: unknown): boolean {
  return OUT_OF_SPACE.has((error as { errcode?: number } | undefined)?.errcode ?? 0);
}

/** Writes a consistent snapshot of the database to `path` and fsyncs it, replacing any existing file. */
export function copyDatabase(database: DatabaseSync, path: string): void {
  rmSync(path, { force: true });
  // Create the file first, with mode 0600. VACUUM INTO accepts an empty file and preserves its mode.
  closeSync(openSync(path, 'w', 0o600));
  database.prepare('VACUUM INTO ?').run(path);
  const file = openSync(path, 'r');
  fsyncSync(file);
  closeSync(file);
}
