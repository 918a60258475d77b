/**
 * Tests that a platform whose object store is S3 survives the loss of the pageserver's disk, and serves commits and
 * reads during an S3 outage.
 */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { FaultProxy } from '../../object-store/fault-proxy.ts';
import { noMinio } from '../../clients/programs.ts';
import { startMinio } from '../../object-store/s3-servers.ts';
import type { MinioServer } from '../../object-store/s3-servers.ts';
import { QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';
import { connectionString, isUploaded, type StoreStatus, SUM, survivesEmptyDisk } from './empty-disk.ts';

describe("a platform on S3 survives an outage and the loss of the pageserver's disk", slow(noMinio), () => {
  let server: MinioServer;
  let proxy: FaultProxy;
  let platform: TestPlatform;
  const environment = { ...process.env };

  before(async () => {
    server = await startMinio();
    proxy = await FaultProxy.start(server.endpoint);
    process.env['AWS_ACCESS_KEY_ID'] = server.credentials.accessKeyId;
    process.env['AWS_SECRET_ACCESS_KEY'] = server.credentials.secretAccessKey;
    const url = `s3://${server.bucket}/platform?endpoint=${proxy.url}&region=us-east-1`;
    platform = await TestPlatform.start({ args: [...QUORUM, '--object-store', url] });
  });
  after(async () => {
    await platform?.destroy();
    await proxy?.stop();
    await server?.stop();
    process.env = environment;
  });

  test('a pageserver with an empty disk serves every branch, also at old LSNs', { timeout: 240_000 }, async () => {
    await survivesEmptyDisk(platform);
    const { object_store: store } = await platform.cliJson<StoreStatus>(['status']);
    assert.match(store?.location ?? '', /^s3:/);
  });

  test('an HTML page in place of an S3 response is not taken for an empty bucket', { timeout: 240_000 }, async () => {
    const branches = await platform.cliJson<readonly { readonly name: string }[]>(['branches', 'list']);
    const names = branches.map(({ name }) => name);
    assert(names.length >= 4, names.join());
    const sums = async (): Promise<string[]> => {
      const found: string[] = [];
      for (const name of names) found.push(await platform.psql(SUM, await connectionString(platform, name)));
      return found;
    };
    const before = await sums();
    await platform.stop();
    rmSync(join(platform.dataDir, 'pageserver'), { recursive: true });
    rmSync(join(platform.dataDir, 'computes'), { recursive: true, force: true });
    for (const pattern of [/list-type=2/, /./]) {
      proxy.chooseFault = (line) => (pattern.test(line) ? { kind: 'page' } : undefined);
      await assert.rejects(
        platform.start(),
        /cannot use the object store .*HTTP 200 of type text\/html.* is not a valid S3 response/,
      );
    }
    proxy.chooseFault = () => undefined;
    await platform.start();
    assert.deepEqual(await sums(), before);
  });

  test('commits and reads continue in an S3 outage, and uploads then catch up', { timeout: 240_000 }, async () => {
    await platform.psql('SELECT 1');
    proxy.chooseFault = () => ({ kind: 'refuse' });
    await platform.psql("INSERT INTO orders SELECT i, 'while it was away' FROM generate_series(1, 2000) AS i");
    const sum = await platform.psql(SUM);
    // A killed pageserver must restart from its local disk during the outage.
    platform.killService('pageserver');
    assert.equal(await platform.psql(SUM), sum);
    await platform.psql("INSERT INTO orders VALUES (-1, 'and again')");
    proxy.chooseFault = () => undefined;
    const sumAfter = await platform.psql(SUM);
    await waitUntil(() => isUploaded(platform), 'all is uploaded', 60_000);
    await platform.cli(['branches', 'create', '--name', 'later']);
    assert.equal(await platform.psql(SUM, await connectionString(platform, 'later')), sumAfter);
    await platform.stop();
    rmSync(join(platform.dataDir, 'pageserver'), { recursive: true });
    rmSync(join(platform.dataDir, 'computes'), { recursive: true, force: true });
    await platform.start();
    assert.equal(await platform.psql(SUM), sumAfter);
  });
});
