/**
 * The identities that tables and columns have in a logically followed server. Following creates a table again when its
 * source rewrites it, which changes its OID and closes the gaps between its column numbers. The follower's state
 * (follow/logical/branch-state.ts) commits together with the tables, and has their identities in the source.
 */
import type { Client } from 'pg';
import { FOLLOW_STATE, hasFollowState } from '../../api/follow/state-table.ts';
import { relationKey, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { keyOf, type Relation, type Table } from './catalog.ts';

/** Adds `origin` to the relations and columns. Returns the tables unchanged if the database is not followed. */
export async function withOrigins(client: Client, tables: Table[]): Promise<Table[]> {
  if (!(await hasFollowState(client))) return tables;
  const { rows } = await client.query<{ value: string }>(
    `SELECT value FROM ${FOLLOW_STATE} WHERE starts_with(key, $1)`,
    [`object ${relationKey(0).slice(0, -1)}`],
  );
  const followed = new Map(
    rows
      .flatMap(({ value }) => (JSON.parse(value) as SchemaObject).table ?? [])
      .map((table) => [keyOf({ schema: table.schema, name: table.ownName }), table]),
  );
  const located = (relation: Relation): Relation => ({ ...relation, origin: followed.get(keyOf(relation))?.oid });
  return tables.map((table) => {
    const theirs = followed.get(keyOf(table));
    const numbers = new Map(theirs?.columns.map(({ name, number }) => [name, number]));
    const columns = table.columns.map((column) => ({ ...column, origin: numbers.get(column.name) }));
    return { ...table, origin: theirs?.oid, tree: table.tree.map(located), columns };
  });
}

/** Compares tables by their origins if both have one. A table loses its origin when following ends. */
export function isSameTable(a: Pick<Relation, 'oid' | 'origin'>, b: Pick<Relation, 'oid' | 'origin'>): boolean {
  return a.origin !== undefined && b.origin !== undefined ? a.origin === b.origin : a.oid === b.oid;
}

/** Compares two columns of the same table. */
export function isSameColumn(a: NumberedColumn, b: NumberedColumn): boolean {
  return a.origin !== undefined && b.origin !== undefined ? a.origin === b.origin : a.number === b.number;
}

/** Returns a function that finds the item whose table is the given one. */
export function finderOf<T>(
  items: readonly T[],
  tableOf: (item: T) => Pick<Relation, 'oid' | 'origin'>,
): (table: Pick<Relation, 'oid' | 'origin'>) => T | undefined {
  const byOid = new Map(items.map((item) => [tableOf(item).oid, item]));
  const byOrigin = new Map(items.map((item) => [tableOf(item).origin, item]));
  return (table) =>
    [byOrigin.get(table.origin), byOid.get(table.oid)].find((item) => item && isSameTable(tableOf(item), table));
}

interface NumberedColumn {
  readonly number: number;
  readonly origin?: number | undefined;
}
