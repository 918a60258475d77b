/**
 * Tests computes that run as Kubernetes pods: spare pods, scale to zero, read replicas and resizing without a restart.
 */
import assert from 'node:assert/strict';
import { afterEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { EndpointChanged } from '../../src/api/v2/endpoints.ts';
import { VanillaPostgres } from '../harness/vanilla.ts';
import { durationMs, eventually, median, report, whileCordoned, NODES } from './commands.ts';
import { connect, type Database, type Pod, sql, useProductionRelease } from './release.ts';

const SAMPLES = 5;
/** Time to wait for fresh pod statistics, which the kubelet collects every 10 to 15 seconds. */
const STATISTICS_AGE_MS = 16_000;

interface Statistics {
  readonly pods: readonly { readonly podRef: { uid: string }; readonly memory: { workingSetBytes: number } }[];
}

const release = useProductionRelease();
const nameOf = (pod: Pod): string => pod.metadata.name;
const resourcesOf = (pod: Pod) => pod.status.containerStatuses![0]!.resources!;

const projectIds: string[] = [];
afterEach(() => Promise.all(projectIds.splice(0).map((id) => release.api('DELETE', `/projects/${id}`))));

async function createWithRow(name: string): Promise<Database> {
  const database = await release.createProject(name);
  projectIds.push(database.projectId);
  await sql(database.uri, 'CREATE TABLE items AS SELECT 1 AS id');
  return database;
}

async function readRow({ uri }: Database): Promise<void> {
  assert.equal(await sql(uri, 'SELECT id FROM items'), '1');
}

/** Scales an endpoint to zero, so that its next wake is cold. */
async function scaleToZero(database: Database): Promise<void> {
  const pod = await release.podOf(database);
  await release.suspend(database);
  await release.waitUntilDeleted(pod);
}

test('a wake claims a spare pod, and a new spare pod replaces it', async () => {
  const spares = (await release.spares()).map(nameOf);
  const database = await createWithRow('claim');
  const pod = await release.podOf(database);
  assert(spares.includes(nameOf(pod)));
  assert.equal(pod.metadata.labels['strata/project'], database.projectId);
  await release.settle();
  assert.equal((await release.spares()).length, spares.length);
});

test('Postgres is confined inside its pod', async (t) => {
  await createWithRow('confined');
  const { confinement } = JSON.parse(await release.cli('status', '-o', 'json')) as { confinement: { level: string } };
  t.diagnostic(JSON.stringify(confinement));
  assert.match(confinement.level, /^(full|namespaces|landlock)$/);
});

test('a compute pod never serves more than one project', async () => {
  const [first, second] = [await createWithRow('first'), await createWithRow('second')];
  const used = [nameOf(await release.podOf(first)), nameOf(await release.podOf(second))];
  assert.notEqual(used[0], used[1]);
  await release.suspend(second);
  await release.suspend(first);
  await readRow(second); // The second project must not reuse the first project's pod, which still exists and is idle.
  assert.notEqual(nameOf(await release.podOf(second)), used[0]);
});

test('an idle endpoint is suspended, its pod is deleted, and a wake uses a new pod', async () => {
  const database = await createWithRow('idle');
  const pod = await release.podOf(database);
  await sleep(STATISTICS_AGE_MS);
  const summary = await release.kubectl('get', '--raw', `/api/v1/nodes/${pod.spec.nodeName}/proxy/stats/summary`);
  const { memory } = (JSON.parse(summary) as Statistics).pods.find(({ podRef }) => podRef.uid === pod.metadata.uid)!;
  report('memory of an idle compute pod (working set)', memory.workingSetBytes / 1e6, 'MB', 90);
  const path = `/projects/${database.projectId}/endpoints/${database.endpointId}`;
  await release.api('PATCH', path, { endpoint: { suspend_timeout_seconds: 5 } });
  await release.waitUntilDeleted(pod);
  await readRow(database);
  assert.notEqual(nameOf(await release.podOf(database)), nameOf(pod));
});

test('cold wakes and new branches return their rows', async () => {
  const main = await createWithRow('timed');
  const [wakes, branches, plain] = [[], [], []] as [number[], number[], number[]];
  for (let sample = 0; sample < SAMPLES; sample++) {
    await scaleToZero(main);
    await release.settle();
    wakes.push(await durationMs(() => readRow(main)));
    await release.podOf(main);
    await release.settle();
    let branch!: Database;
    branches.push(await durationMs(async () => readRow((branch = await release.createBranch(main)))));
    await release.deleteBranch(branch);
  }
  await scaleToZero(main);
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  for (let sample = 0; sample < SAMPLES; sample++) {
    const startMs = performance.now();
    const started = postgres.start(); // Poll with queries, because pg_ctl checks for readiness only every 100 ms.
    const hasRow = async () => (await postgres.connect()).query('SELECT 1');
    while (!(await hasRow().catch(() => false))) await Promise.race([sleep(3), started.then(() => sleep(3))]);
    plain.push(performance.now() - startMs);
    await started;
    await postgres.stop();
  }
  report('cold wake from a spare pod to first row, p50', median(wakes), 'ms', 150);
  report('new branch to first row, p50', median(branches), 'ms', 200);
  report('plain Postgres, pg_ctl start to first row, p50', median(plain), 'ms');
});

test('a read replica runs in its own pod', async () => {
  const main = await createWithRow('replica');
  const body = { endpoint: { branch_id: main.branchId, type: 'read_only' } };
  const { endpoint } = await release.api<EndpointChanged>('POST', `/projects/${main.projectId}/endpoints`, body);
  const uri = main.uri.replaceAll(main.endpointId, endpoint.id);
  assert.equal(await sql(uri, 'SELECT pg_is_in_recovery()'), 'true');
  await sql(main.uri, 'INSERT INTO items VALUES (2)');
  await eventually('the replica has the row', async () => (await sql(uri, 'SELECT max(id) FROM items')) === '2');
  const pod = await release.podOf({ endpointId: endpoint.id });
  assert.notEqual(nameOf(pod), nameOf(await release.podOf(main)));
  assert.equal(pod.metadata.labels['strata/project'], main.projectId);
});

test('the autoscaler resizes a busy pod in place', async () => {
  const database = await createWithRow('resize');
  const podWithCpu = (cpu: string) =>
    eventually(`the pod is limited to ${cpu} CPU`, async () => {
      const pod = await release.podOf(database);
      return resourcesOf(pod).limits!.cpu === cpu && pod;
    });
  await release.cli('endpoints', 'update', '--project', database.projectId, '--cu', '0.25');
  await release.cli('endpoints', 'update', '--project', database.projectId, '--cu', '0.25-0.5');
  const client = await connect(database.uri);
  const small = await podWithCpu('250m');
  assert.deepEqual(resourcesOf(small).requests, { cpu: '250m', memory: '1Gi' });
  let isBusy = true;
  const work = async (): Promise<void> => {
    while (isBusy) await client.query('SELECT count(md5(n::text)) FROM generate_series(1, 100000) AS n');
  };
  const [large] = await Promise.all([podWithCpu('500m').finally(() => (isBusy = false)), work()]);
  assert.deepEqual(resourcesOf(large), {
    requests: { cpu: '500m', memory: '2Gi' },
    limits: { cpu: '500m', memory: '2176Mi' },
  });
  assert.deepEqual([large.metadata.uid, large.status.containerStatuses![0]!.restartCount], [small.metadata.uid, 0]);
  await client.end();
});

test('with no spare pod, a client waits for the next one or fails with a clear error', async () => {
  const database = await createWithRow('empty');
  await scaleToZero(database);
  const { waiting } = await whileCordoned(NODES, async () => {
    await release.kubectl('delete', 'pods', '--selector', 'strata/state=spare');
    const waitedMs = await durationMs(() => assert.rejects(readRow(database), /no spare compute pod/));
    assert(waitedMs > 20_000, `the client waited only ${waitedMs} ms`);
    const second = { waiting: readRow(database) };
    await Promise.race([second.waiting, sleep(1000)]);
    assert((await release.findings()).some(({ about }) => about === 'compute pods'));
    return second;
  });
  await waiting;
});
