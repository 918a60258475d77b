import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { claimOwnership } from '../../../src/object-store/ownership.ts';
import { noMinio } from '../../clients/programs.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';
import { directoryForExports, VanillaPostgres } from '../../harness/vanilla.ts';

test('a replaced cluster accepts no writes, and exports its last commits', { skip: noMinio }, async (t) => {
  const cluster = await TestCluster.start({});
  t.after(() => cluster.destroy());
  const directory = directoryForExports();
  t.after(() => rmSync(directory, { recursive: true }));
  const uri = await cluster.connectionString();
  const client = await cluster.connect(uri);
  await client.query('CREATE TABLE t AS SELECT 1 AS n');

  Object.assign(process.env, cluster.objectStoreCredentials);
  await claimOwnership(await openObjectStore(cluster.objectStoreUrl()));
  const hasEnded = () =>
    client.query('SELECT').then(
      () => false,
      () => true,
    );
  await waitUntil(hasEnded, 'the session has ended');
  for (const name of ['pageserver-1', 'control']) {
    await cluster.kill(name);
    await cluster.start(name);
  }
  const isRejected = async () => /replaced by a recovery/.test(await cluster.sql(uri, 'DELETE FROM t').catch(String));
  await waitUntil(isRejected, 'clients are told why they are rejected');

  await cluster.cli(['export', '--pgdata', join(directory, 'data')]);
  await using postgres = new VanillaPostgres(17, join(directory, 'data'));
  await postgres.start();
  assert.deepEqual((await (await postgres.connect('stratadb')).query('TABLE t')).rows, [{ n: 1 }]);
});
