/**
 * A test cluster with two of each role, for tests of "sick" hosts, which are up but cannot do their work. Needs network
 * namespaces.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { DoctorReport } from '../../../src/api/v2/monitoring.ts';
import type { NodeList } from '../../../src/api/v2/nodes.ts';
import { within } from '../../../src/base/time-limit.ts';
import { noMinio } from '../../clients/programs.ts';
import { inNewSessions, inOneSession, type Readers, startReaders } from '../../harness/checked-readers.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { type ClusterOptions, REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';

export const noHosts = noMinio || (!hasNamespaces && 'only in "npm run test:hosts"');

const PATIENCE_MS = 120_000;

export const until = (what: string, condition: () => boolean | Promise<boolean>): Promise<void> =>
  waitUntil(condition, what, PATIENCE_MS);

export class SickCluster {
  readonly cluster: TestCluster;
  readonly main: string;
  readonly endpointId: string;
  readonly history = new History();

  private constructor(cluster: TestCluster, main: string) {
    this.cluster = cluster;
    this.main = main;
    this.endpointId = /ep-[a-z0-9-]+/.exec(main)![0];
  }

  static async start(
    options: ClusterOptions = {},
    controlEnv: NodeJS.ProcessEnv = REAL_HEARTBEATS,
  ): Promise<SickCluster> {
    const cluster = await TestCluster.start({ pageservers: 2, agents: 2, ...options });
    await cluster.kill('control');
    await cluster.start('control', controlEnv);
    const sick = new SickCluster(cluster, await cluster.connectionString());
    await prepare(() => cluster.connect(sick.main));
    return sick;
  }

  async agent(): Promise<string | undefined> {
    return this.cluster.agentOf(this.endpointId);
  }

  async pageserver(): Promise<string | undefined> {
    return (await this.cluster.nodes()).find(({ project_ids: ids }) => ids?.length)?.name;
  }

  async risks(): Promise<string> {
    return (await this.cluster.api<NodeList>('GET', '/nodes')).redundancy!.risks.join('\n');
  }

  /**
   * Waits until `doctor` reports a problem of the node `name` that matches `pattern`. Then checks that `/health` and
   * the metrics report a problem too.
   */
  async reported(name: string, pattern: RegExp): Promise<void> {
    const { cluster } = this;
    await until(`doctor reports ${name}`, async () => {
      const { findings } = await cluster.api<DoctorReport>('GET', '/doctor');
      return findings.some(({ about, problem, next_step: next }) => about === name && pattern.test(problem) && next);
    });
    assert.match(await cluster.http('GET', '/health'), /"problems":\["/);
    await assert.rejects(cluster.http('GET', '/health?strict'), /503/);
    assert.match(await cluster.http('GET', '/metrics'), new RegExp(`^strata_node_problem\\{process="${name}"`, 'm'));
  }

  healthy(): Promise<void> {
    return until(
      'no node has a problem',
      async () => !(await this.cluster.http('GET', '/health')).includes('problems'),
    );
  }

  /** Drops the packets from a host to these addresses, until the returned function is called. */
  block(name: string, addresses: readonly string[]): () => void {
    const [program, ...prefix] = this.cluster.hosts.get(name).prefix;
    const change = (verb: string): void => {
      for (const address of addresses) execFileSync(program!, [...prefix, 'ip', 'route', verb, 'blackhole', address]);
    };
    change('add');
    return () => change('delete');
  }

  /** Drops the packets from a host that match an nftables expression, until the returned function is called. */
  drop(name: string, match: string): () => void {
    const [program, ...prefix] = this.cluster.hosts.get(name).prefix;
    const nft = (commands: string): void => void execFileSync(program!, [...prefix, 'nft', commands]);
    const chain = 'add table inet fault; add chain inet fault out { type filter hook output priority 0; }';
    nft(`${chain}; add rule inet fault out ${match} drop`);
    return () => nft('flush table inet fault');
  }

  /**
   * Begins a fault while clients write, and waits for `isOver` and for further commits. Checks that no acknowledged
   * commit is lost, and that no read is stale. `begin` returns the function that ends the fault, which is called
   * after `whileSick`.
   */
  async survive(
    context: TestContext,
    fault: { begin(): () => void; isOver(): Promise<boolean>; whileSick?(): Promise<unknown> },
  ): Promise<void> {
    await this.whileChecked(async (committing) => {
      const elapsed = stopwatch(context);
      const end = fault.begin();
      try {
        await until('the cluster has reacted', () => fault.isOver());
        await committing();
        elapsed('the cluster has reacted, and clients commit');
        await fault.whileSick?.();
      } finally {
        end();
      }
    });
  }

  whileChecked(work: CheckedWork): Promise<void> {
    return whileChecked(this.cluster, this.main, this.history, work);
  }
}

/** Returns a function that prints how long it took from now until `event`. */
export function stopwatch(context: TestContext): (event: string) => void {
  const startMs = performance.now();
  return (event) => context.diagnostic(`${((performance.now() - startMs) / 1000).toFixed(1)} s until ${event}`);
}

/** Starts one reader that keeps its session, and one that opens a session for each read. */
export function startBothReaders(cluster: TestCluster, uri: string, history: History): Readers {
  const connect = () => cluster.connect(uri, 10_000);
  // Open no connection after the readers are stopped. It could wake an endpoint that the test has suspended.
  const stopping = new AbortController();
  const readers = startReaders(history, {
    'an old session': inOneSession(connect),
    'a new session': inNewSessions(() => sleep(500, undefined, { signal: stopping.signal }).then(connect)),
  });
  return { counts: readers.counts, stop: () => (stopping.abort(), readers.stop()) };
}

/**
 * Work to run while clients write and read. Its argument waits for further commits, and for a read in a new session.
 */
type CheckedWork = (committing: () => Promise<void>) => Promise<unknown>;

/**
 * Runs `work` while clients write and read. Then checks that no acknowledged commit is lost, and that no read was
 * stale. The database must have the tables of `prepare`.
 */
export async function whileChecked(
  cluster: TestCluster,
  uri: string,
  history: History,
  work: CheckedWork,
): Promise<void> {
  const writers = startWriters(() => connectThrottled(cluster, uri), history, generator(history.acknowledged));
  const readers = startBothReaders(cluster, uri, history);
  const committing = (): Promise<void> => {
    const [count, reads] = [history.acknowledged, readers.counts['a new session']!];
    return until(
      'clients commit and read',
      () => history.acknowledged >= count + 12 && readers.counts['a new session']! > reads,
    );
  };
  try {
    await committing();
    await work(committing);
  } finally {
    readers.stop();
    await writers.stop();
  }
  const client = await cluster.connect(uri);
  await history.check(client, history.snapshot(), 'after the fault').finally(() => client.end());
}

/** Connects a writer that waits 100 ms before each statement to save CPU time, and gives up on one after 8 s. */
async function connectThrottled(cluster: TestCluster, uri: string): Promise<Client> {
  const client = await cluster.connect(uri, 10_000);
  const query = client.query.bind(client) as (...args: unknown[]) => Promise<unknown>;
  return Object.assign(client, {
    query: (...args: unknown[]) => sleep(100).then(() => within(8000, query(...args))),
  });
}
