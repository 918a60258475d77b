/** A plain Postgres that publishes the table `big (b bytea)`, for tests of subscriptions under a write limit. */
import type { Client } from 'pg';
import { freePort } from '../../../src/base/net/free-port.ts';
import { VanillaPostgres } from '../vanilla.ts';

export const noSubscriptions =
  process.env['STRATA_TEST_PG_VERSION'] === '15' && 'only superusers can create subscriptions in Postgres 15';

export class Publisher implements AsyncDisposable {
  /** The statement that creates the subscription `s`. */
  readonly subscription: string;
  readonly #postgres: VanillaPostgres;
  readonly #client: Client;

  private constructor(postgres: VanillaPostgres, client: Client, port: number) {
    const connection = `host=127.0.0.1 port=${port} user=postgres password=secret dbname=postgres`;
    this.subscription = `CREATE SUBSCRIPTION s CONNECTION '${connection}' PUBLICATION p`;
    this.#postgres = postgres;
    this.#client = client;
  }

  static async start(): Promise<Publisher> {
    const postgres = new VanillaPostgres(17);
    await postgres.initdb();
    postgres.write('pg_hba.conf', 'local all postgres trust\nhost all all 127.0.0.1/32 scram-sha-256\n');
    const port = await freePort();
    await postgres.start({ listen_addresses: '127.0.0.1', port: String(port), wal_level: 'logical' });
    const client = await postgres.connect('postgres', 'postgres', undefined, port);
    await client.query(`ALTER ROLE postgres PASSWORD 'secret'; CREATE EXTENSION pgcrypto;
      CREATE TABLE big (b bytea); CREATE PUBLICATION p FOR TABLE big`);
    return new Publisher(postgres, client, port);
  }

  /** Inserts 1,000 rows per megabyte, in one transaction. */
  async insert(sizeMb: number): Promise<void> {
    await this.#client.query(`INSERT INTO big SELECT gen_random_bytes(1000) FROM generate_series(1, ${sizeMb * 1000})`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#postgres[Symbol.asyncDispose]();
  }
}
