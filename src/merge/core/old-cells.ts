/** What rows have in a column that is younger than they are: so the other side's rows get the same, and only what differs from it has been written. */
import { literal } from '../../postgres/sql-text.ts';
import type { Column, Table } from './tables.ts';

/** As Postgres writes one: a string with its type, a number, or a truth. */
const CONSTANT = /^(?:('(?:[^']|'')*'|NULL)::[^']+|([\d.]+|true|false))$/;

export const NO_VALUE = 'NULL::text';

/**
 * SQL for any of the databases, of a column that `table` has got since it was `before`. Undefined: its default has made a value for each row.
 *
 * Postgres keeps the value until the table's files are made anew. From then on the default is all that tells.
 */
export function oldCellOf(before: Table | undefined, table: Table, column: Column): string | undefined {
  if (column.missing !== null) return `${literal(column.missing)}::text`;
  if (column.default === null || (hasOldFile(before, table) && column.isBack === undefined)) return NO_VALUE;
  return constantDefaultOf(column);
}

/** SQL for any of the databases. Undefined if the column has no default, or one that is not a constant. */
export function constantDefaultOf(column: Column): string | undefined {
  const [, text, constant = text] = CONSTANT.exec(column.default ?? '') ?? [];
  // A type with a schema is a user's, which the others may not have.
  const type = [column.type, column.bareType].find((each) => !each.includes('.')) ?? 'text';
  return constant === undefined ? undefined : constant === 'NULL' ? NO_VALUE : `${constant}::${type}`;
}

/** The tables before a merge that is undone. Rows that were made since get the default in a column that comes back. */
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
