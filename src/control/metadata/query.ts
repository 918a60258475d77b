/**
 * Typed SQL. Kysely only builds and compiles a query; `State` and `SideFile` run it, synchronously.
 *
 * Queries on the metadata database must be valid in both SQLite and Postgres (metadata-database.ts).
 */
import {
  type Compilable,
  type CompiledQuery,
  DefaultQueryExecutor,
  QueryCreator,
  type RawBuilder,
  sql,
  SqliteAdapter,
  SqliteQueryCompiler,
} from 'kysely';
import type { Parameters } from './metadata-database.ts';
import type { Tables } from './tables.ts';

/** A query whose result rows have the type `Row`. */
export type Query<Row> = Compilable<Row>;

/** A parameter of a query that is compiled once (`prepared`). */
export type Parameter<Value> = RawBuilder<Value>;

/** Builds queries on the metadata database. */
export const db = queryBuilder<Tables>();

export function queryBuilder<Schema>(): QueryCreator<Schema> {
  const executor = new DefaultQueryExecutor(new SqliteQueryCompiler(), new SqliteAdapter(), {
    provideConnection: () => {
      throw new Error('a query cannot execute itself: pass it to get(), all() or run()');
    },
  });
  return new QueryCreator<Schema>({ executor });
}

/**
 * Writes a constant into the SQL text. Any other value becomes a parameter, which hides it from the planner: a partial
 * index may go unused, and SQLite binds every number as REAL. Never pass user input.
 */
export function lit<const Value extends string | number>(value: Value): RawBuilder<Value> {
  return sql.lit(value);
}

/**
 * Wraps a frequent query. `build` runs once, on first use, and later calls only supply the parameters:
 *
 *   const named = prepared((name: Parameter<string>) => db.selectFrom('roles').selectAll().where('name', '=', name));
 *   state.all(named('alice'));
 */
export function prepared<Values extends readonly unknown[], Row>(
  build: (...parameters: { [Index in keyof Values]: Parameter<Values[Index]> }) => Query<Row>,
): (...values: Values) => Query<Row> {
  let compiled: CompiledQuery<Row> | undefined;
  return (...values) => {
    compiled ??= build(...(values.map((_, index) => sql.val(new Placeholder(index))) as never)).compile();
    const parameters = compiled.parameters.map((each) => (each instanceof Placeholder ? values[each.index] : each));
    const bound = { ...compiled, parameters };
    return { compile: () => bound };
  };
}

/** The SQL text and parameters, as a database driver takes them. */
export function compile(query: Query<unknown>): readonly [sql: string, parameters: Parameters] {
  const compiled = query.compile();
  return [compiled.sql, compiled.parameters as Parameters];
}

class Placeholder {
  readonly index: number;

  constructor(index: number) {
    this.index = index;
  }
}
