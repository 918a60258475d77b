/** Reports the keys of the rows that statements write, including those that a foreign key deletes. */
import type { DatabaseSync, SQLInputValue } from 'node:sqlite';
import { tablesOf } from '../postgres-schema.ts';

export interface TableShape {
  readonly name: string;
  readonly columns: readonly string[];
  /** The columns that identify a row. In a table without a primary key, several rows can share their values. */
  readonly key: readonly string[];
}

/**
 * Called for a written row, even if its transaction later rolls back. A *routine* write is one that an idle platform
 * makes too. The listener must not use the database.
 */
export type RowListener = (table: string, key: readonly SQLInputValue[], isRoutine: boolean) => void;

export const ROUTINE_TABLE = 'consumption_periods';
const ROUTINE_COLUMNS = ['api_keys.last_used_at', 'api_keys.last_used_from_addr'];
/** Postgres generates the primary key of these tables, so the writer of a row knows only its unique `id`. */
const KEYED_BY_ID = ['operations', 'audit_entries'];

export function shapesOf(database: DatabaseSync): TableShape[] {
  const namesIn = (table: string, clause: string): string[] =>
    database
      .prepare(`SELECT name FROM pragma_table_info(?) ${clause}`)
      .all(table)
      .map(({ name }) => name as string);
  return tablesOf(database).map((name) => {
    const columns = namesIn(name, 'ORDER BY cid');
    const key = KEYED_BY_ID.includes(name) ? ['id'] : namesIn(name, 'WHERE pk > 0 ORDER BY pk');
    return { name, columns, key: key.length > 0 ? key : columns.slice(0, 1) };
  });
}

/** Adds triggers to all tables. They belong to the connection, and are not stored in the file. */
export function trackRows(database: DatabaseSync, listener: RowListener): TableShape[] {
  database.function('row_written', { varargs: true }, (table, isRoutine, ...key) => {
    listener(table as string, key, table === ROUTINE_TABLE || isRoutine === 1);
    return null;
  });
  const shapes = shapesOf(database);
  for (const { name, columns, key } of shapes) {
    const report = (row: string, isRoutine = '0') => `row_written('${name}', ${isRoutine}, ${listOf(key, row)})`;
    const isSame = (some: readonly string[]) => `((${listOf(some, 'old.')}) IS (${listOf(some, 'new.')}))`;
    const isRoutine = isSame(columns.filter((column) => !ROUTINE_COLUMNS.includes(`${name}.${column}`)));
    const selections = {
      INSERT: report('new.'),
      UPDATE: `${report('old.', '1')}, ${report('new.', isRoutine)} WHERE NOT ${isSame(columns)}`,
      DELETE: report('old.'),
    };
    for (const [event, list] of Object.entries(selections)) {
      database.exec(`CREATE TEMP TRIGGER track_${event}_${name} AFTER ${event} ON ${name} BEGIN SELECT ${list}; END`);
    }
  }
  return shapes;
}

/** Returns column names as a list for SQL. */
export function listOf(columns: readonly string[], prefix = ''): string {
  return columns.map((column) => `${prefix}"${column}"`).join(', ');
}
