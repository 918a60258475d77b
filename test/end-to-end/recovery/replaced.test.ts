/** A platform whose object store a recovery has claimed. The tests depend on their order. */
import assert from 'node:assert/strict';
import { rmSync, utimesSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { ObjectStore } from '../../../src/object-store/object-store.ts';
import { openObjectStore } from '../../../src/object-store/open-object-store.ts';
import { claimOwnership, lastHeartbeat } from '../../../src/object-store/ownership.ts';
import { runCommand } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { directoryForExports, VanillaPostgres } from '../../harness/vanilla.ts';
import { failure } from '../follow/followed-platform.ts';

const REPLACED = /this platform was replaced by a recovery/;
const directory = directoryForExports();
let platform: TestPlatform;
let store: ObjectStore;
let lastRow = 0;

before(async () => {
  platform = await TestPlatform.start({ args: ['--object-store', join(directory, 'store')] });
  store = await openObjectStore(join(directory, 'store'));
});
after(async () => {
  await platform?.destroy();
  rmSync(directory, { recursive: true, force: true });
});

async function assertExportHasAllRows(name: string): Promise<void> {
  const exported = await platform.cliJson<{ pg_version: number }>(['export', '--pgdata', join(directory, name)]);
  await using postgres = new VanillaPostgres(exported.pg_version, join(directory, name));
  await postgres.start();
  const { rowCount } = await (await postgres.connect('stratadb')).query(`SELECT FROM t WHERE n <= ${lastRow}`);
  assert.equal(rowCount, lastRow);
}

test('a running platform ends its sessions, rejects changes, and exports its last commits', async () => {
  const client = await platform.connect();
  await client.query('CREATE TABLE t (n int)');
  const write = async (): Promise<boolean> => {
    await client.query(`INSERT INTO t VALUES (${lastRow + 1})`);
    lastRow++;
    return false;
  };
  await write();
  assert.partialDeepStrictEqual(await lastHeartbeat(store), { epoch: 0, isStopped: false });
  await claimOwnership(store);
  await waitUntil(() => write().catch(() => true), 'the session has ended');
  await assert.rejects(platform.psql('SELECT'), REPLACED);
  assert.match(await failure(platform.cli(['branches', 'create', 'late'])), REPLACED);
  assert.match(await failure(platform.cli(['doctor'])), REPLACED);
  await assertExportHasAllRows('running');
});

test('after a restart, it still exports them, and changes nothing in the store', async () => {
  await platform.killEverything();
  const dataDir = join(directory, 'successor');
  const from = ['--object-store', join(directory, 'store'), '--key-file', join(platform.dataDir, 'recovery-key')];
  await runCommand(['recover', '--data-dir', dataDir, ...from, '--accept-takeover'], process.env);
  const successor = await TestPlatform.start({ dataDir });
  await successor
    .psql('DROP TABLE IF EXISTS t; CREATE TABLE other AS SELECT generate_series(1, 100000)')
    .finally(() => successor.destroy());
  // A copy tool writes the indexes before the claim.
  for (const { name } of (await store.list('indexes/')).objects) utimesSync(join(directory, 'store', name), 0, 0);
  const objects = await store.list('');
  // Without this file, the pageserver takes its state from the store.
  rmSync(join(platform.dataDir, 'pageserver', 'generation'));
  await platform.start();
  assert.match(platform.output, REPLACED);
  await assert.rejects(platform.psql('SELECT'), REPLACED);
  await assertExportHasAllRows('restarted');
  await platform.cli(['scrub', '--delete-orphans']).catch(() => {});
  assert.equal(await platform.stop(), 0);
  assert.deepEqual(await store.list(''), objects);
});

test('with an empty store of its own, it works again', async () => {
  await platform.start(['--object-store', join(directory, 'own'), '--refill-object-store']);
  assert.equal(await platform.psql(`SELECT count(*) FROM t WHERE n <= ${lastRow}`), String(lastRow));
  await platform.psql('DELETE FROM t');
  await platform.stop();
  assert.equal((await lastHeartbeat(await openObjectStore(join(directory, 'own'))))?.isStopped, true);
});
