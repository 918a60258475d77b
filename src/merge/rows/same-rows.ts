/**
 * Finds rows that both sides inserted under different surrogate keys, usually by running the same migration. Two rows
 * are the same if they collide in a unique index, and all their other cells except timestamps are equal.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import { type Column, readCells, type Table } from '../core/tables.ts';
import { readInGroups, sized } from '../core/wide-rows.ts';
import type { TablePair } from '../diff/table-pairs.ts';
import { findCollidingKeys } from './unique-collisions.ts';

/**
 * Returns the table's key column if it is a surrogate key: a single column that is a UUID or comes from a sequence, in
 * a table that also has another unique index. Otherwise returns undefined.
 */
export async function surrogateKeyOf(ours: Client, pair: TablePair, target: Table): Promise<Column | undefined> {
  const [name, ...others] = pair.table.key;
  const column = target.columns.find((each) => each.name === name);
  if (column === undefined || others.length > 0 || target.constrained.every((each) => each === name)) return undefined;
  return column.bareType === 'uuid' || (await sequenceOf(ours, target, column)) !== undefined ? column : undefined;
}

/** Maps the key of each of the source's `inserted` rows to the key of the same new row in the target. */
export async function findSameRows(
  sides: { readonly base: Client; readonly ours: Client },
  pair: TablePair,
  target: Table,
  inserted: readonly Cells[],
): Promise<[theirs: string, ours: string][]> {
  const { columns, key } = pair.table;
  const keyAt = columns.indexOf(key[0]!);
  const shared = target.columns.flatMap((column, place) => {
    const at = columns.indexOf(column.name);
    return at < 0 || at === keyAt ? [] : [{ ...column, place, at }];
  });
  const keyed = { table: target, key: keyColumns(target, key) };
  const rows = inserted.map((row) => new Map(shared.map(({ place, at }) => [place, row[at]!])));
  const candidates = await findCollidingKeys(sides.ours, keyed, rows);
  if (candidates.length === 0) return [];
  const ids = [...new Set(candidates.map(([, id]) => id))].map((id) => [id]);
  const rowsIn = (table: Table, some: readonly Cells[]): string =>
    `${ownRows(table)} WHERE ${hasKeyIn(keyColumns(table, key), some)}`;
  const compared = shared.filter(
    ({ name, bareType }) => !bareType.startsWith('timestamp') && !pair.ownColumns.includes(name),
  );
  const { beforeTable } = pair;
  const old =
    beforeTable && (await readCells(sides.base, `SELECT ${quoteName(key[0]!)} FROM ${rowsIn(beforeTable, ids)}`));
  const oldIds = new Set(old?.flat());
  const byId = Map.groupBy(candidates, ([, id]) => id);
  const same = new Set<(typeof candidates)[number]>();
  const read = sized([...keyed.key, ...compared]);
  for await (const [, present] of readInGroups(sides.ours, read, ids, (some) => rowsIn(target, some))) {
    for (const [id, ...cells] of present) {
      for (const candidate of oldIds.has(id!) ? [] : (byId.get(id!) ?? [])) {
        if (compared.every(({ at }, place) => inserted[candidate[0]]![at] === cells[place])) same.add(candidate);
      }
    }
  }
  return candidates.filter((each) => same.has(each)).map(([index, id]) => [inserted[index]![keyAt]!, id]);
}
