/** Tests `strata recover --drill` beside a running platform, through a proxy that allows only reads of the bucket. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { chmodSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { DrillReport } from '../../../src/api/recovery/tools.ts';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { listAll } from '../../../src/object-store/object-store.ts';
import { S3Store } from '../../../src/object-store/s3-store.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { type MinioServer, startMinio } from '../../object-store/s3-servers.ts';
import { failure, FollowedProject } from '../follow/followed-platform.ts';
import { LEDGER, LEDGER_INIT } from '../shards/ledger.ts';

void describe('a recovery drill', slow(noMinio), () => {
  let root: string;
  let minio: MinioServer;
  let source: FollowedSource;
  let platform: TestPlatform;
  let env: Record<string, string>;
  const rejected: string[] = [];
  const readOnly = createServer(({ method, url, headers }, response) => {
    if (method !== 'GET' && method !== 'HEAD') {
      rejected.push(`${method} ${url}`);
      return void response.writeHead(403).end();
    }
    request(minio.endpoint + url!, { method, headers }, (reply) =>
      reply.pipe(response.writeHead(reply.statusCode!, reply.headers)),
    )
      .on('error', () => response.destroy())
      .end();
  });
  const drill = (...args: string[]) => {
    const url = `s3://${minio.bucket}/data?endpoint=http://127.0.0.1:${(readOnly.address() as AddressInfo).port}`;
    const options = ['--object-store', url, '--key-file', join(platform.dataDir, 'recovery-key')];
    return runCommand(['recover', '--drill', ...options, ...args], { ...process.env, ...env, TMPDIR: join(root, 't') });
  };

  before(async () => {
    root = mkdtempSync(join(tmpdir(), 'drill-'));
    chmodSync(root, 0o711);
    mkdirSync(join(root, 't'));
    await once(readOnly.listen(0, '127.0.0.1'), 'listening');
    [minio, source] = await Promise.all([startMinio(), FollowedSource.create()]);
    env = {
      AWS_ACCESS_KEY_ID: minio.credentials.accessKeyId,
      AWS_SECRET_ACCESS_KEY: minio.credentials.secretAccessKey,
    };
    const args = ['--object-store', `s3://${minio.bucket}/data?endpoint=${minio.endpoint}`, '--upload-interval', '1s'];
    platform = await TestPlatform.start({ dataDir: join(root, 'data'), args, env });
  });
  after(async () => {
    await platform?.destroy();
    readOnly.close();
    await Promise.all([minio?.stop(), source?.[Symbol.asyncDispose]()]);
    rmSync(root, { recursive: true, force: true });
  });

  test('it reads every branch while the platform writes, and changes nothing', async () => {
    const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    await platform.cli(['branches', 'create', 'ledger']);
    await platform.psql(LEDGER, (await platform.cli(['connection-string', 'ledger'])).stdout.trim());
    await platform.cli([...LEDGER_INIT, 'ledger']);
    await platform.cli(['shards', 'split', '--branch', 'ledger']);
    await platform.psql('CREATE TABLE feed (id int); CREATE TABLE notes AS SELECT generate_series(1, 10000) AS n');
    await source.sql('CREATE TABLE feed (id int PRIMARY KEY); CREATE PUBLICATION news FOR TABLE feed');
    const admin = await platform.connectAdmin(endpoint!.id);
    await admin.query(`CREATE SUBSCRIPTION news CONNECTION '${source.url()}' PUBLICATION news`);
    await admin.end();
    await platform.cli(['follow', 'start', '--yes', '--from', source.url(), '--name', 'prod', '--method', 'logical']);
    const follow = await platform.cliJson<Follow>(['follow', 'status', 'prod']);
    await new FollowedProject(platform, follow).applied(await source.sql('SELECT pg_current_wal_lsn()'));
    await platform.psql('CREATE TABLE locked ()');
    await platform.psql(`BEGIN; ALTER TABLE locked ADD n int; PREPARE TRANSACTION 'pending'`);
    await platform.cli(['backup', '--no-encrypt', join(root, 'backup')]); // Uploads the layers, which the next test needs.

    const client = await platform.connect();
    const done = new AbortController();
    const write = async (): Promise<void> => {
      while (!done.signal.aborted) await client.query('INSERT INTO notes SELECT 0 FROM pg_sleep(0.02)');
      await client.end();
    };
    const [{ stdout }] = await Promise.all([drill('-o', 'json').finally(() => done.abort()), write()]);
    const { branches } = JSON.parse(stdout) as DrillReport;
    const read = branches.filter(({ table_count: count }) => count).map((each) => `${each.project_name}/${each.name}`);
    assert.deepEqual(read.sort(), ['first/ledger', 'first/main', 'prod/prod']);
    assert.deepEqual(rejected, []);
    assert.deepEqual(
      readdirSync(join(root, 't')).filter((name) => name.startsWith('strata-')),
      [],
    );
    await platform.psql('INSERT INTO notes VALUES (0)');
  });

  test('it fails for a lost layer, and contacts no followed source or publisher', async (context) => {
    const branches = await platform.cliJson<Branch[]>(['branches', 'list', '--project', 'first']);
    const timelineId = branches.find(({ name }) => name === 'ledger')!.timeline_id;
    await platform.stop();
    await source.postgres.stop();
    let connectionCount = 0;
    const watcher = createServer().on('connection', () => connectionCount++);
    await once(watcher.listen(source.port, '127.0.0.1'), 'listening');
    context.after(() => watcher.close());
    const store = new S3Store({ ...minio, prefix: 'data' });
    for await (const { name } of listAll(store, 'layers/')) if (name.includes(timelineId)) await store.delete(name);

    const output = await failure(drill());
    assert.match(output, /is missing or truncated[^]*the drill has failed/);
    assert.match(output, /first +main .* ok/);
    assert.match(output, /prod +prod .* ok/);
    assert.deepEqual([connectionCount, rejected], [0, []]);
  });
});
