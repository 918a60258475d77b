/**
 * The fast path for updates: applies them in one statement, without reading the rows first, wherever the target's cells
 * still equal the base's.
 */
import type { Client } from 'pg';
import { arrayText, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKey, type KeyColumn } from '../core/by-keys.ts';
import { printsAs } from '../core/row-statements.ts';
import type { Column, Table } from '../core/tables.ts';

export interface CellUpdates {
  readonly table: Table;
  readonly key: readonly KeyColumn[];
  readonly columns: readonly Column[];
  readonly rows: readonly {
    readonly key: readonly (string | null)[];
    /**
     * The values of `columns` in the merge base's version of this row. `after` has the values in the source's version.
     */
    readonly before: readonly (string | null)[];
    readonly after: readonly (string | null)[];
  }[];
}

/**
 * Resolves to the indexes of the rows that were written. The other rows are missing from the target or have different
 * cells there.
 */
export async function updateUntouched(
  client: Client,
  { table, key, columns, rows }: CellUpdates,
): Promise<ReadonlySet<number>> {
  const isRow = hasKey(
    key,
    'old.',
    key.map((_, at) => `new.k${at}`),
  );
  const changes = columns.map(({ name, bareType }, at) => `${quoteName(name)} = new.a${at}::${bareType}`);
  const isSame = columns.map(({ name }, at) => printsAs(`old.${quoteName(name)}`, `new.b${at}`));
  const names = [...key.map((_, at) => `k${at}`), ...columns.flatMap((_, at) => [`b${at}`, `a${at}`])];
  const values = [
    ...key.map((_, at) => rows.map((row) => row.key[at]!)),
    ...columns.flatMap((_, at) => [rows.map((row) => row.before[at]!), rows.map((row) => row.after[at]!)]),
  ];
  const text = `UPDATE ${ownRows(table)} AS old SET ${changes.join(', ')}
    FROM unnest(${names.map((_, at) => `$${at + 1}::text[]`).join(', ')})
      WITH ORDINALITY AS new (${names.join(', ')}, number)
    WHERE ${[isRow, ...isSame].join(' AND ')} RETURNING (new.number - 1)::int`;
  const written = await client.query<[number]>({ text, values: values.map(arrayText), rowMode: 'array' });
  return new Set(written.rows.map(([at]) => at));
}
