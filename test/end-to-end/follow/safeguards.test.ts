/** Changes of the source, and cutovers that must not happen. The tests depend on their order. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { after, before, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { executable } from '../../harness/cli.ts';
import { CutProxy } from '../../harness/cut-proxy.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';
import { standbyOf } from './physical-follow.ts';

let platform: TestPlatform;
let source: FollowedSource;
let prod: FollowedProject;
let relayed: FollowedSource | undefined;
const relay = new CutProxy(() => ({ host: '127.0.0.1', port: (relayed ?? source).port }));

before(async () => {
  [platform, source] = await Promise.all([
    TestPlatform.start(),
    FollowedSource.create({ settings: { wal_keep_size: '128MB' } }),
    relay.start(),
  ]);
  await source.sql(`CREATE SCHEMA auth; CREATE FUNCTION auth.uid() RETURNS int LANGUAGE sql AS 'SELECT 1';
    CREATE TABLE todos (id int PRIMARY KEY, who int DEFAULT auth.uid());
    CREATE TABLE orders (id serial PRIMARY KEY); CREATE POLICY own ON orders USING (id = auth.uid())`);
  prod = await follow('prod', '--exclude-schema', 'auth');
});
after(async () => {
  await platform?.destroy();
  relay.close();
  await source?.[Symbol.asyncDispose]();
});

async function follow(name: string, ...options: string[]): Promise<FollowedProject> {
  const args = ['follow', '--yes', '--from', source.url(), '--name', name, ...options];
  return new FollowedProject(platform, await platform.cliJson<Follow>(args));
}

const update = (name: string, url: string) => platform.cli(['follow', 'update', name, '--from', url]);
const write = async (server = source): Promise<string> => {
  await server.sql('INSERT INTO orders DEFAULT VALUES');
  return server.sql('SELECT pg_current_wal_lsn()');
};

test("following continues after the source's connection string is changed to another role", async () => {
  await source.sql(`CREATE ROLE second LOGIN REPLICATION PASSWORD '${SOURCE_PASSWORD}' IN ROLE app`, 'postgres');
  await update('prod', source.url('shop', 'second'));
  await source.sql('CREATE TABLE later (id int PRIMARY KEY)');
  await prod.applied(await write());
});

test("changing the source's address to another one of the same server keeps the replication slot", async () => {
  const objects = await source.replicationObjects();
  await update('prod', source.url().replace(`:${source.port}/`, `:${relay.address.port}/`));
  await prod.applied(await write());
  assert.match((await prod.status()).source!, new RegExp(`:${relay.address.port}/`));
  assert.deepEqual(await source.replicationObjects(), objects);
});

test('a cancelled cutover does not complete later, when the source stops writing', async () => {
  const writer = await source.connect();
  await writer.query('BEGIN; INSERT INTO orders DEFAULT VALUES');
  const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir };
  const command = spawn(executable, ['follow', 'cutover', '--yes', 'prod', '--accept-notes'], { env });
  const exited = once(command, 'exit');
  let progress = '';
  command.stderr.on('data', (chunk: Buffer) => (progress += chunk.toString()));
  await waitUntil(() => progress.includes('stop the application now'), 'the cutover asks to stop the application');
  command.kill('SIGINT');
  await exited;
  await writer.query('COMMIT');
  await writer.end();
  await waitUntil(async () => {
    const { operations } = await request(platform, 'GET /projects/:project/operations', { project: prod.id });
    return operations.find(({ kind }) => kind === 'cutover')!.status !== 'running';
  }, 'the cutover has ended');
  await assert.rejects(
    request(platform, 'POST /projects/:project/follow/cutover', { project: prod.id }),
    /409 the cutover has a note.*public.todos.*policy own on public.orders/s,
  );
  await prod.applied(await write());
});

test('a cutover lists the objects that the branch lacks, and needs --accept-notes', async () => {
  for (const options of [['--yes'], ['--yes', '--output', 'json']]) {
    const output = await failure(platform.cli(['follow', 'cutover', 'prod', ...options]));
    assert.match(output, /excluded: schema auth.*public.todos.*policy own on public.orders/s);
    assert.match(output, /--accept-notes/);
  }
  assert.equal((await prod.status()).state, 'following');
  const { stderr } = await platform.cli([
    'follow',
    'cutover',
    '--yes',
    'prod',
    '--accept-notes',
    '--watch',
    '0',
    '--output',
    'json',
  ]);
  assert.match(stderr, /public.todos/);
  assert.equal(await platform.psql('SELECT count(*) FROM orders', await prod.connectionString('prod')), '4');
  assert.deepEqual(await source.replicationObjects(), []);
});

test('follow stop reports an undropped slot if it reaches a standby, and later drops it on the primary', async () => {
  await using standby = await standbyOf(source);
  await platform.cli([
    'follow',
    '--yes',
    '--from',
    source.url().replace(`:${source.port}/`, `:${relay.address.port}/`),
    '--name',
    'moved',
  ]);
  relayed = standby;
  await source.sql(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'strata follow'`);
  assert.match(
    (await platform.cli(['follow', 'stop', '--yes', 'moved'])).stdout,
    /leads to a standby.*pg_drop_replication_slot/s,
  );
  assert.equal((await source.replicationObjects()).length, 1);
  relayed = undefined;
  await waitUntil(async () => (await source.replicationObjects()).length === 0, 'the slot is dropped');
});

test('a physical follow moves to a promoted standby, and its cutover names unlogged tables first', async () => {
  await source.sql('CREATE UNLOGGED TABLE cache (id int)');
  await using standby = await standbyOf(source);
  const whole = await follow('whole', '--method', 'physical');
  await whole.applied(await write());
  await waitUntil(async () => (await standby.sql('SELECT count(*) FROM orders')) === '5', 'the standby has the row');
  await source.postgres.stop();
  await standby.sql('SELECT pg_promote()', 'postgres');
  const { stdout } = await update('whole', standby.url());
  assert.match(stdout, /could not clean up in app@127.*pg_drop_replication_slot/s);
  await whole.applied(await write(standby));
  await platform.killEverything();
  await platform.start();
  assert.match((await whole.status()).notes.join(), /has failed over/);
  await whole.applied(await write(standby));
  const cutover = (option: string) => platform.cli(['follow', 'cutover', '--yes', 'whole', '--watch', '0', option]);
  assert.match(await failure(cutover('--yes')), /has failed over.*--accept-notes/s);
  // The option accepts only the notes that the command has shown. The verification finds another one.
  const output = await failure(cutover('--accept-notes'));
  assert.match(output, /the cutover has a note: .*public.cache/);
  assert.doesNotMatch(output, /stop the application/);
  await cutover('--accept-notes');
  assert.equal(await platform.psql('SELECT count(*) FROM orders', await whole.connectionString('whole')), '7');
  assert.deepEqual(await standby.replicationObjects(), []);
});
