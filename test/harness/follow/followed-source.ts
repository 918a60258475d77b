/**
 * A stock Postgres for Strata to follow. It listens on loopback, and requires a password. Its database `shop` belongs
 * to the role `app`, which has only the privileges of the master user of Amazon RDS.
 */
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Client } from 'pg';
import { unusedPort } from '../platform.ts';
import { VanillaPostgres } from '../vanilla.ts';

export interface SourceOptions {
  readonly version?: number;
  readonly pgBinDir?: string;
  readonly initdbArgs?: readonly string[];
  readonly settings?: Readonly<Record<string, string>>;
}

// A cutover would otherwise wait for over a minute. The platforms that a test starts inherit the variable.
process.env['STRATA_TEST_CUTOVER_SILENCE_MS'] ??= '0';

/** Has characters that must be escaped in a URL. */
export const SOURCE_PASSWORD = 'source s3cret@/x';

const HBA = 'local all,replication all trust\nhost all,replication all 127.0.0.1/32 scram-sha-256\n';

export class FollowedSource implements AsyncDisposable {
  readonly postgres: VanillaPostgres;
  readonly port: number;
  readonly #settings: Readonly<Record<string, string>>;

  private constructor(postgres: VanillaPostgres, port: number, settings: Readonly<Record<string, string>>) {
    this.postgres = postgres;
    this.port = port;
    this.#settings = {
      ...{ listen_addresses: '127.0.0.1', port: String(port), wal_level: 'logical', shared_buffers: '32MB' },
      ...{ password_encryption: 'scram-sha-256', fsync: 'off', ...settings },
    };
  }

  static async create(options: SourceOptions = {}): Promise<FollowedSource> {
    const { version = 17, pgBinDir, initdbArgs, settings = {} } = options;
    const source = new FollowedSource(new VanillaPostgres(version, undefined, pgBinDir), await unusedPort(), settings);
    await source.postgres.initdb(initdbArgs);
    source.postgres.write('pg_hba.conf', HBA);
    // In this file, both `settings` and ALTER SYSTEM can override the limit, and standbys inherit it.
    appendFileSync(join(source.postgres.dataDir, 'postgresql.conf'), 'max_slot_wal_keep_size = 1TB\n');
    await source.start();
    const admin = await source.connect('postgres', 'postgres');
    await admin.query(`CREATE ROLE rds_superuser; GRANT pg_monitor, pg_signal_backend TO rds_superuser;
      CREATE ROLE app LOGIN CREATEDB CREATEROLE REPLICATION PASSWORD '${SOURCE_PASSWORD}' IN ROLE rds_superuser`);
    await admin.query('CREATE DATABASE shop OWNER app');
    await admin.end();
    return source;
  }

  /** Returns a stopped server with this one's version and settings. The caller creates its data directory. */
  async sibling(): Promise<FollowedSource> {
    const { pgVersion } = this.postgres.installation;
    const port = await unusedPort();
    return new FollowedSource(new VanillaPostgres(pgVersion), port, { ...this.#settings, port: String(port) });
  }

  /** Starts the server again after `postgres.stop()`. */
  start(settings: Readonly<Record<string, string>> = {}): Promise<void> {
    return this.postgres.start({ ...this.#settings, ...settings });
  }

  url(database = 'shop', user = 'app', password = SOURCE_PASSWORD): string {
    return `postgresql://${user}:${encodeURIComponent(password)}@127.0.0.1:${this.port}/${database}`;
  }

  /** Opens a session, which is closed when the server stops. The superuser is `postgres`. */
  connect(user = 'app', database = 'shop'): Promise<Client> {
    return this.postgres.connect(database, user, undefined, this.port);
  }

  /** Runs the statements in a new session, and returns the rows as `psql -At` prints them. */
  async sql(text: string, user = 'app', database = 'shop'): Promise<string> {
    const client = await this.connect(user, database);
    try {
      const types = { getTypeParser: () => String };
      const results = [await client.query<(string | null)[]>({ text, rowMode: 'array', types })].flat();
      return results.flatMap(({ rows }) => rows.map((row) => row.map((value) => value ?? '').join('|'))).join('\n');
    } finally {
      await client.end();
    }
  }

  /** Lists the server's replication slots, and the publications of `shop`. */
  async replicationObjects(): Promise<string[]> {
    const names = await this.sql(`SELECT 'slot ' || slot_name FROM pg_replication_slots
      UNION ALL SELECT 'publication ' || pubname FROM pg_publication ORDER BY 1`);
    return names === '' ? [] : names.split('\n');
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.postgres[Symbol.asyncDispose]();
  }
}
