/** Helpers for finding the changes in one column of a table. */
import type { RowChange } from '../../api/row-comparison.ts';
import type { Table } from './tables.ts';

/**
 * Returns the table reduced to its key and `column`, so that changes in other columns are ignored. Undefined if the
 * table has no such stored column.
 */
export function withoutOthers(table: Table, column: string): Table | undefined {
  if (!table.columns.some(({ name }) => name === column)) return undefined;
  return {
    ...table,
    columns: table.columns.filter(({ name }) => name === column || table.key?.includes(name) === true),
  };
}

/** Returns true if the change puts a new non-null value into the cell at index `at`. */
export function isNewValue(change: RowChange, at: number): boolean {
  if (change.kind === 'delete') return false;
  return change.after[at] !== null && change.after[at] !== (change.kind === 'update' ? change.before[at] : null);
}
