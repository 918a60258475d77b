/** The prepared statements of one SQLite connection. */
import type { DatabaseSync, StatementSync } from 'node:sqlite';
import { LRUCache } from 'lru-cache';
import { compile, type Query } from './query.ts';
import { STATEMENTS_MAX } from './metadata-database.ts';

export class SqliteStatements {
  readonly #database: DatabaseSync;
  readonly #statements = new LRUCache<string, StatementSync>({
    max: STATEMENTS_MAX,
    memoMethod: (sql) => this.#database.prepare(sql),
  });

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

  /** Returns a cached prepared statement. */
  prepare(sql: string): StatementSync {
    return this.#statements.memo(sql);
  }
}
