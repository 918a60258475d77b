/**
 * Auxiliary SQLite files next to the metadata database, with mode 0600. They store frequently written data that needs
 * no transaction with the metadata. They must never prevent the platform from starting, so an unusable file is renamed
 * and replaced. A process crash loses no data, but a machine crash may lose the latest writes.
 */
import { closeSync, existsSync, openSync, renameSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { StrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { Query } from '../metadata/query.ts';
import { isOutOfSpace } from '../metadata/sqlite-database.ts';
import { SqliteStatements } from '../metadata/sqlite-statements.ts';

export interface SideFileKind {
  /** How error and log messages refer to this SQLite file, such as `the metric history`. */
  readonly name: string;
  /** The format version, stored in `PRAGMA user_version`. A file with a newer version cannot be used. */
  readonly version: number;
  readonly schema: string;
  /** Nullable columns that are added to a file that lacks them. Other readers ignore them, so the version stays. */
  readonly addedColumns?: readonly { readonly table: string; readonly name: string; readonly type: string }[];
}

export class SideFile {
  readonly #database: DatabaseSync;
  readonly #statements: SqliteStatements;

  constructor(path: string, kind: SideFileKind, log: Logger) {
    this.#database = openOrReplace(path, kind, log);
    this.#statements = new SqliteStatements(this.#database);
  }

  all<Row>(query: Query<Row>): Row[] {
    return this.#statements.all(query);
  }

  run(query: Query<unknown>): void {
    this.#statements.run(query);
  }

  /** Runs `change` in one SQLite transaction. */
  transaction(change: () => void): void {
    this.#database.exec('BEGIN IMMEDIATE');
    try {
      change();
      this.#database.exec('COMMIT');
    } catch (error) {
      if (this.#database.isTransaction) this.#database.exec('ROLLBACK');
      throw error;
    }
  }

  close(): void {
    this.#database.close();
  }
}

function openOrReplace(path: string, kind: SideFileKind, log: Logger): DatabaseSync {
  try {
    return open(path, kind);
  } catch (error) {
    if (isOutOfSpace(error) || isDiskFull(error)) {
      throw new StrataError('disk-full', `could not open ${path}: the disk is full`, { cause: error });
    }
    const aside = `${path}.aside-${Date.now()}`;
    log.error({ err: error, aside }, `could not open ${kind.name}; renaming the file and creating a new one`);
    for (const suffix of ['', '-wal', '-shm']) {
      if (existsSync(path + suffix)) renameSync(path + suffix, aside + suffix);
    }
    return open(path, kind);
  }
}

function open(path: string, { version, schema, addedColumns = [] }: SideFileKind): DatabaseSync {
  closeSync(openSync(path, 'a', 0o600)); // SQLite gives its -wal and -shm files the mode of the database file.
  const database = new DatabaseSync(path);
  try {
    database.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA busy_timeout = 5000');
    const { user_version: found } = database.prepare('PRAGMA user_version').get() as { user_version: number };
    if (found > version) throw new Error(`the file was created by a newer version of Strata (format version ${found})`);
    if (found === 0) database.exec(`BEGIN; ${schema}; PRAGMA user_version = ${version}; COMMIT`);
    const columnNamed = database.prepare('SELECT 1 FROM pragma_table_info(?) WHERE name = ?');
    for (const { table, name, type } of addedColumns) {
      if (columnNamed.get(table, name) === undefined) database.exec(`ALTER TABLE ${table} ADD ${name} ${type}`);
    }
    return database;
  } catch (error) {
    database.close();
    throw error;
  }
}
