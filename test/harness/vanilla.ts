/**
 * A stock Postgres for import and export tests, started without any part of Strata. Also has the helpers that
 * compare it with a branch: the contents of every table, sequence and large object of a database.
 */
import assert from 'node:assert/strict';
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chownSync, closeSync, mkdirSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { readFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client } from 'pg';
import {
  findInstallation,
  installationEnvironment,
  type PostgresInstallation,
  provideInstallation,
  reachableInstallation,
  unprivilegedUser,
} from '../../src/compute/process/installation.ts';
import { PG_VERSIONS, type PgVersion } from '../../src/postgres/version.ts';
import { olderBinDir } from '../clients/programs.ts';
import { isSlowRun } from '../extent.ts';
import { initdb } from './initdb.ts';

const STOP_SIGNALS = { smart: 'SIGTERM', fast: 'SIGINT', immediate: 'SIGQUIT' } as const;

// The synchronous code below may need any major version, so missing ones are downloaded here, where `await` is
// possible.
for (const pgVersion of PG_VERSIONS) await provideInstallation({ pgVersion }, () => {});

/**
 * Returns true if a slow test should run on the Postgres major version `version`. By default the test runs only on the
 * version `always`, because versions differ little. The slow run has all versions, and
 * `STRATA_TEST_PG_VERSION` adds one.
 */
export function testsVersion(version: number, always: number): boolean {
  return version === always || isSlowRun || String(version) === process.env['STRATA_TEST_PG_VERSION'];
}

/**
 * Makes `md5()` fail in one database, with the error of FIPS mode. The real mode needs OpenSSL's FIPS provider, without
 * which SHA-256 fails too.
 */
export const DISABLE_MD5 = ['text', 'bytea']
  .map(
    (type) => `ALTER FUNCTION pg_catalog.md5(${type}) RENAME TO disabled_md5;
      CREATE FUNCTION pg_catalog.md5(${type}) RETURNS text IMMUTABLE STRICT LANGUAGE plpgsql
      AS $$ BEGIN RAISE internal_error USING MESSAGE = 'could not compute MD5 hash: unsupported'; END $$;`,
  )
  .join('');

export class VanillaPostgres implements AsyncDisposable {
  readonly installation: PostgresInstallation;
  readonly dataDir: string;
  readonly #directory: string;
  readonly #user = unprivilegedUser();
  readonly #clients: Client[] = [];
  #server: ChildProcess | undefined;
  #superuser = 'postgres';

  /**
   * `dataDir` is an existing data directory; without it, call `initdb`. `pgBinDir` selects binaries other than those
   * from npm.
   */
  constructor(version: number, dataDir?: string, pgBinDir?: string) {
    this.#directory = mkdtempSync(join(tmpdir(), 'strata-vanilla-'));
    if (this.#user !== undefined) chownSync(this.#directory, this.#user.uid, this.#user.gid);
    // Accept an older major version than Strata can run, because such a server can still be the source of a followed
    // branch.
    const found: PostgresInstallation =
      version < Math.min(...PG_VERSIONS)
        ? {
            build: pgBinDir ?? olderBinDir(version),
            binDir: pgBinDir ?? olderBinDir(version),
            pgVersion: version as PgVersion,
            fullVersion: String(version),
            tlsClients: 'none',
          }
        : findInstallation({ pgVersion: version, ...(pgBinDir === undefined ? {} : { pgBinDir }) });
    const staging = join(tmpdir(), `strata-vanilla-binaries-${process.geteuid?.()}`);
    this.installation = reachableInstallation(found, this.#user, staging);
    this.dataDir = dataDir ?? join(this.#directory, 'data');
  }

  async initdb(args: readonly string[] = [], superuser?: string): Promise<void> {
    this.#superuser = superuser ?? this.#superuser;
    initdb(this.installation, this.dataDir, superuser === undefined ? args : [...args, '-U', superuser]);
  }

  /** Starts Postgres. `settings` are added to its command line, and `env` to its environment. */
  async start(
    settings: Readonly<Record<string, string>> = {},
    env: Readonly<Record<string, string>> = {},
  ): Promise<void> {
    const all = { listen_addresses: '', unix_socket_directories: this.#directory, ...settings };
    const options = Object.entries(all).flatMap(([name, value]) => ['-c', `${name}=${value}`]);
    const logPath = join(this.#directory, 'log');
    const log = openSync(logPath, 'a');
    const server = spawn(join(this.installation.binDir, 'postgres'), ['-D', this.dataDir, ...options], {
      cwd: this.#directory,
      env: { ...installationEnvironment(this.installation), LC_ALL: 'C.UTF-8', ...env },
      stdio: ['ignore', log, log],
      ...this.#user,
    });
    closeSync(log);
    server.unref();
    this.#server = server;
    // As for pg_ctl, the first line of this file has the process ID, and the eighth has the server's state.
    const isReady = new RegExp(`^${server.pid}\\n(.*\\n){6}(ready|standby)`);
    while (!isReady.test(await readFile(join(this.dataDir, 'postmaster.pid'), 'utf8').catch(() => ''))) {
      if (hasEnded(server)) throw new Error(`Postgres did not start: ${readFileSync(logPath, 'utf8').slice(-4000)}`);
      await sleep(5);
    }
  }

  async stop(mode: keyof typeof STOP_SIGNALS = 'fast'): Promise<void> {
    await Promise.all(this.#clients.splice(0).map(async (client) => client.end()));
    const server = this.#server;
    if (server === undefined || hasEnded(server)) return;
    server.ref();
    server.kill(STOP_SIGNALS[mode]);
    await once(server, 'exit');
  }

  /** Opens a connection, which is closed when the server stops. */
  async connect(database = 'postgres', user = this.#superuser, password?: string, port = 5432): Promise<Client> {
    const secret = password === undefined ? {} : { password };
    const client = new Client({ host: this.#directory, port, user, database, ...secret });
    client.on('error', () => {});
    await client.connect();
    this.#clients.push(client);
    return client;
  }

  get socketDir(): string {
    return this.#directory;
  }

  /** Writes a file in the data directory, owned by the user that runs Postgres. */
  write(name: string, content: string | Buffer): void {
    writeFileSync(join(this.dataDir, name), content, { mode: 0o600 });
    if (this.#user !== undefined) chownSync(join(this.dataDir, name), this.#user.uid, this.#user.gid);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop('immediate').catch(() => {});
    rmSync(this.#directory, { recursive: true, force: true, maxRetries: 20 });
  }
}

function hasEnded({ exitCode, signalCode }: ChildProcess): boolean {
  return exitCode !== null || signalCode !== null;
}

/** Creates a temporary directory that the Postgres user can enter, to hold exported data directories. */
export function directoryForExports(): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-export-'));
  mkdirSync(directory, { recursive: true, mode: 0o755 });
  const user = unprivilegedUser();
  if (user !== undefined) chownSync(directory, user.uid, user.gid);
  return directory;
}

/**
 * Returns a summary of each object by name: the row count and hash of each table and materialized view, the state of
 * each sequence, and the hash of each large object.
 */
export async function contentsOf(client: Client): Promise<Record<string, string>> {
  const contents: Record<string, string> = {};
  const relations = await client.query<{ name: string; kind: string }>(
    `SELECT format('%I.%I', nspname, relname) AS name, relkind::text AS kind
       FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
      WHERE relkind IN ('r', 'm', 'S') AND nspname NOT IN ('pg_catalog', 'information_schema')
        AND nspname !~ '^pg_toast'
        AND relpersistence <> 't'
      ORDER BY 1`,
  );
  for (const { name, kind } of relations.rows) {
    const sql =
      kind === 'S'
        ? `SELECT last_value || ' ' || is_called AS value FROM ${name}`
        : `SELECT count(*) || ' ' || coalesce(sum(hashtextextended(t::text, 0)::numeric), 0) AS value ` +
          `FROM ${name} AS t`;
    contents[name] = (await client.query<{ value: string }>(sql)).rows[0]!.value;
  }
  const objects = await client.query<{ oid: string }>('SELECT oid::text FROM pg_largeobject_metadata ORDER BY oid');
  for (const { oid } of objects.rows) {
    const { rows } = await client.query<{ value: string }>(`SELECT md5(lo_get(${oid})) AS value`);
    contents[`large object ${oid}`] = rows[0]!.value;
  }
  return contents;
}

/**
 * Asserts that two databases have equal contents, except that a sequence in `actual` can be up to 32 values ahead.
 * Postgres writes sequence values to the WAL that far in advance, so its own crash recovery causes the same gap.
 */
export function assertSameContents(actual: Record<string, string>, expected: Record<string, string>): void {
  const withoutAdvance = Object.fromEntries(
    Object.entries(actual).map(([name, value]) => {
      const then = expected[name];
      if (!/^-?\d+ (true|false)$/.test(value) || then === undefined) return [name, value];
      const ahead = Number.parseInt(value, 10) - Number.parseInt(then, 10);
      return [name, ahead >= 0 && ahead <= 32 ? then : value];
    }),
  );
  assert.deepEqual(withoutAdvance, expected);
}

/**
 * Runs amcheck on every heap and B-tree of the database, including catalogs, and returns the findings. Needs a
 * superuser.
 */
export async function amcheck(client: Client): Promise<string[]> {
  await client.query('CREATE EXTENSION IF NOT EXISTS amcheck');
  const found: string[] = [];
  const { rows } = await client.query<{ oid: string; name: string; kind: string }>(
    `SELECT c.oid::text, c.oid::regclass::text AS name, relkind::text AS kind
       FROM pg_class AS c JOIN pg_am ON pg_am.oid = relam
      WHERE (amname = 'btree' OR (amname = 'heap' AND relkind IN ('r', 't', 'm'))) AND relpersistence = 'p'
        AND relkind IN ('r', 't', 'm', 'i')`,
  );
  for (const { oid, name, kind } of rows) {
    try {
      if (kind === 'i') {
        await client.query(`SELECT bt_index_check(${oid}::regclass, true)`);
      } else {
        const damage = await client.query<{ msg: string }>(`SELECT msg FROM verify_heapam(${oid}::regclass)`);
        for (const { msg } of damage.rows) found.push(`${name}: ${msg}`);
      }
    } catch (error) {
      found.push(`${name}: ${error instanceof Error ? error.message : String(error)}`);
    }
  }
  return found;
}
