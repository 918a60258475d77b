/**
 * Translates what earlier merges recorded about tables to the current OIDs and attribute numbers. A table or column
 * that was recreated since, or that belongs to another branch, is matched by name.
 */
import type { Client } from 'pg';
import type { EarlierTable, MergeSide, RememberedTable } from '../../api/row-comparison.ts';
import { RenumberedKey } from './renumber.ts';
import type { Table } from '../core/tables.ts';

export function namesOf({ schema, name, columns }: Table): NonNullable<RememberedTable['names']> {
  return { schema, name, columns: Object.fromEntries(columns.map((each) => [each.number, each.name])) };
}

/**
 * Returns the records of the rows that earlier merges cherry-picked or renumbered, translated to the tables' current
 * OIDs and attribute numbers. Records of dropped tables are omitted.
 */
export async function asOfNow(
  earlier: readonly EarlierTable[],
  tables: Readonly<Record<MergeSide | 'base', readonly Table[]>>,
  base: Client,
): Promise<EarlierTable[]> {
  const found: EarlierTable[] = [];
  for (const each of earlier) {
    const { side, names, picked, renumbered } = each;
    const into = find(tables[side], each.isOfOthers === true ? undefined : each.oid, names);
    const from = renumbered && find(tables[side === 'ours' ? 'theirs' : 'ours'], renumbered.source.oid, names);
    if (into !== undefined && picked !== undefined) {
      const numberOf = (number: number): number => into.numberOf(number, names?.columns[number]);
      const now = { ...picked, key: picked.key.map(numberOf), columns: picked.columns?.map(numberOf) ?? [] };
      found.push({ side, oid: into.table.oid, picked: now });
    }
    const ours = side === 'ours' ? into : from;
    if (renumbered === undefined || ours === undefined) continue;
    const name = names?.columns[renumbered.column];
    const column = into?.numberOf(renumbered.column, name) ?? 0;
    const source = { oid: from?.table.oid ?? 0, column: from?.numberOf(renumbered.source.column, name) ?? 0 };
    let { ids } = renumbered;
    if (each.isOfLater === true) {
      const table = tables.base.find(({ schema, name }) => schema === ours.table.schema && name === ours.table.name);
      const key = table?.columns.find(({ name }) => name === table.key?.[0]);
      const known = key && (await new RenumberedKey(base, undefined, table!, key).taken(ids.map(([id]) => id)));
      ids = ids.filter(([id]) => known?.has(id) === true);
    }
    if (ids.length > 0) found.push({ ...each, oid: into?.table.oid ?? 0, renumbered: { column, source, ids } });
  }
  return found;
}

function find(tables: readonly Table[], oid: number | undefined, names: RememberedTable['names']) {
  const table =
    tables.find((each) => each.oid === oid) ??
    tables.find(({ schema, name }) => schema === names?.schema && name === names.name);
  if (table === undefined) return undefined;
  const numberOf = (number: number, name: string | undefined): number =>
    table.oid === oid && table.columns.some((each) => each.number === number)
      ? number
      : (table.columns.find((each) => each.name === name)?.number ?? 0);
  return { table, numberOf };
}
