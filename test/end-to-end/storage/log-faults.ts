/**
 * Checks that no acknowledged commit is lost. A real Postgres with the shim commits through three real safekeeper
 * processes. Meanwhile the safekeepers are killed and stopped, the network is partitioned, the proposer is replaced,
 * and Postgres is killed. The clients record their writes and the responses. The record is compared with a stock hot
 * standby that has only the safekeepers' WAL (see checked-writers.ts).
 *
 * Partitions use a proxy in front of each safekeeper or, optionally, one network namespace per safekeeper.
 *
 * To run many rounds: bin/node test/end-to-end/storage/log-faults.ts --help
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Command } from 'commander';
import type { Client } from 'pg';
import { readWal, type TimelineIdentity } from '../../../src/api/safekeeper.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { electProposer, type Proposer } from '../../../src/proposer/proposer.ts';
import { buildShim } from '../../../src/compute/shim/build.ts';
import { startWalPush, type WalPush } from '../../../src/compute/wal/wal-push.ts';
import { inspectDataDirectory } from '../../../src/pageserver/import/import-check.ts';
import { formatLsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { FileSystemStore } from '../../../src/object-store/file-system-store.ts';
import { Cluster } from '../../ingest/cluster.ts';
import {
  checkPgbench,
  generator,
  History,
  prepare,
  startPgbench,
  startWriters,
} from '../../harness/checked-writers.ts';
import { CutProxy, type Link } from '../../harness/cut-proxy.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { waitUntil } from '../../harness/platform.ts';
import { runOwnWalFaults, SUSPENDS } from './own-wal-faults.ts';
import { SafekeeperProcess } from '../../harness/safekeeper-process.ts';

export interface FaultOptions {
  readonly rounds: number;
  readonly seed: number;
  readonly log: (text: string) => void;
  /** If true, pgbench runs during all rounds of faults. */
  readonly withPgbench?: boolean;
  /** If true, each safekeeper has its own network namespace. Needs root. */
  readonly withNamespaces?: boolean;
}

export interface FaultReport {
  readonly rounds: number;
  readonly acknowledged: number;
  readonly unknown: number;
  readonly faults: Readonly<Record<string, number>>;
}

const SETTINGS = `synchronous_standby_names = 'strata_proposer'\nwal_sender_timeout = 0\n`;
const STANDBY_SETTINGS = 'hot_standby = on\nwal_receiver_status_interval = 1\nwal_retrieve_retry_interval = 100\n';
const CATCH_UP_MS = 60_000;

/**
 * Injects random faults, such as crashes and network partitions, while clients commit through three safekeepers. Throws
 * an AssertionError if an acknowledged commit is lost.
 */
export async function runFaults(options: FaultOptions): Promise<FaultReport> {
  const { rounds, seed, log, withPgbench = false, withNamespaces = false } = options;
  const random = generator(seed);
  const root = mkdtempSync(join(tmpdir(), 'strata-faults-'));
  // Let other users enter the directory, because Postgres runs as another user and loads the shim from it.
  chmodSync(root, 0o711);
  const secret = randomBytes(32);
  const namespaces = withNamespaces
    ? [1, 2, 3].map((nodeId) => new NetworkNamespace(nodeId, () => safekeepers[nodeId - 1]!.address.port))
    : undefined;
  const safekeepers: readonly SafekeeperProcess[] = [1, 2, 3].map((nodeId) => {
    const config = { objectStore: join(root, 'store') };
    const namespace = namespaces?.[nodeId - 1];
    const place = namespace === undefined ? {} : { host: namespace.host, prefix: namespace.prefix };
    return new SafekeeperProcess({ nodeId, dataDir: join(root, String(nodeId)), secret, config, ...place });
  });
  const links: readonly Link[] = namespaces ?? safekeepers.map((safekeeper) => new CutProxy(() => safekeeper.address));
  await using primary = new Cluster();
  await using standby = new Cluster();
  const history = new History();
  try {
    await FileSystemStore.open(join(root, 'store'));
    await Promise.all(links.map((each) => each.start()));
    await Promise.all(safekeepers.map((each) => each.start()));
    primary.initdb();
    standby.becomeStandbyOf(primary);
    const timeline = identityOf(primary);
    const env = { LD_PRELOAD: await buildShim(join(root, 'shim')) };
    const startPrimary = (): Promise<void> => primary.start(SETTINGS, env);
    await startPrimary();
    const leader = new Leader(primary, links, timeline, await signToken(secret, { scope: 'control' }));
    await leader.replace(true);
    const connect = (): Promise<Client> => primary.connect();
    await prepare(connect);
    const { timelineId } = timeline;
    const password = await signToken(secret, { scope: 'timeline-read', timelineId });
    const hosts = links.map(({ address }) => address.host).join(',');
    const ports = links.map(({ address }) => address.port).join(',');
    const conninfo =
      `host=${hosts} port=${ports} user=${timelineId} password=${password} sslmode=disable ` + 'connect_timeout=2';
    await standby.start(`${STANDBY_SETTINGS}primary_conninfo = '${conninfo}'`);
    const onStandby = await standby.connect();
    // Ignore errors on the standby's connection, which stays open until the end of the run.
    onStandby.on('error', () => {});

    const writers = startWriters(connect, history, random);
    const pgbench = withPgbench ? await startPgbench(connect) : undefined;
    const faults: Record<string, number> = {};
    for (let round = 1; round <= rounds; round++) {
      const name = FAULTS[Math.floor(random() * FAULTS.length)]!;
      faults[name] = (faults[name] ?? 0) + 1;
      const before = history.acknowledged;
      await sleep(100 + random() * 300);
      await inflict(name, { safekeepers, links, primary, startPrimary, leader, random });
      const deadline = Date.now() + CATCH_UP_MS;
      // Check liveness: commits must resume once the fault is over.
      const goal = history.acknowledged + 20;
      while (history.acknowledged < goal) {
        assert(Date.now() < deadline, `round ${round} (${name}): no commits for ${CATCH_UP_MS} ms`);
        if (leader.isOver) await leader.replace(false);
        await sleep(10);
      }
      const seen = history.snapshot();
      await followed(onStandby, leader.commitLsn);
      await history.check(onStandby, seen, `round ${round} (${name})`);
      if (withPgbench) await checkPgbench(onStandby, `round ${round} (${name})`);
      log(`round ${round}: ${name}, ${history.acknowledged - before} acknowledged`);
    }
    await writers.stop();
    const pgbenchRuns = await pgbench?.stop();
    const seen = history.snapshot();
    await sleep(50);
    await followed(onStandby, leader.commitLsn);
    await history.check(onStandby, seen, 'at the end');
    if (pgbenchRuns !== undefined)
      log(`pgbench: ${await checkPgbench(onStandby, 'at the end')} transactions in ${pgbenchRuns} runs`);
    await equalLogs(safekeepers, timeline, await signToken(secret, { scope: 'control' }), leader.commitLsn);
    await leader.close();
    return { rounds, acknowledged: history.acknowledged, unknown: history.unknown, faults };
  } finally {
    for (const safekeeper of safekeepers) safekeeper.signal('SIGCONT');
    await Promise.all(safekeepers.map((safekeeper) => safekeeper.kill()));
    for (const link of links) link.close();
    rmSync(root, { recursive: true, force: true });
  }
}

const FAULTS = [
  'kill one safekeeper',
  'kill two safekeepers',
  'kill all safekeepers',
  'stop one safekeeper',
  'stop two safekeepers',
  'cut one off',
  'cut two off',
  'silence one',
  'silence two',
  'another proposer',
  'another proposer with one cut off',
  'kill Postgres',
  'kill Postgres and one safekeeper',
] as const;
type Fault = (typeof FAULTS)[number];

interface World {
  readonly safekeepers: readonly SafekeeperProcess[];
  readonly links: readonly Link[];
  readonly primary: Cluster;
  readonly startPrimary: () => Promise<void>;
  readonly leader: Leader;
  readonly random: () => number;
}

/** Injects a fault, waits briefly, and removes the fault. */
async function inflict(fault: Fault, world: World): Promise<void> {
  const { safekeepers, links, leader, random } = world;
  const first = Math.floor(random() * 3);
  const chosen = [first, (first + 1) % 3, (first + 2) % 3];
  const some = chosen.slice(0, fault.includes('all') ? 3 : fault.includes('two') ? 2 : 1);
  const pauseMs = 100 + random() * 700;
  if (fault.startsWith('kill') && fault.includes('safekeeper')) {
    await Promise.all(some.map((index) => safekeepers[index]!.kill()));
    if (fault.includes('Postgres')) await restartPostgres(world, pauseMs);
    else await sleep(pauseMs);
    await Promise.all(some.map((index) => safekeepers[index]!.start()));
  } else if (fault.startsWith('stop')) {
    for (const index of some) safekeepers[index]!.signal('SIGSTOP');
    await sleep(2 * pauseMs);
    for (const index of some) safekeepers[index]!.signal('SIGCONT');
  } else if (fault.startsWith('cut') || fault.startsWith('silence')) {
    for (const index of some) links[index]!.mode = fault.startsWith('cut') ? 'cut' : 'silent';
    await sleep(2 * pauseMs);
    for (const index of some) links[index]!.mode = 'open';
  } else if (fault.startsWith('another proposer')) {
    if (fault.includes('cut')) links[first]!.mode = 'cut';
    await leader.replace(false);
    await sleep(pauseMs);
    links[first]!.mode = 'open';
  } else {
    await restartPostgres(world, pauseMs / 4);
  }
}

async function restartPostgres({ primary, startPrimary, leader }: World, pauseMs: number): Promise<void> {
  await primary.kill();
  await sleep(pauseMs);
  for (let attempt = 0; ; attempt++) {
    try {
      await startPrimary();
      break;
    } catch (error) {
      if (attempt === 20) throw error;
      await sleep(200); // Retry, because the old postmaster's child processes may still be exiting.
    }
  }
  await leader.replace(false);
}

/**
 * Starts and replaces the primary's proposer. The old proposer is deliberately not told about its replacement. This
 * tests that the new proposer deposes it through a higher election term.
 */
class Leader {
  readonly #primary: Cluster;
  readonly #links: readonly Link[];
  readonly #timeline: TimelineIdentity;
  readonly #token: string;
  #proposer: Proposer | undefined;
  #push: WalPush | undefined;
  #isOver = false;

  constructor(primary: Cluster, links: readonly Link[], timeline: TimelineIdentity, token: string) {
    this.#primary = primary;
    this.#links = links;
    this.#timeline = timeline;
    this.#token = token;
  }

  get commitLsn(): number {
    return this.#proposer?.commitLsn ?? 0;
  }

  get isOver(): boolean {
    return this.#isOver;
  }

  async replace(isFirst: boolean): Promise<void> {
    const before = this.#proposer;
    const push = this.#push;
    const proposer = await electProposer({
      safekeepers: this.#links.map(({ address }) => address),
      token: this.#token,
      timeline: this.#timeline,
      mayCreate: isFirst,
      signal: AbortSignal.timeout(CATCH_UP_MS),
    });
    await push?.close();
    this.#proposer = proposer;
    this.#isOver = false;
    const [socketDir, port] = socketOf(this.#primary);
    for (let attempt = 0; ; attempt++) {
      try {
        const options = { socketDir, port, user: 'postgres', password: '', slotName: 'strata', proposer };
        this.#push = await startWalPush(options);
        break;
      } catch (error) {
        if (attempt === 50) throw error;
        await sleep(100); // Retry, because the old proposer may still hold the replication slot.
      }
    }
    const started = this.#push;
    void started.closed.then(() => {
      if (this.#push === started) this.#isOver = true;
    });
    // Keep the old proposer running for one more second, to test two competing proposers. If the old one can still
    // reach a safekeeper, it then learns of the new proposer's higher term and is deposed.
    setTimeout(() => void before?.close(), 1_000).unref();
  }

  async close(): Promise<void> {
    await this.#push?.close();
    await this.#proposer?.close();
  }
}

/** Asserts that all three safekeepers have identical WAL up to the last commit. */
async function equalLogs(
  safekeepers: readonly SafekeeperProcess[],
  { tenantId, timelineId, startLsn }: TimelineIdentity,
  token: string,
  endLsn: number,
): Promise<void> {
  const logs = await Promise.all(
    safekeepers.map(async ({ address }) => {
      const parts: Buffer[] = [];
      const signal = AbortSignal.timeout(CATCH_UP_MS);
      for await (const { lsn, bytes } of readWal({ address, token, tenantId, timelineId, fromLsn: startLsn, signal })) {
        parts.push(Buffer.from(bytes));
        if (lsn + bytes.length >= endLsn) break;
      }
      return Buffer.concat(parts).subarray(0, endLsn - startLsn);
    }),
  );
  for (const log of logs) assert(log.length === endLsn - startLsn && log.equals(logs[0]!), 'the three logs are equal');
}

function identityOf(cluster: Cluster): TimelineIdentity {
  const { lsn, pgVersion, systemId } = inspectDataDirectory(cluster.dataDir);
  const [tenantId, timelineId] = [randomBytes(16).toString('hex'), randomBytes(16).toString('hex')];
  return { tenantId, timelineId, startLsn: lsn, pgVersion, systemId: String(systemId) };
}

function socketOf(cluster: Cluster): [string, number] {
  const [, host, port] = /host=(\S+) port=(\d+)/.exec(cluster.connectionInfo)!;
  return [host!, Number(port)];
}

async function followed(standby: Client, lsn: number): Promise<void> {
  const replayed = async (): Promise<boolean> => {
    const { rows } = await standby.query<{ lsn: string | null }>('SELECT pg_last_wal_replay_lsn()::text AS lsn');
    return parseLsn(rows[0]!.lsn ?? '0/0') >= lsn;
  };
  await waitUntil(replayed, `the standby has replayed ${formatLsn(lsn)}`, CATCH_UP_MS);
}

if (import.meta.main) {
  const {
    rounds,
    seed = Math.floor(Math.random() * 2 ** 31),
    pgbench,
    namespaces,
    ownWal,
    suspends,
  } = new Command('bin/node test/end-to-end/storage/log-faults.ts')
    .description('Kills, stops and cuts off safekeepers, proposers and Postgres, and looks for commits that are lost.')
    .option('--rounds <count>', 'how many', Number, 10)
    .option('--seed <number>', 'which ones (default: by chance)', Number)
    .option('--pgbench', 'pgbench runs beside the checkers', false)
    .option('--namespaces', 'each safekeeper has a network namespace of its own; needs root', false)
    .option('--own-wal', 'a whole platform with one safekeeper, where commits return with the flush of Postgres', false)
    .option('--suspends', 'such a platform, whose endpoint is only suspended, and woken by its clients', false)
    .parse()
    .opts<{ rounds: number; seed?: number } & Record<'pgbench' | 'namespaces' | 'ownWal' | 'suspends', boolean>>();
  console.log(`seed ${seed}`);
  const log = (text: string): void => console.log(text);
  const options = { rounds, seed, log, withPgbench: pgbench };
  const report = await (suspends
    ? runOwnWalFaults({ ...options, choice: SUSPENDS })
    : ownWal
      ? runOwnWalFaults(options)
      : runFaults({ ...options, withNamespaces: namespaces }));
  console.log(JSON.stringify(report, undefined, 2));
  process.exit(0);
}
