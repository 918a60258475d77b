/**
 * Determines the value that existing rows got when one side of a merge added a column. The other side's rows get the
 * same value, and only cells that differ from it count as written.
 */
import { literal } from '../../postgres/sql-text.ts';
import type { Column, Table } from './tables.ts';

/** Matches a constant as Postgres prints it: a string with a cast, a number or a boolean. */
const CONSTANT = /^(?:('(?:[^']|'')*'|NULL)::[^']+|([\d.]+|true|false))$/;

export const NO_VALUE = 'NULL::text';

/**
 * Returns SQL for the value that existing rows got when `column` was added to `table`. `before` is the table's earlier
 * version. The SQL is valid in the merge's base, source and target. Returns undefined if the column's default computed
 * a separate value for each row.
 *
 * Postgres keeps this initial value in the catalog until the table is rewritten. After a rewrite, it can only be
 * inferred from the default.
 */
export function oldCellOf(before: Table | undefined, table: Table, column: Column): string | undefined {
  if (column.missing !== null) return `${literal(column.missing)}::text`;
  if (column.default === null || (hasOldFile(before, table) && column.isBack === undefined)) return NO_VALUE;
  return constantDefaultOf(column);
}

/**
 * Returns the column's constant default as SQL that is valid in the merge's base, source and target. Undefined if there
 * is no default or it is not constant.
 */
export function constantDefaultOf(column: Column): string | undefined {
  const [, text, constant = text] = CONSTANT.exec(column.default ?? '') ?? [];
  // Avoid schema-qualified types: they are user-defined, and the merge's other databases may lack them.
  const type = [column.type, column.bareType].find((each) => !each.includes('.')) ?? 'text';
  return constant === undefined ? undefined : constant === 'NULL' ? NO_VALUE : `${constant}::${type}`;
}

/**
 * Prepares the undo of a merge that dropped columns. Returns the tables from before that merge (`before`), with
 * `isBack` set on each column that the undo restores. In rows that were inserted after the merge, a restored column
 * gets its default.
 */
export function withColumnsBack(after: readonly Table[], before: readonly Table[]): Table[] {
  return before.map((table) => {
    const left = after.find(({ oid }) => oid === table.oid)?.columns;
    const isBack = ({ name }: Column): boolean => left?.every((each) => each.name !== name) === true;
    return {
      ...table,
      columns: table.columns.map((each) => (isBack(each) ? { ...each, missing: null, isBack: true } : each)),
    };
  });
}

export function hasOldFile(before: Table | undefined, table: Table): boolean {
  return table.parts.some(({ relfilenode }) => before?.parts.some((part) => part.relfilenode === relfilenode));
}
