/** The prepared statements of one SQLite connection. */
import type { DatabaseSync, StatementSync } from 'node:sqlite';
import { compile, type Query } from './query.ts';
import { STATEMENTS_MAX } from './metadata-database.ts';

export class SqliteStatements {
  readonly #database: DatabaseSync;
  readonly #statements = new Map<string, StatementSync>();

  constructor(database: DatabaseSync) {
    this.#database = database;
  }

  all<Row>(query: Query<Row>): Row[] {
    const [sql, parameters] = compile(query);
    return this.prepare(sql).all(...parameters) as Row[];
  }

  run(query: Query<unknown>): void {
    const [sql, parameters] = compile(query);
    this.prepare(sql).run(...parameters);
  }

  /** Returns a cached prepared statement. When the cache is full, the oldest statement is evicted. */
  prepare(sql: string): StatementSync {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      statement = this.#database.prepare(sql);
      if (this.#statements.size >= STATEMENTS_MAX) this.#statements.delete(this.#statements.keys().next().value!);
      this.#statements.set(sql, statement);
    }
    return statement;
  }
}
