import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { claimOwnership } from '../../../src/object-store/ownership.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';
import { directoryForExports, VanillaPostgres } from '../../harness/vanilla.ts';
import { LEDGER, LEDGER_INIT, TENANTS } from '../shards/ledger.ts';

test('a replaced cluster accepts no writes, and exports its last commits', slow(noMinio), async (t) => {
  const cluster = await TestCluster.start({});
  t.after(() => cluster.destroy());
  const directory = directoryForExports();
  t.after(() => rmSync(directory, { recursive: true }));
  await cluster.cli(['branches', 'create', 'ledger']);
  await cluster.sql(await cluster.connectionString('ledger'), LEDGER);
  await cluster.cli([...LEDGER_INIT, 'ledger']);
  await cluster.cli(['shards', 'split', '--branch', 'ledger']);
  const update = (id: number) => `UPDATE accounts SET balance = 7 WHERE tenant_id = ${id}`;
  const ledger = await cluster.connectionString('ledger');
  for (const id of TENANTS) await cluster.sql(ledger, update(id));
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

  const readExport = async (query: string, ...args: string[]): Promise<number[]> => {
    const path = join(directory, args.at(-1)!);
    await cluster.cli(['export', ...args, '--pgdata', path]);
    await using postgres = new VanillaPostgres(17, path);
    await postgres.start();
    return (await (await postgres.connect('stratadb')).query<{ n: number }>(query)).rows.map(({ n }) => n);
  };
  assert.deepEqual(await readExport('TABLE t', 'main'), [1]);
  await assert.rejects(readExport('', 'ledger'), /export each shard with --shard/);
  const updatedOn = (shard: string) =>
    readExport('SELECT tenant_id::int AS n FROM accounts WHERE balance = 7', 'ledger', '--shard', shard);
  await assert.rejects(updatedOn('s3'), /has no shard s3/);
  assert.deepEqual(new Set([...(await updatedOn('s1')), ...(await updatedOn('s2'))]), new Set(TENANTS));
});
