/**
 * Checks that no acknowledged commit is lost with one safekeeper, where a commit returns after Postgres's own flush and
 * its WAL reaches the safekeeper later (see compute/wal/own-wal.ts). Clients record their writes and the responses (see
 * checked-writers.ts). Meanwhile the platform's processes are killed, stopped and suspended, one at a time and all at
 * once. In another mode the endpoint is only suspended repeatedly, and the clients wake it with and without its kept
 * cache.
 *
 * A power cut is simulated by killing everything and then altering the compute's WAL after the last acknowledged
 * commit, where a flush may not have reached the disk. Each sector in that range then has its new contents, zeros, or
 * garbage.
 */
import assert from 'node:assert/strict';
import { closeSync, existsSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate, setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { CACHE_FILE } from '../../../src/compute/pgdata/cache.ts';
import {
  formatLsn,
  type Lsn,
  parseLsn,
  segmentStart,
  WAL_SEGMENT_SIZE,
  walFileName,
} from '../../../src/postgres/lsn.ts';
import { RM_XACT } from '../../../src/postgres/rmgr.ts';
import type { PgVersion } from '../../../src/postgres/version.ts';
import { WalError } from '../../../src/postgres/wal/error.ts';
import { WalReader } from '../../../src/postgres/wal/reader.ts';
import {
  checkPgbench,
  generator,
  History,
  prepare,
  startPgbench,
  startWriters,
} from '../../harness/checked-writers.ts';
import type { FaultOptions, FaultReport } from './log-faults.ts';
import { kill, NO_BORROWING, TestPlatform, waitUntil } from '../../harness/platform.ts';

const SECTOR_BYTES = 512;
const CATCH_UP_MS = 60_000;
/** Saves CPU time, but is short enough that a fault meets commits in progress. */
const WRITER_PAUSE_MS = 5;

export const SUSPENDS = ['suspend', 'suspend, and wake without the cache'] as const;
const FAULTS = [
  'kill Postgres',
  'kill a backend',
  'kill the pageserver',
  'kill the safekeeper',
  'kill the safekeeper and Postgres',
  'kill the platform',
  'kill everything',
  'kill everything, and again as it starts',
  'cut the power',
  'cut the power, the safekeeper being behind',
  'stop the safekeeper',
  ...SUSPENDS,
] as const;
type Fault = (typeof FAULTS)[number];

interface Operation {
  readonly id: string;
  readonly action: string;
  readonly status: string;
}

interface Changed {
  readonly operations: readonly Operation[];
}

export interface OwnWalFaultOptions extends Omit<FaultOptions, 'withNamespaces'> {
  /** The kinds of fault that the test can inject. Defaults to all kinds. */
  readonly choice?: readonly Fault[];
  /** The faults of the first rounds. Those of later rounds are random. */
  readonly first?: readonly Fault[];
}

/**
 * Injects one random fault per round into a platform with one safekeeper, while clients write. Throws an AssertionError
 * if an acknowledged commit is lost.
 */
export async function runOwnWalFaults(options: OwnWalFaultOptions): Promise<FaultReport> {
  const { rounds, seed, log, withPgbench = false, choice = FAULTS, first = [] } = options;
  const random = generator(seed);
  const platform = await TestPlatform.start({ args: ['--safekeepers', '1'], env: NO_BORROWING });
  const history = new History();
  try {
    const { connectionString } = platform;
    const connect = (): Promise<Client> => platform.connect(connectionString);
    await prepare(connect);
    const pgVersion = Number.parseInt(await platform.psql('SHOW server_version'), 10) as PgVersion;
    const world = await World.of(platform, history, pgVersion, random);
    const pgbench = withPgbench ? await startPgbench(connect) : undefined;
    const writers = startWriters(connect, history, random, WRITER_PAUSE_MS);
    const faults: Record<string, number> = {};
    const check = async (when: string): Promise<void> => {
      const seen = history.snapshot();
      const client = await connect();
      await history.check(client, seen, when);
      if (withPgbench) await checkPgbench(client, when);
      await world.note(client);
      await client.end();
    };
    await check('at the start');
    for (let round = 1; round <= rounds; round++) {
      const fault = first[round - 1] ?? choice[Math.floor(random() * choice.length)]!;
      const when = `round ${round} (${fault})`;
      faults[fault] = (faults[fault] ?? 0) + 1;
      const before = history.acknowledged;
      await sleep(random() * 300);
      await world.inflict(fault);
      const goal = history.acknowledged + 20;
      await waitUntil(() => history.acknowledged >= goal, `commits go on after ${when}`, CATCH_UP_MS);
      await check(when);
      if (random() < 0.2) await world.checkBranch(when);
      log(`${when}: ${history.acknowledged - before} acknowledged`);
    }
    await writers.stop();
    const pgbenchRuns = await pgbench?.stop();
    // Finally, delete the compute's files and check the data again, so that it must come from storage.
    assert.equal(await platform.stop(), 0);
    rmSync(join(platform.dataDir, 'computes'), { recursive: true });
    await platform.start();
    await check('at the end');
    if (pgbenchRuns !== undefined) log(`pgbench: ${pgbenchRuns} runs`);
    return { rounds, acknowledged: history.acknowledged, unknown: history.unknown, faults };
  } catch (error) {
    log(platform.logs());
    throw error;
  } finally {
    await platform.destroy();
  }
}

class World {
  readonly #platform: TestPlatform;
  readonly #history: History;
  readonly #pgVersion: PgVersion;
  readonly #random: () => number;
  readonly #projectId: string;
  readonly #endpointId: string;
  /** An LSN up to which the running compute's WAL is known to be flushed. It is the start of a record. */
  #flushedLsn: Lsn = 0;

  private constructor(
    platform: TestPlatform,
    history: History,
    pgVersion: PgVersion,
    random: () => number,
    ids: readonly [string, string],
  ) {
    this.#platform = platform;
    this.#history = history;
    this.#pgVersion = pgVersion;
    this.#random = random;
    [this.#projectId, this.#endpointId] = ids;
  }

  static async of(
    platform: TestPlatform,
    history: History,
    pgVersion: PgVersion,
    random: () => number,
  ): Promise<World> {
    const [project] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
    const [endpoint] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    return new World(platform, history, pgVersion, random, [project.id, endpoint.id]);
  }

  async note(client: Client): Promise<void> {
    const { rows } = await client.query<{ lsn: string }>('SELECT pg_current_wal_insert_lsn() AS lsn');
    await client.query(`SELECT pg_logical_emit_message(true, 'flushed', '')`);
    this.#flushedLsn = parseLsn(rows[0]!.lsn);
  }

  /** Injects a fault, waits briefly, and removes the fault. */
  async inflict(fault: Fault): Promise<void> {
    const platform = this.#platform;
    const pauseMs = this.#random() * 400;
    const killPostgres = (): void => {
      for (const { pid } of platform.postmasters()) kill(pid);
    };
    switch (fault) {
      case 'kill Postgres':
        return killPostgres();
      case 'kill a backend': {
        const backends = platform
          .descendants()
          .filter(({ command }) => /^postgres: (?!strata_admin)\w+ \w+/.test(command));
        if (backends.length > 0) kill(backends[Math.floor(this.#random() * backends.length)]!.pid);
        return;
      }
      case 'kill the pageserver':
        return void platform.killService('pageserver');
      case 'kill the safekeeper':
        return void platform.killService('safekeeper 1');
      case 'kill the safekeeper and Postgres':
        platform.killService('safekeeper 1');
        await sleep(pauseMs / 4);
        return killPostgres();
      case 'kill the platform':
        kill(platform.pid);
        return platform.start();
      case 'kill everything':
        await platform.killEverything();
        return platform.start();
      case 'kill everything, and again as it starts': {
        this.#stopSafekeeper();
        await sleep(2 * pauseMs);
        await platform.killEverything();
        // Ignore the failure of this platform start, because the test kills the platform while it starts.
        const starting = platform.start().catch(() => {});
        await sleep(200 + 4 * pauseMs);
        await platform.killEverything();
        await starting;
        return platform.start();
      }
      case 'cut the power':
      case 'cut the power, the safekeeper being behind': {
        if (fault !== 'cut the power') {
          this.#stopSafekeeper();
          await sleep(pauseMs);
        }
        const dataDir = platform.postmasters().find((each) => each.dataDir.includes(this.#endpointId))?.dataDir;
        await platform.killEverything();
        // Let the clients read the acknowledgements that were sent before the kill.
        for (let turn = 0; turn < 2; turn++) await setImmediate();
        if (dataDir !== undefined) this.#tear(join(dataDir, 'pg_wal'));
        return platform.start();
      }
      case 'stop the safekeeper': {
        const pid = this.#stopSafekeeper();
        await sleep(2 * pauseMs);
        process.kill(pid, 'SIGCONT');
        return;
      }
      case 'suspend':
        return this.#suspend(false);
      case 'suspend, and wake without the cache':
        return this.#suspend(true);
    }
  }

  /** Suspends the endpoint. Resolves when its Postgres has stopped cleanly and the clients have woken a new one. */
  async #suspend(isCold: boolean): Promise<void> {
    const project = `/projects/${this.#projectId}`;
    const endpoint = `${project}/endpoints/${this.#endpointId}`;
    const call = async <T>(method: string, path: string, request?: object): Promise<T> => {
      const { status, body } = await this.#platform.api(method, path, request);
      assert.equal(status, 200, `${method} ${path}: ${JSON.stringify(body)}`);
      return body as T;
    };
    const cache = isCold ? 'none' : 'kept';
    const startCount = await this.#startCount(cache);
    // Disabling an endpoint suspends it, and keeps clients from waking it.
    const { operations } = await (isCold
      ? call<Changed>('PATCH', endpoint, { endpoint: { disabled: true } })
      : call<Changed>('POST', `${endpoint}/suspend`));
    const suspend = operations.find(({ action }) => action === 'suspend_compute');
    assert(suspend !== undefined, 'there is a compute to suspend');
    await waitUntil(
      async () => {
        const { operation } = await call<{ operation: Operation }>('GET', `${project}/operations/${suspend.id}`);
        assert.notEqual(operation.status, 'failed', JSON.stringify(operation));
        return operation.status === 'finished';
      },
      'it is suspended',
      CATCH_UP_MS,
    );
    if (isCold) {
      rmSync(join(this.#platform.dataDir, 'computes', this.#endpointId, CACHE_FILE));
      await call('PATCH', endpoint, { endpoint: { disabled: false } });
    }
    await waitUntil(
      async () => (await this.#startCount(cache)) > startCount,
      `it wakes with cache "${cache}"`,
      CATCH_UP_MS,
    );
  }

  async #startCount(cache: 'kept' | 'none'): Promise<number> {
    const headers = { authorization: `Bearer ${this.#platform.apiKey}` };
    const text = await (await fetch(`http://127.0.0.1:${this.#platform.httpPort}/metrics`, { headers })).text();
    const count = new RegExp(`^strata_compute_start_duration_seconds_count\\{.*cache="${cache}".*\\} (\\d+)$`, 'm');
    return Number(count.exec(text)?.[1] ?? 0);
  }

  /** Checks that a new branch of the head has every commit that was acknowledged before the request. */
  async checkBranch(when: string): Promise<void> {
    const seen = this.#history.snapshot();
    const path = `/projects/${this.#projectId}/branches`;
    const made = await this.#platform.api('POST', path, { branch: {}, endpoints: [{ type: 'read_write' }] });
    assert.equal(made.status, 201, `${when}: ${JSON.stringify(made.body)}`);
    const { branch, connection_uris: uris } = made.body as {
      branch: { id: string };
      connection_uris: [{ connection_uri: string }];
    };
    const client = await this.#platform.connect(uris[0].connection_uri);
    await this.#history.check(client, seen, `a branch after ${when}`);
    await client.end();
    const deleted = await this.#platform.api('DELETE', `${path}/${branch.id}`);
    assert.equal(deleted.status, 200, `${when}: ${JSON.stringify(deleted.body)}`);
  }

  #stopSafekeeper(): number {
    const { pid } = this.#platform.descendants().find(({ command }) => command.endsWith('safekeeper 1'))!;
    process.kill(pid, 'SIGSTOP');
    return pid;
  }

  #tear(directory: string): void {
    const { flushedLsn, endLsn } = this.#ends(directory);
    const retained = this.#random() < 0.3 ? 0 : this.#random();
    for (let lsn = flushedLsn; lsn < endLsn + 2 * SECTOR_BYTES;) {
      const nextLsn = (Math.floor(lsn / SECTOR_BYTES) + 1) * SECTOR_BYTES;
      const path = join(directory, walFileName(1, lsn));
      if (!existsSync(path)) return;
      if (this.#random() >= retained) {
        // Choose what the simulated power cut leaves in place of this unflushed WAL. A whole sector can become zeros or
        // garbage. A partly flushed sector can only have zeros after the flushed part, because the last flush wrote
        // zeros there.
        const isOther = lsn % SECTOR_BYTES === 0 && this.#random() < 0.5;
        const file = openSync(path, 'r+');
        writeSync(file, Buffer.alloc(nextLsn - lsn, isOther ? 0xa5 : 0), 0, nextLsn - lsn, lsn - segmentStart(lsn));
        closeSync(file);
      }
      lsn = nextLsn;
    }
  }

  /**
   * Scans the compute's local WAL and returns two LSNs. `flushedLsn` is the position up to which the WAL must have been
   * flushed, judging by the acknowledged commits. `endLsn` is the end of the last complete record.
   */
  #ends(directory: string): { flushedLsn: Lsn; endLsn: Lsn } {
    let flushedLsn = this.#flushedLsn;
    const reader = new WalReader(flushedLsn, this.#pgVersion);
    try {
      for (let lsn = flushedLsn; ; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
        const path = join(directory, walFileName(1, lsn));
        if (!existsSync(path)) break;
        reader.push(lsn, readFileSync(path).subarray(lsn - segmentStart(lsn)));
        for (let record = reader.next(); record !== undefined; record = reader.next()) {
          const isAcknowledged = record.rmid === RM_XACT && this.#history.transactionIds.has(record.xid);
          if (isAcknowledged) flushedLsn = record.endLsn;
        }
      }
    } catch (error) {
      if (!(error instanceof WalError)) throw error;
    }
    assert(reader.position > this.#flushedLsn, `${directory} has WAL from ${formatLsn(this.#flushedLsn)} on`);
    return { flushedLsn, endLsn: reader.position };
  }
}
