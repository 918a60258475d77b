/** Runs the checker of acknowledged commits (harness/checked-writers.ts) on one project of a Helm release. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { generator, History, prepare, type Seen, startWriters } from '../harness/checked-writers.ts';
import { eventually } from './commands.ts';
import { connect, type Database, type Release, sql } from './release.ts';

/** Client options with timeouts, because a connection through a killed node hangs without an error. */
const IMPATIENT = { connectionTimeoutMillis: 5000, query_timeout: 5000 };
const PROBE_INTERVAL_MS = 250;
const PATIENCE_MS = 90_000;

/** SQL that checks the heaps and indexes of the user's tables, and returns the number of corrupt tuples. */
export const AMCHECK = `CREATE EXTENSION IF NOT EXISTS amcheck;
  SELECT bt_index_check(c.oid, true) FROM pg_class AS c JOIN pg_am ON pg_am.oid = relam
    WHERE relnamespace = 'public'::regnamespace AND amname = 'btree';
  SELECT count(*) FROM pg_class AS c, verify_heapam(c.oid, check_toast => true)
    WHERE relnamespace = 'public'::regnamespace AND relkind = 'r'`;

export class CheckedLoad {
  readonly database: Database;
  readonly #release: Release;
  readonly #history = new History();
  readonly #writers: { stop(): Promise<void> };

  private constructor(release: Release, database: Database) {
    this.#release = release;
    this.database = database;
    this.#writers = startWriters(() => this.#connectWriter(), this.#history, generator(randomInt(2 ** 31)));
  }

  static async start(release: Release, name: string): Promise<CheckedLoad> {
    const database = await release.createProject(name);
    const client = await connect(database.uri);
    await prepare(() => Promise.resolve(client));
    await client.query('CREATE TABLE probes ()');
    await client.end();
    const load = new CheckedLoad(release, database);
    await load.progress();
    return load;
  }

  /** Resolves when the writers have had further commits acknowledged. */
  async progress(): Promise<void> {
    const goal = this.#history.acknowledged + 20;
    await eventually('the writers commit', () => this.#history.acknowledged >= goal, PATIENCE_MS);
  }

  /**
   * Measures the time until a new connection can commit. Attempts overlap, so that a hanging attempt delays no other.
   */
  async nextCommitMs(): Promise<number> {
    const startMs = performance.now();
    let elapsedMs: number | undefined;
    let cause: unknown;
    while (elapsedMs === undefined) {
      if (performance.now() - startMs > PATIENCE_MS) throw new Error('no commit succeeds', { cause });
      sql(this.database.uri, 'INSERT INTO probes DEFAULT VALUES', IMPATIENT).then(
        () => (elapsedMs ??= performance.now() - startMs),
        (error: unknown) => (cause = error),
      );
      await sleep(PROBE_INTERVAL_MS);
    }
    return elapsedMs;
  }

  /** Checks that the writers commit, and that the primary and a new branch have every acknowledged commit. */
  async check(when: string): Promise<void> {
    await this.progress();
    await this.checkPrimary(when);
    // Check a new branch too, because it reads its pages from the pageserver and not from the primary's cache.
    const seen = this.#history.snapshot();
    const branch = await this.#release.createBranch(this.database);
    await this.#compare(branch, seen, `${when}, on a new branch`);
    assert.equal(await sql(branch.uri, AMCHECK), '0', when);
    await this.#release.deleteBranch(branch);
  }

  checkPrimary(when: string): Promise<void> {
    return this.#compare(this.database, this.#history.snapshot(), when);
  }

  async stop(): Promise<void> {
    await this.#writers.stop();
    console.log(
      `${this.#history.acknowledged} commits were acknowledged, and ${this.#history.unknown} attempts failed`,
    );
  }

  async #compare({ uri }: Database, seen: Seen, when: string): Promise<void> {
    const client = await connect(uri);
    try {
      await this.#history.check(client, seen, when);
    } finally {
      void client.end();
    }
  }

  /**
   * Opens a connection for a writing client, with a random delay before each query. At full speed, the writers would
   * take the CPU time that the Kubernetes nodes on this machine need.
   */
  async #connectWriter(): Promise<Client> {
    const client = await connect(this.database.uri, IMPATIENT);
    const query = client.query.bind(client) as (...args: unknown[]) => Promise<unknown>;
    return Object.assign(client, { query: (...args: unknown[]) => sleep(randomInt(80)).then(() => query(...args)) });
  }
}
