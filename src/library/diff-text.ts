/** Formats a row diff as text, for `strata branches diff` and for the report of a failed test. */
import { countRows } from '../api/v2/client-helpers.ts';
import type { NamedCells, RowDifference, TableDifference } from '../api/v2/diffs.ts';
import { formatTable } from '../base/format.ts';

export const NO_DIFFERENCE = 'the rows are the same';

export function diffText({ databases }: RowDifference): string {
  const several = databases.length > 1;
  const parts = databases.flatMap(({ name, notes, tables, sequences }) => {
    const lines = [
      ...(tables.length === 0
        ? []
        : [formatTable(['TABLE', 'INSERTED', 'UPDATED', 'DELETED', 'NOTE'], tables.map(lineOf))]),
      ...sequences.map((each) => `sequence ${each.schema_name}.${each.name}: ${each.before} → ${each.after}`),
      ...notes,
      ...tables.filter(({ rows }) => rows.length > 0).map(rowsOf),
    ];
    if (lines.length === 0) return [];
    return [...(several ? [`database ${name}`] : []), ...lines];
  });
  return parts.length === 0 ? NO_DIFFERENCE : parts.join('\n');
}

function lineOf(table: TableDifference): string[] {
  const counts = [table.inserted_rows, table.updated_rows, table.deleted_rows];
  const notes = [...table.notes, ...(table.read_whole === undefined ? [] : [`full scan: ${table.read_whole}`])];
  return [
    `${table.schema_name}.${table.name}`,
    ...counts.map((count) => (count === 0 ? '-' : String(count))),
    notes.join('; '),
  ];
}

/**
 * Lists a table's changed rows: `+` for an insert, `-` for a delete, and `~` with the key and changed cells for an
 * update.
 */
function rowsOf({ schema_name: schema, name, key, rows, ...counts }: TableDifference): string {
  const more = countRows(counts) - rows.length;
  const lines = rows.map(({ before, after }) => {
    if (before === undefined) return `  + ${cells(after!)}`;
    if (after === undefined) return `  - ${cells(before)}`;
    const changed = Object.keys(after).filter((column) => after[column] !== before[column]);
    const changes = changed.map((column) => `${column}: ${cellText(before[column]!)} → ${cellText(after[column]!)}`);
    return `  ~ ${cells(Object.fromEntries(key.map((column) => [column, before[column]!])))}  ${changes.join(', ')}`;
  });
  return [`\n${schema}.${name}`, ...lines, ...(more > 0 ? [`  … and ${more} more`] : [])].join('\n');
}

function cells(row: NamedCells): string {
  return Object.entries(row)
    .map(([column, value]) => `${column}=${cellText(value)}`)
    .join(' ');
}

export function cellText(value: string | null): string {
  if (value === null) return 'NULL';
  if (/^[\w.:+-]+$/.test(value) && value !== 'NULL') return value;
  // JSON leaves the control characters from U+007F on as they are, and terminals obey some of them.
  return JSON.stringify(value).replace(/\p{Cc}/gu, (character) => `\\u00${character.charCodeAt(0).toString(16)}`);
}
