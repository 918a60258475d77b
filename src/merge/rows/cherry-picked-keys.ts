/** Determines which rows of a table a cherry-pick selects. */
import type { Client, DatabaseError } from 'pg';
import type { Cells, CherryPickedRows, RowChange } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import { withHint } from '../core/attempt.ts';
import { hasKeyIn, keyColumns } from '../core/by-keys.ts';
import { withDatabaseOwnersPath } from '../core/owners-path.ts';
import type { Side, TablePair } from '../diff/table-pairs.ts';
import { AS_TEXT, readCells, type Table } from '../core/tables.ts';
import { keyOfChange } from './earlier-cherry-picks.ts';

/** The keys that a condition selects are held in memory, if they are fewer than this. */
const KEYS_MAX = 500_000;
/** Matches the SQLSTATE class data_exception. */
export const IS_DATA_EXCEPTION = /^22/;

export interface Selection {
  /** True if each call of `filter` runs a condition again, because it selects too many rows to keep their keys. */
  readonly hasQueries: boolean;
  filter(changes: readonly RowChange[]): Promise<RowChange[]>;
}

/** Returns the selection of a cherry-pick in one table. Undefined if all rows are selected. */
export async function selectPicked(
  { base, theirs }: { readonly base: Client; readonly theirs: Client },
  pair: TablePair,
  picked: readonly CherryPickedRows[] | undefined,
): Promise<Selection | undefined> {
  if (picked === undefined || picked.some(({ keys, where }) => keys === undefined && where === undefined)) {
    return undefined;
  }
  const { name, key } = pair.table;
  const is = `(${key.join(', ')})`;
  const found = new Set<string>();
  const queries: ((among: readonly Cells[]) => Promise<string[]>)[] = [];
  const sides = [
    [theirs, pair.afterTable, pair.after],
    [base, pair.beforeTable, pair.before],
  ] as const;
  for (const where of picked.flatMap((each) => each.where ?? [])) {
    if (key.length === 0)
      throw new StrataError(
        'bad-request',
        `cannot filter the rows of ${name} because it has no key: cherry-pick the whole table`,
      );
    if (where.trim() === '')
      throw new StrataError(
        'bad-request',
        `the condition is empty: specify a condition, or omit it to cherry-pick all of ${name}`,
      );
    for (const [client, table, side] of sides) {
      if (table === undefined) continue;
      const rows = await findKeys(client, table, side, where);
      if (rows.length < KEYS_MAX) for (const row of rows) found.add(row);
      else queries.push((among) => findKeys(client, table, side, where, hasKeyIn(keyColumns(table, key), among)));
    }
  }
  for (const values of picked.flatMap((each) => each.keys ?? [])) {
    const told = JSON.stringify(values);
    if (values.length !== key.length || key.length === 0) {
      throw new StrataError(
        'bad-request',
        `invalid key ${told} for table ${name}: ${key.length === 0 ? 'the table has no key' : `its key is ${is}`}`,
      );
    }
    const row =
      (await findKey(theirs, pair.afterTable, pair.after, key, values)) ??
      (await findKey(base, pair.beforeTable, pair.before, key, values));
    if (row === undefined) throw new StrataError('not-found', `${name} has no row with ${is} = ${told}`);
    found.add(JSON.stringify(row));
  }
  const filter = async (changes: readonly RowChange[]): Promise<RowChange[]> => {
    const keys = changes.map((change) => keyOfChange(pair, change));
    const among = queries.length === 0 ? [] : keys.map((text) => JSON.parse(text) as Cells);
    const more = new Set<string>();
    for (const query of queries) for (const row of await query(among)) more.add(row);
    return changes.filter((_, at) => found.has(keys[at]!) || more.has(keys[at]!));
  };
  return { hasQueries: queries.length > 0, filter };
}

/**
 * Returns the keys, as JSON, of up to `KEYS_MAX` rows that satisfy both the user's SQL condition `where` and `isAmong`.
 */
async function findKeys(
  client: Client,
  table: Table,
  { key, read }: Side,
  where: string,
  isAmong?: string,
): Promise<string[]> {
  const columns = key.map((name) => read?.get(name) ?? name).join(', ');
  // Use the extended query protocol, so that the user's condition cannot add further statements.
  const extended = { rowMode: 'array', types: AS_TEXT, queryMode: 'extended' } as const;
  const text = `SELECT ${columns} FROM ${ownRows(table)} WHERE (${where}\n)
    ${isAmong === undefined ? '' : `AND ${isAmong}`} LIMIT ${KEYS_MAX}`;
  try {
    const { rows } = await withDatabaseOwnersPath(client)(() => client.query<(string | null)[]>({ text, ...extended }));
    return rows.map((row) => JSON.stringify(row));
  } catch (error) {
    throw new StrataError('bad-request', `${JSON.stringify(where)}: ${withHint(error as Error)}`);
  }
}

async function findKey(
  client: Client,
  table: Table | undefined,
  { key, read }: Side,
  names: readonly string[],
  values: readonly string[],
): Promise<Cells | undefined> {
  if (table === undefined) return undefined;
  const text = `SELECT ${key.map((name) => read?.get(name) ?? name).join(', ')} FROM ${ownRows(table)}
    WHERE ${hasKeyIn(keyColumns(table, names), [values])}`;
  try {
    return (await readCells(client, text))[0];
  } catch (error) {
    if (!IS_DATA_EXCEPTION.test((error as DatabaseError).code ?? '')) throw error;
    throw new StrataError(
      'bad-request',
      `invalid key ${JSON.stringify(values)} for table ${table.name}: ${(error as Error).message}`,
    );
  }
}
