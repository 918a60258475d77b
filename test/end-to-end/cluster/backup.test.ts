/** Tests moving a single-machine platform into a cluster and back. The tests depend on their order. */
import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import type { RequestInput } from '../../../src/api/client/api-client.ts';
import { type Backup, OBJECT_PART_BYTES } from '../../../src/api/v2/backups.ts';
import { PlatformClient } from '../../../src/cli/client/platform.ts';
import { pullBackup } from '../../../src/cluster/backups/backup-pull.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { assertWhole, type Counts, LEDGER, LEDGER_INIT, LedgerWriters } from '../shards/ledger.ts';

const needsHttp = hasNamespaces && 'this process does not trust the certificate of the API';
/** Enough data that an object is transferred in several parts, even when compressed. */
const FILL = `CREATE TABLE filling AS
  SELECT string_agg(sha512(int4send(i)), '') FROM generate_series(1, 160000) AS i GROUP BY i / 25`;
const NOTES = `SELECT string_agg(note, ',' ORDER BY note) FROM notes`;

void describe('a cluster can be backed up, and loaded from a backup', slowIf(!hasNamespaces, noMinio), () => {
  let directory: string;
  let cluster: TestCluster;
  let main: string;
  let original: { readonly apiKey: string; readonly password: string; readonly otherKey: string };
  const history = new History();
  let promised: ReturnType<History['snapshot']>;
  const backUp = async () =>
    JSON.parse(
      (await cluster.cli(['backup', '--no-encrypt', join(directory, 'cluster'), '-o', 'json'])).stdout,
    ) as Backup;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-test-backup-'));
    const platform = await TestPlatform.start();
    try {
      await platform.psql(`CREATE TABLE notes AS SELECT 'a' AS note`);
      await platform.psql(FILL);
      await platform.cli(['branches', 'create', 'dev']);
      await platform.psql(`INSERT INTO notes VALUES ('b')`);
      const { key } = (await platform.api('POST', '/api_keys', { key_name: 'other' })).body as { key: string };
      original = { apiKey: platform.apiKey, password: new URL(platform.connectionString).password, otherKey: key };
      await platform.cli(['backup', '--no-encrypt', join(directory, 'machine')]);
    } finally {
      await platform.destroy();
    }
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster?.logs());
  });
  after(async () => {
    await cluster?.destroy();
    rmSync(directory, { recursive: true, force: true });
  });

  async function setUp(empty: TestCluster): Promise<void> {
    const run = async (args: string[], expected: RegExp, url = empty.objectStoreUrl()): Promise<void> => {
      const env = { STRATA_STATE: empty.metadataUrl };
      const command = empty.spawn('control', ['cluster', ...args, '--object-store', url], env);
      await command.exited;
      assert.match(command.output, expected);
    };
    const [backup, damaged] = [join(directory, 'machine'), join(directory, 'damaged')];
    cpSync(backup, damaged, { recursive: true });
    truncateSync(filesOf(join(damaged, 'object-store/layers'))[0]!.path, 10);
    await run(['load', directory], /holds no backup/);
    await run(['load', damaged], /is damaged \(layers\S+ is corrupt/);
    await run(['load', backup], /check the name of the bucket/, empty.objectStoreUrl('missing'));
    const pause = join(directory, 'pause');
    writeFileSync(pause, 'cluster-metadata');
    const env = { STRATA_STATE: empty.metadataUrl, STRATA_TEST_PAUSE: pause };
    const halfway = empty.spawn('control', ['cluster', 'load', backup, '--object-store', empty.objectStoreUrl()], env);
    await waitUntil(() => readFileSync(pause, 'utf8') === '', 'the metadata database is filled', 120_000);
    halfway.child.kill('SIGKILL');
    await halfway.exited;
    await run(['init'], /holds an unfinished load/);
    await run(['load', backup], /next step/);
    await run(['load', backup], /already holds an initialized cluster/);
  }

  test('a cluster is loaded from a single-machine backup, even after failed attempts', async () => {
    const files = filesOf(join(directory, 'machine'));
    cluster = await TestCluster.start({ pageservers: 2, setUp });
    assert.deepEqual(filesOf(join(directory, 'machine')), files);
    main = await cluster.connectionString();
    assert.deepEqual([cluster.apiKey, new URL(main).password], [original.apiKey, original.password]);
    await cluster.api('GET', '/projects', undefined, original.otherKey);
    assert.equal(await cluster.sql(main, `INSERT INTO notes VALUES ('c'); ${NOTES}`), 'a,b,c');
    assert.equal(await cluster.sql(await cluster.connectionString('dev'), NOTES), 'a');
  });

  test('a read-only API key cannot download any part of a backup', async () => {
    const { key } = await cluster.api<{ key: string }>('POST', '/api_keys', { key_name: 'reader', scope: 'read' });
    for (const route of ['POST keys', 'POST metadata', 'GET head', 'GET shards', 'GET indexes', 'GET object']) {
      const [method, path] = route.split(' ');
      await assert.rejects(cluster.api(method!, `/backup_source/${path}`, undefined, key), / 403 /);
    }
    await assert.rejects(cluster.api('GET', '/backup_source/object?name=platform&offset=0'), / 400 /);
    await assert.rejects(cluster.api('GET', '/backup_source/object?name=layers/a/b/c&offset=0'), / 404 /);
  });

  test('a cluster backup is incremental, even while clients write and the project moves', async () => {
    await cluster.cli(['projects', 'create', '--name', 'second']);
    await prepare(() => cluster.connect(main));
    const writers = startWriters(() => cluster.connect(main), history, generator(1));
    const done = new AbortController();
    const keepMoving = async (): Promise<void> => {
      for (let count = 0; !done.signal.aborted; count++) {
        await cluster.cli(['projects', 'move', 'first', '--to', `pageserver-${1 + (count % 2)}`]);
      }
    };
    const backUpTwice = async (): Promise<void> => {
      assert.equal((await backUp()).branch_count, 3);
      await cluster.sql(main, `INSERT INTO notes VALUES ('d')`);
      promised = history.snapshot();
      const second = await backUp();
      assert(second.done_bytes < second.size_bytes!, JSON.stringify(second));
      assert(filesOf(join(directory, 'cluster')).some(({ path }) => statSync(path).size > OBJECT_PART_BYTES));
    };
    await Promise.all([keepMoving(), backUpTwice().finally(() => done.abort())]).finally(() => writers.stop());
  });

  test('a backup retries a missing layer, and fails if the layer stays missing', { skip: needsHttp }, async () => {
    const origin = /control at (\S+):/.exec((await cluster.cli(['cluster', 'status'])).stdout)![1]!;
    const pull = async (missCount: number): Promise<Backup> => {
      const api = new PlatformClient(origin, cluster.apiKey, undefined);
      const route = 'GET /backup_source/object';
      const read = api.bytes.bind(api);
      api.bytes = ((_route: typeof route, { query }: RequestInput<typeof route>) => {
        const isGone = String(query.name).startsWith('layers/') && missCount-- > 0;
        return read(route, { query: { ...query, name: `${query.name}${isGone ? '-gone' : ''}` } });
      }) as unknown as typeof read;
      const job = await pullBackup(api, { directory: join(directory, 'retried'), encrypt: false });
      await waitUntil(async () => (await job.status()).backup.state !== 'running', 'the backup has ended', 240_000);
      return (await job.status()).backup;
    };
    assert.match((await pull(Infinity)).error!, /is missing from the object store/);
    assert.equal((await pull(2)).state, 'finished');
  });

  test('a single machine starts from a cluster backup with its data, passwords and keys', async () => {
    const platform = await TestPlatform.start({ dataDir: join(directory, 'cluster') });
    const uriOf = async (project: string): Promise<string> =>
      (await platform.cli(['connection-string', '--project', project])).stdout.trim();
    try {
      const uri = await uriOf('first');
      assert.deepEqual([platform.apiKey, new URL(uri).password], [original.apiKey, original.password]);
      assert.equal(await cluster.sql(uri, `INSERT INTO notes VALUES ('e'); ${NOTES}`), 'a,b,c,d,e');
      const client = await cluster.connect(uri);
      await history.check(client, promised, 'in the backup').finally(() => client.end());
      assert.equal(await cluster.sql(await uriOf('second'), 'CREATE TABLE t AS SELECT 1; TABLE t'), '1');
      await platform.cli(['scrub']);
    } finally {
      await platform.destroy();
    }
  });

  test('a backup of a sharded branch has each cross-shard commit entirely or not at all', async (context) => {
    process.env['STRATA_PROJECT'] = 'first';
    context.after(() => delete process.env['STRATA_PROJECT']);
    await cluster.cli(['branches', 'create', 'ledger', '--parent', 'dev']);
    await cluster.sql(await cluster.connectionString('ledger'), LEDGER);
    await cluster.cli([...LEDGER_INIT, '--unsharded', 'notes,filling', 'ledger']);
    await cluster.cli(['shards', 'split', '--branch', 'ledger']);
    await assert.rejects(cluster.api('POST', '/backup_source/metadata'), /cannot back up sharded branches/);
    const url = await cluster.connectionString('ledger');
    const writers = new LedgerWriters(() => cluster.connect(url));
    const dataDir = join(directory, 'sharded');
    const backUpWritten = async (): Promise<Counts> => {
      const counts = await writers.progress();
      await cluster.cli(['backup', '--no-encrypt', dataDir]);
      return counts;
    };
    const acknowledged = await backUpWritten().finally(() => writers.stop());
    const platform = await TestPlatform.start({ dataDir });
    try {
      const { stdout } = await platform.cli(['connection-string', 'ledger', '--project', 'first']);
      await assertWhole(await platform.connect(stdout.trim()), acknowledged);
    } finally {
      await platform.destroy();
    }
  });
});

function filesOf(directory: string) {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map(({ parentPath, name }) => join(parentPath, name))
    .map((path) => ({ path, modifiedMs: statSync(path).mtimeMs }));
}
