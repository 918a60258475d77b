/** Tests the upgrade of the `strata_shards` schema from revision 2. An end-to-end test covers revision 1. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { install, revisionOf, uninstall, upgrade } from './install.ts';

const TO_REVISION_2 = `
  DELETE FROM pg_depend WHERE deptype = 'e' AND objid >= 16384;
  DROP TABLE strata_shards.revision_3;
  DROP FUNCTION strata_shards.spool, strata_shards.spooled, strata_shards.swap_query;
  REVOKE SET ON PARAMETER strata.scatter FROM PUBLIC`;

test('upgrading shard schema revision 2 adds functions and grants, but keeps guards and settings', async () => {
  await using postgres = new VanillaPostgres(15);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect();
  await client.query('CREATE ROLE app; CREATE TABLE t (k int NOT NULL); INSERT INTO t VALUES (1)');
  await install(client, { key: 'k', sharded: [], reference: [], unsharded: [], functions: [] });
  await client.query(TO_REVISION_2);
  for (let start = 0; start < 2; start++) await upgrade(client);
  assert.equal(await revisionOf(client), 2);
  assert.equal((await client.query('TABLE pg_db_role_setting')).rowCount, 0);

  await client.query("SET strata.buckets = '[0,4096)'");
  await assert.rejects(client.query('UPDATE t SET k = 2'), /ST-S004/);
  await client.query('BEGIN; SET LOCAL ROLE app; ALTER ROLE app SET strata.scatter = on');
  await client.query("SELECT strata_shards.spool('c', ARRAY['1', repeat('x', 1000000)])");
  const { rows } = await client.query("SELECT length((strata_shards.spooled('c'))[2]) FROM generate_series(1, 2)");
  assert.deepEqual(rows, [{ length: 1_000_000 }, { length: 1_000_000 }]);
  await client.query('RESET ROLE');
  assert.equal((await client.query('SELECT FROM pg_ls_tmpdir()')).rowCount, 1, 'the chunk is in a file');
  await client.query('ROLLBACK');
  await uninstall(client);
  assert.equal(await revisionOf(client), undefined);
});
