/**
 * Explains conflicts that a changed key caused. To a merge, a key change is a delete and an insert. If the other side
 * updated the old row, the conflict's message names the probable new key.
 */
import type { Client } from 'pg';
import { abbreviated, SHOWN_LENGTH_MIN } from '../../api/merge/long-values.ts';
import type { Cells, RowChange } from '../../api/row-comparison.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import type { Explanation } from '../core/conflicts.ts';
import { lineOf } from '../core/row-statements.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { readCells, type Table } from '../core/tables.ts';

/**
 * Maximum number of target rows to search for a row whose key has changed. No index can find rows by their non-key
 * cells.
 */
const SEARCHED_ROWS_MAX = 100_000;
const FOUND_ROWS_MAX = 5000;

type OldChange = Exclude<RowChange, { kind: 'insert' }>;

/**
 * Checks whether row conflicts were caused by a changed key, and returns an explanation or undefined for each of
 * `changes`. These are the source's deletes of rows that the target changed, and its updates of rows that the target
 * lacks. `inserted` has the source's new rows. A row's key counts as changed if exactly one new row equals it in all
 * other columns. The deletes may be abbreviated to `SHOWN_LENGTH_MIN`.
 */
export async function findMoves(
  { base, ours }: { readonly base: Client; readonly ours: Client },
  { pair, target }: { readonly pair: TablePair; readonly target: Table },
  changes: readonly OldChange[],
  inserted: Iterable<Cells>,
): Promise<(Explanation | undefined)[]> {
  const { columns, key } = pair.table;
  const isCompared = (name: string): boolean =>
    [target, pair.beforeTable].every((table) => table?.columns.some((column) => column.name === name));
  const rest = columns.filter((name) => !key.includes(name) && isCompared(name));
  if (rest.length === 0) return [];
  const cellsOf = (row: Cells, names: readonly string[]): Cells => names.map((name) => row[columns.indexOf(name)]!);
  const lineOfRow = (row: Cells): string =>
    JSON.stringify(cellsOf(row, rest).map((cell) => abbreviated(cell, SHOWN_LENGTH_MIN)));

  const newInOurs = async (rows: readonly Cells[]): Promise<Cells[]> => {
    if (rows.length === 0) return [];
    const distinct = [...new Map(rows.map((row) => [lineOfRow(row), JSON.stringify(cellsOf(row, rest))]))];
    const names = key.map((name) => quoteName(name)).join(', ');
    const line = lineOf(rest.map((name) => quoteName(name)));
    const found = await readCells(
      ours,
      `SELECT " number" - 1, ${names}
       FROM (SELECT ${line} AS " line", ${names} FROM ${ownRows(target)} LIMIT ${SEARCHED_ROWS_MAX}) AS lines
         JOIN unnest(${arrayLiteral(distinct.map(([, whole]) => whole))}::text[])
           WITH ORDINALITY AS wanted (" line", " number") USING (" line")
       LIMIT ${FOUND_ROWS_MAX}`,
    );
    if (found.length === 0) return [];
    const isFound = hasKeyIn(
      keyColumns(pair.beforeTable!, key),
      found.map((row) => row.slice(1)),
    );
    const old = await readCells(base, `SELECT ${names} FROM ${ownRows(pair.beforeTable!)} WHERE ${isFound}`);
    const oldKeys = new Set(old.map((row) => JSON.stringify(row)));
    return found
      .filter((row) => !oldKeys.has(JSON.stringify(row.slice(1))))
      .map((row) => row.with(0, distinct[Number(row[0])]![0]));
  };
  const missing = changes.flatMap(({ kind, before }) => (kind === 'update' ? [before] : []));
  const newInTheirs = new Map(changes.map(({ before }): [string, Cells[]] => [lineOfRow(before), []]));
  for (const row of inserted) {
    const line = lineOfRow(row);
    const alike = newInTheirs.get(line);
    if (alike !== undefined && alike.length < 2) alike.push([line, ...cellsOf(row, key)]);
  }
  const moved = {
    delete: newInTheirs,
    update: Map.groupBy(await newInOurs(missing), ([line]) => line),
  };
  return changes.map(({ kind, before }) => {
    const [row, another] = moved[kind].get(lineOfRow(before)) ?? [];
    if (row === undefined || another !== undefined) return undefined;
    const [where, both] = kind === 'delete' ? ['source', 'ours'] : ['target', 'theirs'];
    const to = `(${key.join(', ')}) = (${row.slice(1).join(', ')})`;
    const message =
      `the key of this row changed to ${to} in the ${where} branch: apply the row's update there too; ` +
      `resolving with ${both} keeps the row under both keys`;
    return { kind: 'key_changed', message };
  });
}
