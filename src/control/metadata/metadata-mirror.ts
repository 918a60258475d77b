/**
 * An in-memory SQLite copy of the metadata that is stored in Postgres (postgres-database.ts). Only one platform writes
 * that database, so its reads need not go to the server.
 *
 * Writes run here first. Triggers turn each changed row into a statement that makes the same change on the server. The
 * server thus stores the values that SQLite computed, including generated IDs, and the two cannot differ in how they
 * evaluate SQL.
 *
 * History tables grow without bound, so they exist only on the server. No mirrored table may reference one, and no
 * statement may read one while it writes a mirrored table.
 */
import assert from 'node:assert/strict';
import type { DatabaseSync, SQLInputValue, StatementSync } from 'node:sqlite';
import { type RowListener, trackRows } from './changes/row-tracking.ts';
import { type Parameters, writtenTable } from './metadata-database.ts';
import { emptyDatabase, tablesOf } from './postgres-schema.ts';
import type { Statement } from './postgres-pipeline.ts';
import { SqliteStatements } from './sqlite-statements.ts';

const HISTORY_TABLE = /^(?:operations$|audit_|consumption_)/;

/** Raises a table's identity sequence to a value that SQLite generated, so that the value is never used again. */
const ADVANCE_IDENTITY = `SELECT setval(counter, greatest(?3, pg_sequence_last_value(counter)))
  FROM CAST(pg_get_serial_sequence(?1, ?2) AS regclass) AS counter`;

interface Table {
  readonly name: string;
  readonly columns: readonly string[];
  /** The columns of the primary key. Empty if the table has none. */
  readonly key: readonly string[];
  readonly hasIdentity: boolean;
}

export class MetadataMirror {
  readonly #database: DatabaseSync;
  readonly #statements: SqliteStatements;
  readonly #tables: readonly Table[];
  /** The changes that the running statement has made, as statements for the server. */
  #changes: Statement[] = [];

  /** `load` must copy the server's rows into all tables of the database that it is given. */
  constructor(migrations: readonly string[], load: (database: DatabaseSync) => void) {
    const database = emptyDatabase(migrations);
    for (const name of tablesOf(database)) if (HISTORY_TABLE.test(name)) database.exec(`DROP TABLE ${name}`);
    load(database);
    this.#database = database;
    this.#statements = new SqliteStatements(database);
    this.#tables = tablesOf(database).map((name) => describe(database, name));
    for (const table of this.#tables) {
      this.#capture(table, 'INSERT', ['new'], (row) => insertion(table, row));
      this.#capture(table, 'UPDATE', ['old', 'new'], (before, after) => update(table, before, after));
      this.#capture(table, 'DELETE', ['old'], (row) => [deletion(table, row)]);
    }
  }

  /** Returns false if the statement names a table that only the server has. */
  canRun(sql: string): boolean {
    try {
      this.#statements.prepare(sql);
      return true;
    } catch (error) {
      if (!(error as Error).message.startsWith('no such table')) throw error;
      const written = writtenTable(sql);
      assert(!this.#tables.some(({ name }) => name === written), `a write to ${written} reads no history table`);
      return false;
    }
  }

  /**
   * Runs a statement on the in-memory SQLite mirror. Returns its result, and the statements that make the same changes
   * on the Postgres server.
   */
  execute<T>(sql: string, run: (statement: StatementSync) => T): readonly [result: T, changes: readonly Statement[]] {
    this.#changes = [];
    return [run(this.#statements.prepare(sql)), this.#changes];
  }

  trackRows(listener: RowListener): void {
    trackRows(this.#database, listener);
  }

  begin(): void {
    this.#database.exec('BEGIN');
  }

  commit(): void {
    this.#database.exec('COMMIT');
  }

  rollback(): void {
    if (this.#database.isTransaction) this.#database.exec('ROLLBACK');
  }

  close(): void {
    this.#database.close();
  }

  #capture(
    { name, columns }: Table,
    event: 'INSERT' | 'UPDATE' | 'DELETE',
    rows: readonly ('old' | 'new')[],
    statementsFor: (first: Parameters, second: Parameters) => readonly Statement[],
  ): void {
    const trigger = `capture_${event}_${name}`;
    this.#database.function(trigger, { varargs: true }, (...values: SQLInputValue[]) => {
      this.#changes.push(...statementsFor(values.slice(0, columns.length), values.slice(columns.length)));
      return null;
    });
    const values = rows.flatMap((row) => columns.map((column) => `${row}."${column}"`)).join(', ');
    this.#database.exec(`CREATE TRIGGER ${trigger} AFTER ${event} ON ${name} BEGIN SELECT ${trigger}(${values}); END`);
  }
}

function describe(database: DatabaseSync, name: string): Table {
  const columns = database.prepare('SELECT name, pk FROM pragma_table_info(?)').all(name);
  const { sql } = database.prepare('SELECT sql FROM sqlite_schema WHERE name = ?').get(name)!;
  return {
    name,
    columns: columns.map((column) => column['name'] as string),
    key: columns.flatMap((column) => (column['pk'] === 0 ? [] : (column['name'] as string))),
    hasIdentity: (sql as string).includes('AUTOINCREMENT'),
  };
}

function insertion({ name, columns, key, hasIdentity }: Table, row: Parameters): Statement[] {
  const names = columns.map((column) => `"${column}"`).join(', ');
  const insert = { sql: `INSERT INTO ${name} (${names}) VALUES (${row.map(() => '?').join(', ')})`, parameters: row };
  if (!hasIdentity) return [insert];
  return [insert, { sql: ADVANCE_IDENTITY, parameters: [name, key[0]!, row[columns.indexOf(key[0]!)]!] }];
}

function update(table: Table, before: Parameters, after: Parameters): Statement[] {
  const changed = [...table.columns.keys()].filter((index) => before[index] !== after[index]);
  if (changed.length === 0) return [];
  const assignments = changed.map((index) => `"${table.columns[index]}" = ?`).join(', ');
  const where = conditionFor(table, before);
  const parameters = [...changed.map((index) => after[index]!), ...where.parameters];
  return [{ sql: `UPDATE ${table.name} SET ${assignments} WHERE ${where.sql}`, parameters }];
}

function deletion(table: Table, row: Parameters): Statement {
  const { sql, parameters } = conditionFor(table, row);
  return { sql: `DELETE FROM ${table.name} WHERE ${sql}`, parameters };
}

/** Returns a condition that selects exactly one row, even in a table that has no key and contains duplicates. */
function conditionFor({ name, columns, key }: Table, row: Parameters): Statement {
  const compared = (key.length > 0 ? key : columns).map((column) => ({ column, value: row[columns.indexOf(column)]! }));
  const sql = compared.map(({ column, value }) => `"${column}" ${value === null ? 'IS NULL' : '= ?'}`).join(' AND ');
  return {
    sql: key.length > 0 ? sql : `ctid = (SELECT ctid FROM ${name} WHERE ${sql} LIMIT 1)`,
    parameters: compared.map(({ value }) => value).filter((value) => value !== null),
  };
}
