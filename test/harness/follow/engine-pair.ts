/** Runs the logical method's engine between two stock servers, without a platform. */
import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type {
  CutoverResult,
  FollowExclusions,
  FollowHalt,
  FollowProgress,
  SourceConnection,
} from '../../../src/api/follow/follower.ts';
import { createOwnerGroup, OWNER_ROLE_OPTIONS } from '../../../src/compute/admin/admin.ts';
import { ADMIN_ROLE } from '../../../src/compute/process/settings.ts';
import { LogicalEngine } from '../../../src/follow/logical/engine.ts';
import { runPgDump } from '../../../src/pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED, installedPgDumps } from '../../../src/pg-tools/pg-dump/programs.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { contentsOf, VanillaPostgres } from '../vanilla.ts';
import { FollowedSource, SOURCE_PASSWORD, type SourceOptions } from './followed-source.ts';

/** The timeout for waits. A schema synchronization runs pg_dump several times, which is slow on a busy machine. */
const WAIT_MS = 300_000;
const TARGET_SETTINGS = { fsync: 'off', shared_buffers: '32MB' };
const OUTPUT_SETTINGS = `SET DateStyle = ISO; SET IntervalStyle = postgres; SET TimeZone = UTC; SET search_path = '';
  SET extra_float_digits = 3; SET bytea_output = hex`;
/** Comments, commands of psql, and what only project owners get. */
const IGNORED_LINES = /^(?:--|\\|ALTER DEFAULT PRIVILEGES FOR ROLE owner |GRANT .* TO strata_owner;).*\n/gm;
const installed = await installedPgDumps(undefined, process.env['PATH']);

export class EnginePair implements AsyncDisposable {
  readonly source: FollowedSource;
  readonly target: VanillaPostgres;

  private constructor(source: FollowedSource, target: VanillaPostgres) {
    this.source = source;
    this.target = target;
  }

  static async create(given: SourceOptions = {}): Promise<EnginePair> {
    const options = { version: Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17), ...given };
    const target = new VanillaPostgres(Math.max(15, options.version));
    await target.initdb([], ADMIN_ROLE);
    const pair = new EnginePair(
      (await Promise.all([FollowedSource.create(options), target.start(TARGET_SETTINGS)]))[0],
      target,
    );
    const admin = await target.connect();
    await createOwnerGroup(admin, target.installation.pgVersion);
    await admin.query(`CREATE ROLE owner ${OWNER_ROLE_OPTIONS}`);
    return pair;
  }

  startTarget(): Promise<void> {
    return this.target.start(TARGET_SETTINGS);
  }

  /** Creates a database on both servers, and runs `setup` in the source's. Following does not start yet. */
  async database(name: string, setup: string, options = ''): Promise<FollowedDatabase> {
    await this.source.sql(`CREATE DATABASE ${name} ${options}`);
    await this.source.sql(setup, 'app', name);
    await (await this.target.connect()).query(`CREATE DATABASE ${name} OWNER owner`);
    return new FollowedDatabase(this, name);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.source[Symbol.asyncDispose](), this.target[Symbol.asyncDispose]()]);
  }
}

export class FollowedDatabase implements AsyncDisposable {
  readonly name: string;
  readonly slot: string;
  /** What the engine has logged, and the errors that ended its runs. */
  readonly log: string[] = [];
  readonly errors: string[] = [];
  exclusions: FollowExclusions = { schemas: [], tables: [], extensions: [] };
  scheduleMs = 60_000;
  progress: FollowProgress | undefined;
  halt: FollowHalt | undefined;
  isCopied = false;
  hasFailedOver = false;
  readonly #pair: EnginePair;
  #engine: LogicalEngine | undefined;
  #stop = new AbortController();
  #running: Promise<void> = Promise.resolve();

  constructor(pair: EnginePair, name: string) {
    this.#pair = pair;
    this.name = name;
    this.slot = `strata_${name}`;
  }

  /** Runs the engine until `stop`, and again after each failure. */
  start(): void {
    const { signal } = (this.#stop = new AbortController());
    this.#running = (async () => {
      while (!signal.aborted && this.halt === undefined) {
        this.#engine = this.#createEngine();
        this.halt = await this.#engine.run(signal).catch(async (error: Error) => {
          if (signal.aborted) return undefined;
          this.errors.push(error.message);
          return sleep(100, undefined);
        });
      }
    })();
  }

  async stop(): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }

  inSource(sql: string, user = 'app'): Promise<string> {
    return this.#pair.source.sql(sql, user, this.name);
  }

  connectSource(user = 'app'): Promise<Client> {
    return this.#pair.source.connect(user, this.name);
  }

  connectTarget(): Promise<Client> {
    return this.#pair.target.connect(this.name);
  }

  async inTarget(sql: string): Promise<string> {
    const client = await this.connectTarget();
    const results = await client.query<unknown[]>({ text: sql, rowMode: 'array' }).finally(() => client.end());
    return [results]
      .flat()
      .flatMap(({ rows }) => rows.map((row) => row.join('|')))
      .join('\n');
  }

  async until(what: string, isTrue: () => boolean | Promise<boolean>): Promise<void> {
    // Most conditions open a session, so a pause after each leaves the CPU to the engine.
    const pause = (askedAtMs: number) => sleep(Math.min(250, 25 + 3 * (Date.now() - askedAtMs)));
    const deadlineMs = Date.now() + WAIT_MS;
    for (let askedAtMs = Date.now(); !(await isTrue()); await pause(askedAtMs), askedAtMs = Date.now()) {
      const isStuck = this.errors.length > 20 && new Set(this.errors.slice(-20)).size === 1;
      if (Date.now() < deadlineMs && !isStuck) continue;
      const { progress, halt, log, errors } = this;
      assert.fail(`${what}: ${JSON.stringify({ progress, halt, log, errors: [...new Set(errors)] }, null, 1)}`);
    }
  }

  /** Waits until the branch has every commit so far. */
  async settle(): Promise<void> {
    const [lsn] = (await this.inSource('SELECT pg_current_wal_insert_lsn(), pg_current_xact_id()')).split('|');
    await this.until('the branch catches up', () => (this.progress?.appliedLsn ?? 0) >= parseLsn(lsn!));
  }

  cutover(
    timeoutMs = WAIT_MS,
    onStep = async (_text: string): Promise<void> => {},
    comparesChecksums = true,
    mayFinish = async (_silentMs: number): Promise<boolean> => true,
  ): Promise<CutoverResult> {
    return this.#engine!.cutover({ comparesChecksums, timeoutMs, mayFinish }, onStep, this.#stop.signal);
  }

  /** Compares the schema dumps, and the contents of all tables, sequences and large objects. */
  async assertSame(dumpOptions: readonly string[] = []): Promise<void> {
    const [theirs, ours] = await Promise.all(
      [() => this.connectSource('postgres'), () => this.connectTarget()].map(async (open) => {
        const client = await open();
        await client.query(OUTPUT_SETTINGS);
        const { 'strata_follow.state': _, ...contents } = await contentsOf(client).finally(() => client.end());
        const major = this.#pair.target.installation.pgVersion;
        const dump = runPgDump({
          program: installed.find((each) => each.major >= major) ?? BUNDLED,
          options: ['--schema-only', '--no-publications', ...dumpOptions],
          session: { database: this.name, open, environment: {} },
        });
        return { contents, dump: (await text(dump)).replaceAll(IGNORED_LINES, '').replaceAll(/\n+/g, '\n') };
      }),
    );
    assert.equal(ours!.dump, theirs!.dump);
    assert.deepEqual(ours!.contents, theirs!.contents);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop();
    const drop = `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '${this.slot}'`;
    await this.until('the slot is free', () =>
      this.inSource(drop).then(
        () => true,
        (error: Error) => !/is active/.test(error.message),
      ),
    );
  }

  #address(): SourceConnection {
    const [port, dbname] = [String(this.#pair.source.port), this.name];
    return { host: '127.0.0.1', port, user: 'app', password: SOURCE_PASSWORD, dbname, sslmode: 'disable' };
  }

  #createEngine(): LogicalEngine {
    const { target } = this.#pair;
    const { slot: name, exclusions, isCopied } = this;
    return new LogicalEngine({
      spec: { source: this.#address(), name, exclusions, isCopied },
      target: {
        database: this.name,
        ownerName: 'owner',
        connect: (database) => target.connect(database),
        actAs: async (client, role) => void (await client.query(`SET LOCAL ROLE ${role}`)),
        actAsPlatform: async (client) =>
          void (await client.query('SET search_path = pg_catalog, pg_temp; SET LOCAL ROLE none')),
      },
      observer: {
        progress: async (progress) => void (this.progress = progress),
        copied: async () => void (this.isCopied = true),
        recordExclusions: async (bound) => void (this.exclusions = bound),
        failedOver: async () => void (this.hasFailedOver = true),
      },
      log: (line) => this.log.push(line),
      scheduleMs: this.scheduleMs,
    });
  }
}
