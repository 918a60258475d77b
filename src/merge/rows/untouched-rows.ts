/**
 * The fast path for updates and deletes: applies them in one statement, without reading the rows first, wherever the
 * target's cells still equal the base's.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { arrayText, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKey } from '../core/by-keys.ts';
import { type KeyedTable, printsAs } from '../core/row-statements.ts';
import type { Column } from '../core/tables.ts';

export interface CellWrites extends KeyedTable {
  readonly columns: readonly Column[];
  readonly rows: readonly {
    readonly key: Cells;
    /** The values of `columns` in the merge base's version of this row. */
    readonly before: Cells;
    /** Their values in the source's version. Either all rows have them, or all rows are deleted. */
    readonly after?: Cells;
  }[];
}

/**
 * Resolves to the indexes of the rows that were written. The other rows are missing from the target or have different
 * cells there.
 */
export async function writeUntouched(client: Client, { table, key, columns, rows }: CellWrites): Promise<number[]> {
  const isRow = hasKey(
    key,
    'old.',
    key.map((_, at) => `new.k${at}`),
  );
  const isSame = columns.map(({ name }, at) => printsAs(`old.${quoteName(name)}`, `new.b${at}`));
  const updated = rows[0]!.after === undefined ? [] : columns;
  const arrays = new Map([
    ...key.map((_, at) => [`k${at}`, rows.map((row) => row.key[at]!)] as const),
    ...columns.map((_, at) => [`b${at}`, rows.map((row) => row.before[at]!)] as const),
    ...updated.map((_, at) => [`a${at}`, rows.map((row) => row.after![at]!)] as const),
  ]);
  const names = [...arrays.keys()];
  const changes = updated.map(({ name, bareType }, at) => `${quoteName(name)} = new.a${at}::${bareType}`);
  const old = `${ownRows(table)} AS old`;
  const text = `${changes.length === 0 ? `DELETE FROM ${old} USING` : `UPDATE ${old} SET ${changes.join(', ')} FROM`}
    unnest(${names.map((_, at) => `$${at + 1}::text[]`).join(', ')})
      WITH ORDINALITY AS new (${names.join(', ')}, number)
    WHERE ${[isRow, ...isSame].join(' AND ')} RETURNING (new.number - 1)::int`;
  const values = Array.from(arrays.values(), arrayText);
  return (await client.query<[number]>({ text, values, rowMode: 'array' })).rows.map(([at]) => at);
}
