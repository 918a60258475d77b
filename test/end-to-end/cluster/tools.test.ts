/**
 * Tests the single-machine tools against a cluster that is selected by URL and API key. The tests depend on their
 * order.
 */
import assert from 'node:assert/strict';
import { chmodSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { escapeLiteral } from 'pg';
import type { ProjectCreated } from '../../../src/api/v2/projects.ts';
import type { ResponseOf } from '../../../src/api/v2/routes.ts';
import type { Upload } from '../../../src/api/v2/tools.ts';
import { listAll } from '../../../src/object-store/object-store.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import type { CommandResult } from '../../harness/cli.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';
import { VanillaPostgres } from '../../harness/vanilla.ts';

const COUNT = 'SELECT count(*) FROM items';

interface Scrubbed {
  readonly findings: readonly { readonly name: string }[];
  readonly branches: readonly { readonly compared: number }[];
}

void describe('the administration and data tools work on a cluster', slowIf(!hasNamespaces, noMinio), () => {
  let cluster: TestCluster;
  let shop: ProjectCreated;
  let main: string;
  let scratch: string;
  const until = (what: string, condition: () => boolean | Promise<boolean>) =>
    waitUntil(async () => (await condition()) || sleep(200, false), what, 90_000);
  const json = async <T>(...args: string[]) => JSON.parse((await cluster.cli([...args, '-o', 'json'])).stdout) as T;
  const inShop = async (...args: string[]) => (await cluster.cli([...args, '--project', 'shop'])).stdout.trim();
  const move = (pageserver: string) => cluster.api('POST', `/projects/${shop.project.id}/move`, { pageserver });
  const files = (host: string, pattern: string) => globSync(join(cluster.hosts.get(host).realDataDir, pattern));
  const uploads = () => ['pageserver-1', 'pageserver-2'].flatMap((host) => files(host, 'uploads/*'));
  const countIn = async (project: string) =>
    cluster.sql(
      (await cluster.cli(['connection-string', '--project', project, '--database', 'stratadb'])).stdout.trim(),
      COUNT,
    );

  before(async () => {
    scratch = mkdtempSync(join(tmpdir(), 'strata-tools-'));
    chmodSync(scratch, 0o711);
    cluster = await TestCluster.start({ pageservers: 2 });
    await cluster.sql(await cluster.connectionString(), 'CREATE TABLE other AS SELECT 1 AS n');
    const project = { name: 'shop', settings: { enable_logical_replication: true } };
    shop = await cluster.api<ProjectCreated>('POST', '/projects', { project });
    await move('pageserver-2');
    main = await inShop('connection-string');
    await cluster.sql(
      main,
      'CREATE TABLE items (n int PRIMARY KEY); INSERT INTO items SELECT generate_series(1, 5000)',
    );
  });
  after(async () => {
    rmSync(scratch, { recursive: true, force: true });
    await cluster.destroy();
  });

  test('scrub checks pages of every project in the cluster, and finds no corruption', async () => {
    const { findings, branches } = await json<Scrubbed>('scrub');
    assert.deepEqual(findings, []);
    assert.deepEqual(
      branches.map(({ compared }) => compared > 0),
      [true, true],
      JSON.stringify(branches),
    );
  });

  test('scrub finds and repairs a corrupt layer', async () => {
    const layer = files('pageserver-2', `pageserver/timelines/${shop.branch.timeline_id}/*`).find(
      (path) => readFileSync(path).length > 8192,
    )!;
    writeFileSync(layer, readFileSync(layer).fill(0x55, 4200, 4300));
    await assert.rejects(inShop('scrub', '--sample', '0'), ({ stdout }: CommandResult) =>
      /^file pageserver-2:/.test(stdout),
    );
    assert.match(await inShop('scrub', '--repair'), /(\d+) problems? found, \1 repaired/);
  });

  test('scrub deletes only orphan objects while a project moves between pageservers', async () => {
    Object.assign(process.env, cluster.objectStoreCredentials);
    const store = await openObjectStore(cluster.objectStoreUrl());
    const names = async () => {
      const found: string[] = [];
      for await (const { name } of listAll(store, 'layers/')) found.push(name);
      return found;
    };
    const layer = (await names()).find((name) => name.includes(shop.branch.timeline_id))!;
    const orphan = layer.replace(/\w{8}$/, '00000000');
    const unfinishedTemplate = orphan.replace(/\w{32}\/\w{16}/, `${'0'.repeat(32)}/${'0'.repeat(16)}`);
    for (const name of [orphan, unfinishedTemplate]) await store.put(name, Buffer.from('layer'));
    const state = { isDone: false };
    const scrubbed = json<Scrubbed>('scrub', '--delete-orphans').finally(() => (state.isDone = true));
    for (let round = 0; round < 12 && !state.isDone; round++) await move(`pageserver-${1 + (round % 2)}`);
    assert.deepEqual((await scrubbed).findings, []);
    const left = await names();
    assert.deepEqual([left.includes(orphan), left.includes(unfinishedTemplate)], [false, true]);
    assert.match((await cluster.cli(['scrub'])).stdout, /no corruption found/);
  });

  test('wal dump prints the records of a branch', async () => {
    assert.equal((await inShop('wal', 'dump', 'main', '--rmgr', 'Heap', '--limit', '3')).split('\n').length, 3);
    assert.match(await inShop('wal', 'dump', 'main', '--rmgr', 'Transaction'), /COMMIT/);
    await assert.rejects(inShop('wal', 'dump', 'main', '--start', '0/10'), /there is no WAL at 0\/10/);
  });

  test('a read-only or project-scoped API key cannot download WAL or a basebackup', async () => {
    for (const limit of [{ scope: 'read' }, { project_id: shop.project.id }]) {
      const { key } = await cluster.api<{ key: string }>('POST', '/api_keys', {
        key_name: Object.keys(limit)[0],
        ...limit,
      });
      for (const path of ['wal', 'data?method=basebackup&params={}']) {
        await assert.rejects(
          cluster.api('GET', `/timelines/${shop.branch.timeline_id}/${path}`, undefined, key),
          /: 403 /,
        );
      }
    }
  });

  test('an export runs on a vanilla Postgres, and can be imported again', async () => {
    const pgdata = join(scratch, 'exported');
    await inShop('export', '--pgdata', pgdata);
    await using vanilla = new VanillaPostgres(17, pgdata);
    await vanilla.start();
    await (await vanilla.connect('stratadb')).query('INSERT INTO items VALUES (0)');
    const args = ['import', '--pgdata', pgdata, '--name', 'uploaded', '--role', 'stratadb_owner'];
    await assert.rejects(cluster.cli(args), /stop Postgres cleanly/);
    await vanilla.stop();
    await cluster.cli(args);
    assert.equal(await countIn('uploaded'), '5001');
    assert.deepEqual(uploads(), []);
  });

  test('a database can be imported through both the CLI and the API', async () => {
    await cluster.cli(['import', '--from', main, '--name', 'by-cli']);
    assert.equal(await countIn('by-cli'), '5000');
    await cluster.api('POST', '/database_imports', { import: { name: 'by-api', connection_string: main } });
    const status = async () =>
      (await cluster.api<ResponseOf<'GET /database_imports'>>('GET', '/database_imports')).imports[0]!;
    await until('the import ends', async () => (await status()).state !== 'running');
    assert.equal((await status()).error, undefined);
    assert.equal(await countIn('by-api'), '5000');
  });

  test('a branch is restored to a time, and from a snapshot', async () => {
    await inShop('snapshots', 'create', 'v1');
    const time = new Date().toISOString();
    await cluster.sql(main, 'DELETE FROM items');
    await inShop('snapshots', 'restore', 'v1', 'from-snapshot');
    assert.equal(await cluster.sql(await inShop('connection-string', 'from-snapshot'), COUNT), '5000');
    await inShop('branches', 'restore', 'main', '--at', time);
    assert.equal(await cluster.sql(main, COUNT), '5000');
  });

  test('a mistake is found in the history and reverted', async () => {
    await cluster.sql(main, 'DELETE FROM items WHERE n > 4000');
    await cluster.sql(main, 'DELETE FROM items WHERE n = 1');
    const found = await inShop('history', 'bisect', '--sql', 'SELECT count(*) < 5000 FROM items');
    const [id] = /[0-9a-f]{6}-[0-9a-f]+/.exec(found)!;
    assert.match(await inShop('history', '--table', 'items'), new RegExp(`${id} .* -1,?000`));
    assert.match(await inShop('history', 'row', 'items', '5000'), new RegExp(`${id} .* delete`));
    await inShop('revert', id);
    assert.equal(await cluster.sql(main, COUNT), '4999');
    await cluster.sql(main, 'INSERT INTO items VALUES (1)');
  });

  test('a vanilla Postgres subscribes to a branch', async () => {
    await cluster.sql(main, 'CREATE PUBLICATION items FOR TABLE items');
    await using vanilla = new VanillaPostgres(17);
    await vanilla.initdb();
    await vanilla.start();
    const client = await vanilla.connect();
    await client.query('CREATE TABLE items (n int PRIMARY KEY)');
    await client.query(`CREATE SUBSCRIPTION items CONNECTION ${escapeLiteral(main)} PUBLICATION items`);
    const has = (count: string) =>
      until(
        `it has ${count} rows`,
        async () => (await client.query<{ count: string }>(COUNT)).rows[0]!.count === count,
      );
    await has('5000');
    await cluster.sql(main, 'INSERT INTO items VALUES (0)');
    await has('5001');
  });

  test('status and /metrics cover all nodes', async () => {
    assert.match((await cluster.cli(['status'])).stdout, /^nodes +7 of 7 up$/m);
    const metrics = await cluster.http('GET', '/metrics');
    for (const { name } of await cluster.nodes()) assert(metrics.includes(`"${name}"`), name);
  });

  test('commands that a cluster does not support fail with a hint', async () => {
    await assert.rejects(cluster.cli(['stop']), /cannot stop the platform in STRATA_API_URL/);
    await assert.rejects(cluster.cli(['logs', 'pageserver']), /there is no log "pageserver" \(logs: .*pageserver-1/);
    const dataDir = ['--data-dir', cluster.hosts.get('control').realDataDir];
    await assert.rejects(cluster.cli(['projects', 'list', ...dataDir]), /role of a cluster: set STRATA_API_URL/);
    await assert.rejects(cluster.cli(['stop', ...dataDir]), /role of a cluster: stop it with systemctl/);
  });

  test('an import upload cannot write outside its directory, and is cleaned up', async () => {
    const { id, data_directory: empty } = await cluster.api<Upload>('POST', '/uploads');
    const entries = [{ path: '../outside', data: '' }];
    await assert.rejects(cluster.api('PATCH', `/uploads/${id}`, { entries }), /400 .*use a relative path/);
    const begin = (path: string) => cluster.api('POST', '/projects/import', { import: { data_directory: path } });
    await assert.rejects(begin(scratch), /is not an upload/);
    await assert.rejects(begin(empty), /PGDATA is not a Postgres data directory/);
    assert.equal(uploads().length, 1);
    await cluster.kill('control');
    await until('the upload is removed', () => uploads().length === 0);
  });
});
