/**
 * Runs the benchmarks of cluster.ts and prints their rows as JSON. All hosts share this machine's CPUs and disk.
 *
 * The plain Postgres primary runs on the compute's host, and its standbys on the hosts of two safekeepers. Its clients
 * connect directly, while Strata's go through a proxy on another host.
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { BranchCreated } from '../../src/api/v2/branches.ts';
import type { ProjectCreated } from '../../src/api/v2/projects.ts';
import { LOCAL_DOMAIN } from '../../src/orchestration/host/certificates.ts';
import { CONDA_BIN_DIR } from '../../test/clients/programs.ts';
import { TestCluster } from '../../test/harness/cluster.ts';
import { waitUntil } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, median, type Row } from '../harness/measure.ts';
import { load, tps } from '../harness/pgbench.ts';
import { withDelay, withStandbys } from './network.ts';

const isQuick = process.argv.includes('--quick');
const [ROUNDS, SECONDS, LOSSES] = isQuick ? [3, 3, 1] : [3, 10, 3];
const SCALE = 10;
const CLIENTS = ['-c', '8', '-j', '2'];
const COLD_PAGES = 10_000;

// Use conda-forge's Postgres, because its OpenSSL is current. With a current OpenSSL, Postgres terminates clients' TLS
// itself, and the proxies only forward the encrypted bytes.
process.env['STRATA_PG_BIN_DIR'] = CONDA_BIN_DIR;
const cluster = await TestCluster.start({ pageservers: 2, agents: 2 });
const created = await cluster.api<ProjectCreated>('POST', '/projects', { project: { pg_version: 18 } });
const main = created.connection_uris[0]!.connection_uri;
const endpointId = created.endpoints[0]!.id;
const project = `/projects/${created.project.id}`;
let tableCount = 0;
try {
  // The control plane was first started with a long heartbeat timeout. Restart it, so that the measurements use the
  // normal timeout.
  await cluster.kill('control');
  await cluster.start('control');
  cluster.addStandby();
  await (await cluster.launch('control-2')).printed(/standing by/);
  await cluster.sql(main, 'CREATE TABLE probes AS SELECT 1 AS n');
  console.log(JSON.stringify([await coldWakes(), ...(await throughput()), await moves(), ...(await losses())]));
} finally {
  await cluster.destroy();
}

async function throughput(): Promise<Row[]> {
  const compute = cluster.hosts.get((await cluster.agentOf(endpointId))!);
  const safekeepers = [1, 2, 3].map((id) => cluster.hosts.get(`safekeeper-${id}`));
  const tunnelled = main.replace(/sslmode=[\w-]+/, 'sslmode=require');
  const search = `sslmode=require&hostaddr=${new URL(main).hostname}`;
  const spliced = Object.assign(new URL(main), { hostname: `${endpointId}.${LOCAL_DOMAIN}`, search }).href;
  return withStandbys(cluster, [compute, ...safekeepers.slice(1)], async (direct) => {
    const compare = async (question: string, uri: string, args: readonly string[]): Promise<Row> => {
      const [vanilla, strata] = await inTurns(
        ROUNDS,
        ...[direct, uri].map((each) => () => tps(each, [...args, ...CLIENTS], SECONDS)),
      );
      return { question: `cluster: ${question}`, unit: 'tps', vanilla, strata: strata!, isRate: true };
    };
    for (const uri of [spliced, direct]) {
      await load(uri, SCALE);
      await tps(uri, CLIENTS, 2 * SECONDS);
    }
    const rows: Row[] = [];
    for (const ms of [0.2, 1]) {
      rows.push(
        await withDelay(compute, safekeepers, ms, () =>
          compare(`pgbench, 8 clients, ${ms} ms added to the round trip`, spliced, []),
        ),
      );
    }
    rows.push(await compare('pgbench -S through a proxy, endpoint in the host name', spliced, ['-S']));
    return [...rows, await compare('pgbench -S through a proxy, endpoint in the options', tunnelled, ['-S'])];
  });
}

function coldWakes(): Promise<Row> {
  return timed('cold wake to first row', isQuick ? 15 : 40, async () => {
    await suspend();
    for (const name of ['agent-1', 'agent-2']) {
      const computes = join(cluster.hosts.get(name).realDataDir, 'computes');
      for (const cache of [endpointId, 'bases'])
        rmSync(join(computes, cache), {
          recursive: true,
          force: true,
          maxRetries: 5,
        });
    }
    return elapsedMs(() => cluster.sql(main, 'TABLE probes'));
  });
}

/** Measures read and commit latency during project moves. Any error in the reading session ends the benchmark. */
function moves(): Promise<Row> {
  return timed('project moved, longest read of an uncached page and commit', 2 * LOSSES, () =>
    withColdPages(async (readPage, client) => {
      const pageserver = (await owner()) === 'pageserver-1' ? 'pageserver-2' : 'pageserver-1';
      const state = { isMoving: true };
      const moved = cluster
        .api('POST', `${project}/move`, { pageserver })
        .then(() => sleep(500))
        .finally(() => (state.isMoving = false));
      let longestMs = 0;
      for (; state.isMoving; await sleep(40)) {
        longestMs = Math.max(
          longestMs,
          await elapsedMs(() => readPage().then(() => client.query('INSERT INTO probes VALUES (1)'))),
        );
      }
      await moved;
      return longestMs;
    }),
  );
}

/**
 * Measures recovery from a network partition. A partitioned host closes no connection, so this is slower than a killed
 * process.
 */
async function losses(): Promise<Row[]> {
  const whileCut = async (name: string, work: () => Promise<unknown>): Promise<number> => {
    cluster.hosts.get(name).setCut(true);
    const ms = await elapsedMs(work);
    await cluster.kill(name);
    cluster.hosts.get(name).setCut(false);
    await (await cluster.launch(name)).printed(/^ready$|standing by/m);
    if (name === cluster.leader) cluster.leader = name === 'control' ? 'control-2' : 'control';
    await waitUntil(async () => (await cluster.nodes()).every(({ state }) => state === 'up'), 'all nodes are up');
    return ms;
  };
  const commit = () =>
    waitUntil(
      () =>
        cluster.sql(main, 'INSERT INTO probes VALUES (1)').then(
          () => true,
          () => false,
        ),
      'a commit succeeds',
    );
  return [
    await timed('compute host lost, to the next commit', LOSSES, async () =>
      whileCut((await cluster.agentOf(endpointId))!, commit),
    ),
    await timed('pageserver host lost, to the next page', LOSSES, () =>
      withColdPages(async (readPage) => whileCut(await owner(), readPage)),
    ),
    await timed("leader's host lost, to the next wake", LOSSES, () =>
      suspend().then(() => whileCut(cluster.leader, commit)),
    ),
  ];
}

/**
 * Sets up a measurement of uncached page reads. `use` receives a session on a new branch, and a function that reads one
 * page that no compute has fetched yet.
 */
async function withColdPages<T>(use: (readPage: () => Promise<void>, client: Client) => Promise<T>): Promise<T> {
  const table = `cold_${++tableCount}`;
  await cluster.sql(
    main,
    `CREATE TABLE ${table} WITH (fillfactor = 10, autovacuum_enabled = off) AS
       SELECT repeat('x', 600) FROM generate_series(1, ${COLD_PAGES})`,
  );
  // Suspend the parent branch first. Otherwise, the new branch would prefetch the pages that the parent's compute uses,
  // and the measured reads would not be cold.
  await suspend();
  const body = { branch: {}, endpoints: [{ type: 'read_write' }] };
  const { branch, connection_uris: uris } = await cluster.api<BranchCreated>('POST', `${project}/branches`, body);
  const client = await cluster.connect(uris![0]!.connection_uri);
  let page = 0;
  const readPage = async (): Promise<void> => {
    page = (page + 3821) % COLD_PAGES;
    assert.equal((await client.query(`SELECT FROM ${table} WHERE ctid = '(${page},1)'`)).rowCount, 1);
  };
  try {
    await readPage();
    return await use(readPage, client);
  } finally {
    await client.end();
    await cluster.api('DELETE', `${project}/branches/${branch.id}`);
    await cluster.sql(main, 'SELECT 1');
  }
}

async function timed(question: string, count: number, measure: () => Promise<number>): Promise<Row> {
  const timesMs: number[] = [];
  while (timesMs.length < count) timesMs.push(await measure());
  const note = `median of ${count}; maximum ${Math.round(Math.max(...timesMs))} ms`;
  return {
    question: `cluster: ${question}`,
    unit: 'ms',
    vanilla: undefined,
    strata: median(timesMs),
    isRate: false,
    note,
  };
}

async function owner(): Promise<string> {
  return (await cluster.nodes()).find((node) => node.project_ids?.includes(created.project.id))!.name;
}

async function suspend(): Promise<void> {
  await cluster.api('POST', `${project}/endpoints/${endpointId}/suspend`, {});
  await waitUntil(() => cluster.postmasterCount(endpointId) === 0, 'the compute has stopped');
  await sleep(300); // Give the compute agent time to save the suspended compute's cache.
}
