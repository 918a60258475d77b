/** Tests snapshots on real clusters: a restored snapshot is reached through the branch's existing connection string. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
});
after(async () => {
  await platform.destroy();
});

test('after a crash, a snapshot is restored to a new branch, which then replaces the original', async () => {
  const main = (await platform.cli(['connection-string'])).stdout.trim();
  await platform.psql('CREATE TABLE kept AS SELECT n FROM generate_series(1, 1000) n');
  await platform.cli(['snapshots', 'create', '--name', 'v1']);
  await platform.psql('DELETE FROM kept WHERE n > 10; CREATE TABLE later (n int)');
  await platform.killEverything();
  await platform.start();

  await platform.cli(['snapshots', 'restore', 'v1', '--name', 'look']);
  const look = (await platform.cli(['connection-string', 'look'])).stdout.trim();
  assert.equal(await platform.psql('SELECT count(*) FROM kept', look), '1000');
  await platform.psql('INSERT INTO kept VALUES (0)', look);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '10');

  await platform.cli(['snapshots', 'finalize', 'look', '--name', 'before']);
  assert.equal(await platform.psql("SELECT count(*), to_regclass('later') IS NULL FROM kept", main), '1001|t');
  assert.equal(await platform.psql('SELECT count(*) FROM kept', look), '10', 'what was before');
  await platform.cli(['snapshots', 'restore', 'v1', '--finalize']);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '1000');
  await platform.cli(['snapshots', 'delete', 'v1']);
  await platform.cli(['branches', 'delete', 'before', '--now']);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '1000');
});

test('after a snapshot restore, a child branch merges into and resets from the new parent', async () => {
  const ids = "SELECT string_agg(id::text, ',' ORDER BY id) FROM items";
  await platform.psql('CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1), (2)');
  await platform.cli(['snapshots', 'create', '--name', 'good']);
  await platform.cli(['branches', 'create', '--name', 'dev']);
  const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
  await platform.psql('INSERT INTO items VALUES (666)');
  await platform.psql('INSERT INTO items VALUES (3); DELETE FROM items WHERE id = 2', dev);
  await platform.cli(['branches', 'merge', 'dev']);

  await platform.cli(['snapshots', 'restore', 'good', '--name', 'restored']);
  await platform.cli(['snapshots', 'finalize', 'restored', '--name', 'discarded']);
  await platform.cli(['snapshots', 'delete', 'good']);
  await platform.cli(['branches', 'delete', 'discarded', '--now']);
  await platform.psql('INSERT INTO items VALUES (4)');
  await platform.cli(['branches', 'merge', 'dev']);
  assert.equal(await platform.psql(ids), '1,3,4', 'the merge that the restore discarded is applied again');
  await platform.cli(['branches', 'reset', 'dev']);
  assert.equal(await platform.psql(ids, dev), '1,3,4');
});
