/** Tests that a compute's memory settings follow its data, its size and its user, within the budget of the host. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Endpoint } from '../../../src/api/v2/endpoints.ts';
import type { ComputeResources } from '../../../src/api/v2/monitoring.ts';
import { scaled, slow } from '../../extent.ts';
import { cgroupOf } from '../../harness/scarcity/cgroup.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const MB = 1024 ** 2;

let platform: TestPlatform;
before(async () => (platform = await TestPlatform.start({ args: ['--compute-memory', '2GB'] })));
after(() => platform.destroy());

const endpoint = (name = 'main') => platform.cliJson<Endpoint>(['endpoints', 'show', name]);
const buffersOf = async (name?: string) => (await endpoint(name)).compute_settings![0]!;
const set = (...words: string[]) => platform.cli(['endpoints', 'update', ...words]);
const suspend = (name = 'main') => platform.cli(['endpoints', 'suspend', name]);
const buffers = (uri?: string) => platform.psql('SHOW shared_buffers', uri);

async function reservedMegabytes(): Promise<number> {
  return ((await platform.api('GET', '/compute_resources')).body as ComputeResources).memory.reserved_size / MB;
}

test("production's buffers grow with its data while a transaction stays open, and are reserved", scaled(), async () => {
  assert.equal(await buffers(), '128MB');
  assert.equal(await reservedMegabytes(), 176);
  const session = await platform.connect();
  await session.query('BEGIN; SELECT pg_current_xact_id()');
  // Each row fills a page, which gives 130 MB of data with little WAL.
  await platform.psql(`CREATE TABLE wide (body text) WITH (fillfactor = 10, autovacuum_enabled = off);
    INSERT INTO wide SELECT repeat('x', 400) FROM generate_series(1, 16500)`);
  const shown = async () => (await session.query<{ shared_buffers: string }>('SHOW shared_buffers')).rows[0]!;
  await waitUntil(async () => (await shown()).shared_buffers === '256MB', 'the buffers have grown');
  await session.query('COMMIT');
  // A reload must not take the new buffers for a setting that needs a restart.
  await set('main', 'work_mem=5MB');
  assert.deepEqual(await shown(), { shared_buffers: '256MB' });
  await session.end();
  assert.doesNotMatch((await platform.cli(['doctor'])).stdout, /shared_buffers/);
  assert.equal(await reservedMegabytes(), 312);
  const { compute_settings: settings } = await endpoint();
  assert.deepEqual(settings![0], { name: 'shared_buffers', value: '256MB', source: 'data' });
  for (const { name, value } of settings!) assert.equal(await platform.psql(`SHOW ${name}`), value, name);

  // The cache remembers the size.
  await suspend();
  assert.equal(await buffers(), '256MB');
});

test('the list of pages to prefetch does not grow with the buffers', async () => {
  await platform.psql(`CREATE EXTENSION pg_prewarm; SELECT pg_prewarm('wide')`);
  const { dataDir } = platform.postmasters()[0]!;
  await suspend();
  const runs = readFileSync(join(dataDir, 'warm-pages'), 'utf8').trim().split('\n');
  const pageCount = runs.reduce((sum, run) => sum + Number(run.split(' ')[2]), 0);
  assert(pageCount >= 16_384 && pageCount < 18_000, String(pageCount));
});

test('a replica starts with buffers for its data, and with workers for a primary of any size', async () => {
  const create = ['endpoints', 'create', 'main', '--read-only'];
  const { connection_uri: uri } = await platform.cliJson<{ connection_uri: string }>(create);
  assert.equal(await platform.psql('SHOW shared_buffers; SHOW max_worker_processes', uri), '256MB\n40');
  const all = await platform.cliJson<Endpoint[]>(['endpoints', 'list']);
  await platform.cli(['endpoints', 'delete', all.find(({ type }) => type === 'read_only')!.id, '--yes']);
});

test('a new size changes the buffers at the next start, and the other settings without a restart', async () => {
  const shown = 'SHOW shared_buffers; SHOW maintenance_work_mem; SHOW effective_cache_size';
  await set('main', '--cu', '0.5');
  await suspend();
  const session = await platform.connect();
  assert.equal(await platform.psql(shown), '384MB\n128MB\n1536MB');
  const { stdout } = await set('main', '--cu', '0.25');
  assert.match(stdout, /^buffers +384MB \(from the compute size; changes to 128MB at the next start/m);
  assert.equal(await platform.psql(shown), '384MB\n64MB\n768MB');
  await set('main', 'maintenance_work_mem=100MB');
  await set('main', '--cu', '0.5');
  assert.equal(await platform.psql(shown), '384MB\n100MB\n1536MB');
  assert.match((await platform.cli(['endpoints', 'show'])).stdout, /maintenance_work_mem = 100MB \(set by a user\)/);
  await session.query('SELECT 1');
  await session.end();
});

test('branches share a part of the budget, which does not count against production', async () => {
  await suspend();
  const granted: string[] = [];
  for (const name of ['a', 'b']) {
    await platform.cli(['branches', 'create', name]);
    await set(name, '--cu', '4');
    await suspend(name);
    granted.push(await buffers((await platform.cli(['connection-string', name])).stdout.trim()));
  }
  assert.deepEqual(granted, ['256MB', '160MB']);
  assert.equal((await buffersOf('b')).note, 'the host had no room for 3968MB at the start');
  await set('main', '--cu', '4');
  assert.equal(await buffers(), '672MB');
  for (const name of ['a', 'b']) await suspend(name);
});

test('a size that is lowered below the buffers leaves memory for queries', async (context) => {
  await set('main', '--cu', '0.25');
  const { size_refusal: refusal } = await endpoint();
  if (refusal !== undefined) return context.skip(refusal);
  const group = cgroupOf(platform.postmasters()[0]!.pid);
  assert.equal(group.limits().bytes, group.held((672 + 512) * MB));
  group.liftCpuLimit();
  assert.equal(
    await platform.psql(`SELECT length(repeat(repeat('x', 1000), 300000 + 0 * pg_backend_pid()))`),
    '300000000',
  );
});

test('a user sets shared_buffers within the size and the host, which restarts the endpoint', async () => {
  const rejects = (stderr: RegExp, ...words: string[]) => assert.rejects(set('main', ...words), { stderr });
  await rejects(/at most 512MB, half of the minimum size of 0.25 CU, not 1GB/, 'shared_buffers=1GB');
  await rejects(
    /at most 1024MB, half of the host's memory for computes, not 1TB/,
    'shared_buffers=1TB',
    '--cu',
    'none',
  );
  for (const value of ['lots', '512']) await rejects(/must be a size of at least 16 MB/, `shared_buffers=${value}`);
  const { stderr } = await set('main', 'shared_buffers=200MB', '--cu', 'none');
  assert.match(stderr, /the endpoint was restarted; it is now 200MB \(set by a user\)/);
  assert.equal(await buffers(), '200MB');
  const [postmaster] = platform.postmasters();
  await set('main', 'work_mem=8MB');
  assert.deepEqual(platform.postmasters(), [postmaster]);
  await set('main', 'shared_buffers=600MB');
  await set('main', '--cu', '0.25');
  await set('main', 'work_mem=default');
  await set('main', 'shared_buffers=default', '--cu', 'none');
  assert.equal(await buffers(), '256MB');
});

test(
  'a branch that has become production gets advice to restart, because its buffers cannot grow',
  slow(),
  async () => {
    await platform.cli(['branches', 'create', 'later']);
    const uri = (await platform.cli(['connection-string', 'later'])).stdout.trim();
    assert.equal(await buffers(uri), '128MB');
    await platform.cli(['branches', 'protect', 'later']);
    assert.equal((await buffersOf('later')).next_value, '256MB');
    const advice = /^note: branch later .* is 128MB, but the data now calls for 256MB; .* run "strata (.+)"/m;
    await platform.cli(advice.exec((await platform.cli(['doctor'])).stdout)![1]!.split(' '));
    assert.equal(await buffers(uri), '256MB');
  },
);

test('an import into a new project ends with buffers for its data', slow(), async () => {
  await platform.psql(
    `DROP TABLE wide; CREATE TABLE full_pages AS SELECT repeat('x', 1000) FROM generate_series(1, 120000)`,
  );
  const source = platform.connectionString;
  const created = await platform.cliJson<{ connection_uri: string }>(['import', source, '--name', 'imported']);
  await waitUntil(async () => (await buffers(created.connection_uri)) !== '128MB', 'the buffers have grown');
  assert.equal(await platform.psql('SELECT count(*) FROM full_pages', created.connection_uri), '120000');
});
