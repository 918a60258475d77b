/**
 * Injects random faults while a checker verifies every acknowledged commit. The writers also increment the version of
 * one shared row, so two concurrent primaries would show up as a duplicate version, or as a stale read of that row.
 *
 * STRATA_TEST_RUNS is the number of rounds. STRATA_TEST_SEED repeats the choice of faults, but not their timing.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { SafekeeperList } from '../../../src/api/v2/safekeepers.ts';
import { within } from '../../../src/base/time-limit.ts';
import { noMinio } from '../../clients/programs.ts';
import { rounds } from '../../extent.ts';
import { inNewSessions, inOneSession, type Readers, startReaders } from '../../harness/checked-readers.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { NO_BORROWING } from '../../harness/platform.ts';
import { type Fault, randomFault, SAFEKEEPERS } from './faults.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const PATIENCE_MS = 90_000;
const PROXIES = ['proxy-1', 'proxy-2'];
/**
 * Fraction of injected faults that are long-lasting. The others end within a second or two, before the cluster has
 * reacted.
 */
const LASTING_SHARE = 0.4;
/** Duration of a lasting fault, which is longer than it takes to declare a node down. */
const OUTAGE_MS = 7000;
const AMCHECK = `SELECT count(bt_index_check(indexrelid, true)), count(damage.msg)
  FROM pg_index LEFT JOIN LATERAL verify_heapam(indrelid, check_toast => true) AS damage ON true
  WHERE indrelid IN ('lists'::regclass, 'bank'::regclass)`;

/** Retries `work` until it returns a value other than false or undefined. */
async function eventually<T>(what: string, work: () => Promise<T | false | undefined>): Promise<T> {
  let cause: unknown;
  for (const deadline = Date.now() + PATIENCE_MS; Date.now() < deadline; await sleep(100)) {
    const result = await work().catch((error: unknown) => void (cause = error));
    if (result !== undefined && result !== false) return result;
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}

class Run {
  readonly history = new History();
  readonly #cluster: TestCluster;
  readonly #random = generator(SEED);
  readonly #main: string;
  readonly #project: string;
  readonly #endpointId: string;
  /** The proxy that the current fault does not affect. */
  #proxy = 'proxy-1';

  constructor(cluster: TestCluster, main: string, projectId: string) {
    this.#cluster = cluster;
    this.#main = main;
    this.#project = `/projects/${projectId}`;
    this.#endpointId = /ep-[a-z0-9-]+/.exec(main)![0];
  }

  connect(uri = this.#main, proxy = this.#proxy): Promise<Client> {
    const hostname = this.#cluster.hosts.get(proxy).address;
    return this.#cluster.connect(Object.assign(new URL(uri), { hostname }).href, 15_000);
  }

  /**
   * Connects a client that waits a random time before each query. Writers at full speed would starve the cluster's
   * eleven simulated hosts, which all run on this machine.
   */
  async connectWriter(): Promise<Client> {
    const client = await this.connect(this.#main, PROXIES[randomInt(2)]);
    const query = client.query.bind(client) as (...args: unknown[]) => Promise<unknown>;
    return Object.assign(client, { query: (...args: unknown[]) => sleep(randomInt(80)).then(() => query(...args)) });
  }

  startReaders(): Readers {
    const sessions = PROXIES.map((proxy) => [proxy, inOneSession(() => this.connect(this.#main, proxy))] as const);
    const fresh = inNewSessions(() => sleep(500).then(() => this.connect(this.#main, PROXIES[randomInt(2)])));
    return startReaders(this.history, { ...Object.fromEntries(sessions), 'a new session': fresh });
  }

  async round(number: number): Promise<string> {
    const fault = await this.#choose();
    const isLasting = this.#random() < LASTING_SHARE && fault.leaves !== 'nothing';
    const when = `round ${number} of seed ${SEED} (${fault.name})`;
    const startMs = performance.now();
    let outcome = 'briefly';
    try {
      await fault.begin();
      await sleep(this.#random() * (isLasting ? 0 : 1500));
      if (isLasting && fault.leaves === 'commits') await sleep(OUTAGE_MS);
      if (isLasting) await this.#commit(when);
      if (isLasting) outcome = `next commit after ${Math.round(performance.now() - startMs)} ms`;
      if (isLasting && fault.leaves === 'all') await this.checkNewBranch(when);
    } finally {
      await fault.end?.();
    }
    await this.repair(when);
    await this.#check(this.#main, this.history.snapshot(), when);
    return `${when}: ${outcome}; ${Math.round(performance.now() - startMs)} ms in all`;
  }

  /** Restarts the cluster's processes that have exited, as systemd would, until the cluster is healthy. */
  async repair(when: string): Promise<void> {
    const cluster = this.#cluster;
    await eventually(`the cluster is whole after ${when}`, async () => {
      for (const [name, { isRunning }] of cluster.processes) if (!isRunning) await cluster.launch(name);
      if (![...cluster.processes.values()].every(({ output }) => /^ready$|standing by/m.test(output))) return false;
      // The cluster is not healthy yet while both control planes claim to be the leader. The deposed one must first
      // exit, and restart as the standby.
      if (['control', 'control-2'].every((name) => /^ready$/m.test(cluster.processes.get(name)!.output))) return false;
      const nodes = await this.#askLeader(() => cluster.nodes());
      const isWhole = nodes.length === 9 && nodes.every((node) => node.state === 'up' && node.is_spare !== true);
      // Wait until all three safekeepers have every timeline. A branch that was created during the fault starts out on
      // only two of them, so the next fault could leave it with one.
      const { safekeepers } = await this.#askLeader(() => cluster.api<SafekeeperList>('GET', '/safekeepers'));
      const hasAllCopies = new Set(safekeepers.map((each) => each.timeline_count)).size === 1;
      return isWhole && hasAllCopies && cluster.postmasterCount(this.#endpointId) === 1;
    });
    await this.#commit(when);
  }

  /** Checks the commits on a new branch, whose pages come from the pageserver and not from the primary's cache. */
  async checkNewBranch(when: string): Promise<void> {
    const seen = this.history.snapshot();
    const path = `${this.#project}/branches`;
    const body = { branch: {}, endpoints: [{ type: 'read_write' }] };
    const { branch, connection_uris: uris } = await eventually(`a branch is created in ${when}`, () =>
      this.#askLeader(() => this.#cluster.api<BranchCreated>('POST', path, body), 20_000),
    );
    await this.#check(uris![0]!.connection_uri, seen, `${when}, on a new branch`);
    // Not awaited, because the deletion may block until the fault ends.
    this.#cluster.api('DELETE', `${path}/${branch.id}`).catch(() => {});
  }

  async #choose(): Promise<Fault> {
    const cluster = this.#cluster;
    const pick = <T>(items: readonly T[]): T => items[Math.floor(this.#random() * items.length)]!;
    const nodes = await eventually('control answers', () => this.#askLeader(() => cluster.nodes()));
    const pageserver = nodes.find((node) => node.project_ids?.length === 1)!.name;
    const agent = nodes.find((node) => node.endpoint_ids?.includes(this.#endpointId))?.name ?? 'agent-1';
    this.#proxy = pick(PROXIES);
    const active = [
      cluster.leader,
      pageserver,
      agent,
      pick(SAFEKEEPERS),
      PROXIES.find((each) => each !== this.#proxy)!,
    ];
    const to = pageserver === 'pageserver-1' ? 'pageserver-2' : 'pageserver-1';
    const moveProject = () => cluster.api('POST', `${this.#project}/move`, { pageserver: to });
    return randomFault({ cluster, pick, active, endpointId: this.#endpointId, moveProject });
  }

  /** Sends a request to the leading control plane, trying the other control plane after a failure. */
  async #askLeader<T>(ask: () => Promise<T>, timeoutMs = 2000): Promise<T> {
    const cluster = this.#cluster;
    try {
      if (timeoutMs > 2000) await within(2000, cluster.nodes());
      return await within(timeoutMs, ask());
    } catch (error) {
      cluster.leader = cluster.leader === 'control' ? 'control-2' : 'control';
      throw error;
    }
  }

  async #commit(when: string): Promise<void> {
    await eventually(`a commit succeeds in ${when}`, async () => {
      const client = await this.connect();
      return within(15_000, client.query('INSERT INTO probes DEFAULT VALUES')).finally(() => void client.end());
    });
  }

  async #check(uri: string, seen: ReturnType<History['snapshot']>, when: string): Promise<void> {
    const outcome = await eventually(`the data is checked in ${when}`, async () => {
      const client = await this.connect(uri);
      try {
        await this.history.check(client, seen, when);
        assert.deepEqual((await client.query({ text: AMCHECK, rowMode: 'array' })).rows, [['2', '0']], when);
        return true;
      } catch (error) {
        const isCorruption = /^XX00[12]/.test((error as { code?: string }).code ?? '');
        if (isCorruption || error instanceof assert.AssertionError) return error as Error;
        throw error;
      } finally {
        void client.end();
      }
    });
    if (outcome !== true) throw outcome;
  }
}

test(
  'no acknowledged commit is lost, and no read is stale, under random faults',
  { skip: noMinio || (!hasNamespaces && 'only in "npm run test:hosts"') },
  async () => {
    const cluster = await TestCluster.start({ pageservers: 2, agents: 2, proxies: 2, env: NO_BORROWING });
    let writers: ReturnType<typeof startWriters> | undefined;
    let readers: Readers | undefined;
    try {
      const main = await cluster.connectionString();
      const { projects } = await cluster.api<{ projects: { id: string }[] }>('GET', '/projects');
      const run = new Run(cluster, main, projects[0]!.id);
      await prepare(() => run.connect());
      await cluster.sql(main, `CREATE EXTENSION amcheck; CREATE TABLE probes (); ${AMCHECK}`);
      cluster.addStandby();
      // Replace the first control plane process, because it was started with a heartbeat timeout that is too long for
      // this test.
      await cluster.kill('control');
      await cluster.launch('control-2');
      writers = startWriters(() => run.connectWriter(), run.history, generator(SEED));
      readers = run.startReaders();
      await run.repair('the start');
      for (let round = 1; round <= rounds(12, 200); round++) console.log(await run.round(round));
      await writers.stop();
      await run.checkNewBranch('the end');
      console.log(`${run.history.acknowledged} commits were acknowledged; reads:`, readers.counts);
      console.log((await cluster.cli(['scrub'])).stdout);
    } catch (error) {
      console.error(error, cluster.logs());
      throw error;
    } finally {
      void writers?.stop();
      readers?.stop();
      await cluster.destroy();
    }
  },
);
