/**
 * Postgres reports only the first unique index that rejects a row, and not the conflicting row. This module finds all
 * such indexes, and the conflicting row in each.
 */
import type { Client } from 'pg';
import { equalityOf, operatorNamed } from '../../postgres/operators.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Explanation } from '../core/conflicts.ts';
import { type KeyedTable, type PlacedCells, sqlOf } from '../core/row-statements.ts';
import { readJson } from '../core/tables.ts';

export interface RefusedRow {
  readonly cells: PlacedCells;
  /** The error message from Postgres. */
  readonly message: string;
}

interface UniqueIndex {
  readonly name: string;
  /** The indexed columns or expressions, as SQL. */
  readonly values: readonly string[];
  readonly operators: readonly string[];
  readonly predicate: string;
  readonly areNullsEqual: boolean;
}

const uniqueIndexes = (oid: number): string => `
  SELECT json_build_object(
    'name', i.relname,
    'values', json_agg(pg_get_indexdef(indexrelid, place, true) ORDER BY place),
    'operators', json_agg(${operatorNamed(equalityOf('indclass[place - 1]'))} ORDER BY place),
    'predicate', COALESCE(pg_get_expr(indpred, indrelid), 'true'), 'areNullsEqual', indnullsnotdistinct)::text
  FROM pg_index JOIN pg_class i ON i.oid = indexrelid CROSS JOIN generate_series(1, indnkeyatts) AS place
  WHERE indrelid = ${oid} AND indisunique AND NOT indisexclusion GROUP BY indexrelid, i.relname ORDER BY i.relname`;

/**
 * Returns, for each of `rows` in order, an explanation of which unique indexes and existing rows it collides with. Must
 * run as the table's owner.
 */
export async function findCollidingRows(
  client: Client,
  keyed: KeyedTable,
  rows: readonly RefusedRow[],
): Promise<(Explanation | undefined)[]> {
  const names = (keyed.key.length === 0 ? keyed.table.columns : keyed.key).map(({ name }) => name);
  const label = keyed.key.length === 0 ? '' : `(${names.join(', ')})=`;
  const shown = `ROW(${names.map((name) => quoteName(name)).join(', ')})`;
  const found = rows.map((): string[] => []);
  for (const { at, other, index } of await findCollisions(
    client,
    keyed,
    rows.map(({ cells }) => cells),
    shown,
  ))
    found[at]!.push(`${label}${other} in ${index}`);
  return found.map((others, at) => {
    if (others.length === 0) return undefined;
    const message = `${rows[at]!.message} Conflicts with: ${others.join(', ')}`;
    return { kind: others.length === 1 ? 'unique' : 'multiple_unique', message };
  });
}

/**
 * Returns pairs of an index into `rows` and the key of an existing row that collides with it. The table's key must be a
 * single column.
 */
export async function findCollidingKeys(
  client: Client,
  keyed: KeyedTable,
  rows: readonly PlacedCells[],
): Promise<(readonly [at: number, key: string])[]> {
  const found = await findCollisions(client, keyed, rows, quoteName(keyed.key[0]!.name));
  return found.map(({ at, other }) => [at, other]);
}

/**
 * Finds the existing rows that collide with `rows` in a unique index. `shown` is the SQL expression that identifies
 * such a row.
 */
async function findCollisions(client: Client, keyed: KeyedTable, rows: readonly PlacedCells[], shown: string) {
  const found: { at: number; other: string; index: string }[] = [];
  for (const index of await readJson<UniqueIndex>(client, uniqueIndexes(keyed.table.oid))) {
    await client.query('SAVEPOINT looking');
    try {
      const text = inTheWay(keyed, index, rows, shown);
      const others = await client.query<[number, string]>({ text, rowMode: 'array' });
      for (const [at, other] of others.rows) found.push({ at, other, index: index.name });
    } catch {
      // The query fails if the index covers a generated column, whose value is unknown until the row is written. Skip
      // that index.
    }
    await client.query('ROLLBACK TO looking; RELEASE looking');
  }
  return found;
}

function inTheWay({ table, key }: KeyedTable, index: UniqueIndex, rows: readonly PlacedCells[], shown: string): string {
  const names = table.columns.map(({ name }) => quoteName(name));
  const given = rows.map((cells, at) => {
    const typed = table.columns.map(({ type }, place) => `(${sqlOf(cells.get(place) ?? null)})::${type}`);
    return `(${at}, ${typed.join(', ')})`;
  });
  const columns = `${shown}::text AS row, ${index.values.map((value, at) => `${value} AS v${at}`).join(', ')}`;
  const isSame = index.operators.map((operator, at) => {
    const isEqual = `new.v${at} ${operator} old.v${at}`;
    return index.areNullsEqual ? `(${isEqual} OR new.v${at} IS NULL AND old.v${at} IS NULL)` : isEqual;
  });
  return `SELECT " number", old.row
    FROM (
      SELECT " number", ${columns}
      FROM (VALUES ${given.join(', ')}) AS given (" number", ${names.join(', ')})
      WHERE ${index.predicate}) AS new
    JOIN (SELECT ${columns} FROM ${ownRows(table)} WHERE ${index.predicate}) AS old
      ON ${isSame.join(' AND ')} ${key.length === 0 ? '' : 'AND new.row IS DISTINCT FROM old.row'}`;
}
