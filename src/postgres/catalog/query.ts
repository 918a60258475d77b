/** Builds typed queries of the catalog from named SQL expressions. It has no I/O of its own, and runs in a browser. */
import type { Client } from 'pg';

declare const VALUE: unique symbol;

/** An SQL expression whose value, as JSON, has the type `T`. */
export type Sql<T> = string & { readonly [VALUE]: T };

/** What a query selects: one value, or an object with these fields. */
export type Selection = Sql<unknown> | Readonly<Record<string, Sql<unknown>>>;

export type Selected<S> = S extends Sql<infer T> ? T : { readonly [K in keyof S]: Selected<S[K]> };

export interface Filter {
  readonly where?: string;
  readonly orderBy?: string;
  readonly limit?: number;
}

export interface Query<Row> {
  /** The SELECT statement, with a column for each field. */
  readonly text: string;
  /** A SELECT statement that has each row as JSON, in the column `value`. */
  readonly json: string;
  /** The expressions that make the query a field or a condition of another one. */
  readonly all: Sql<Row[]>;
  readonly first: Sql<Row | null>;
  readonly exists: Sql<boolean>;
}

export type RowOf<Q> = Q extends Query<infer Row> ? Row : never;

export function sql<T>(expression: string): Sql<T> {
  return `(${expression})` as Sql<T>;
}

export function not(condition: Sql<boolean>): Sql<boolean> {
  return sql(`NOT ${condition}`);
}

export function pick<T, K extends keyof T & string>(properties: T, ...names: K[]): Pick<T, K> {
  return Object.fromEntries(names.map((name) => [name, properties[name]])) as Pick<T, K>;
}

/** A row must meet both conditions. The order of `filter` replaces that of `base`. */
export function select<S extends Selection>(
  selection: S,
  from: string,
  base: Filter,
  filter: Filter = {},
): Query<Selected<S>> {
  const { orderBy, limit } = { ...base, ...filter };
  const conditions = [base.where, filter.where].flatMap((each) => (each === undefined ? [] : `(${each})`));
  const rows = `FROM ${from} WHERE ${conditions.join(' AND ') || 'true'}`;
  const isValue = typeof selection === 'string';
  const fields = Object.entries(isValue ? { value: selection } : selection).map(
    ([name, each]) => `${each} AS "${name}"`,
  );
  const ordered = `SELECT ${fields.join(',\n')}\n${rows}${orderBy === undefined ? '' : ` ORDER BY ${orderBy}`}`;
  const text = limit === undefined ? ordered : `${ordered} LIMIT ${limit}`;
  const asJson = (query: string) =>
    `SELECT pg_catalog.to_json(${isValue ? 'value' : 'item'}) AS value FROM (${query}) AS item`;
  return {
    text,
    json: asJson(text),
    all: sql(isValue ? `ARRAY(${text})` : list(text)),
    first: sql(isValue ? `${ordered} LIMIT 1` : asJson(`${ordered} LIMIT 1`)),
    exists: sql(`EXISTS (SELECT ${rows})`),
  };
}

/** Returns an SQL expression for a query's rows as a JSON array. */
export function list(query: string): string {
  return `(SELECT coalesce(pg_catalog.json_agg(item), '[]') FROM (${query}) AS item)`;
}

/** Runs a query as one statement, so that all its parts see the same snapshot. */
export async function read<Row>(client: Client, query: Query<Row>, values: readonly unknown[] = []): Promise<Row[]> {
  const { rows } = await client.query<[Row]>({ text: query.json, values: [...values], rowMode: 'array' });
  return rows.map(([row]) => row);
}
