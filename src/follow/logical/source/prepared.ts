/** Statements that run often in one session of the source, and whose texts change with its schema. */
import pLimit from 'p-limit';
import type { Client } from 'pg';
import { ask } from './sessions.ts';

export class PreparedStatements {
  readonly #client: Client;
  readonly #texts = new Map<string, string>();
  readonly #mutex = pLimit(1);

  constructor(client: Client) {
    this.#client = client;
  }

  /** Runs `sql`, which replaces the previous statement of that name. */
  run<Row>(name: string, sql: string): Promise<Row[]> {
    return this.#mutex(() => this.#run<Row>(name, sql));
  }

  async #run<Row>(name: string, sql: string): Promise<Row[]> {
    if (this.#texts.get(name) !== sql) {
      this.#texts.delete(name);
      // Ask the server, because a cancelled PREPARE or DEALLOCATE may have taken effect.
      const old = await ask(this.#client, `SELECT FROM pg_prepared_statements WHERE name = '${name}'`);
      await ask(this.#client, `${old.length > 0 ? `DEALLOCATE ${name};` : ''} PREPARE ${name} AS ${sql}`);
      this.#texts.set(name, sql);
    }
    return ask(this.#client, `EXECUTE ${name}`);
  }
}
