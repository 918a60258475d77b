/**
 * Tests the checks of existing rows when the `strata_shards` schema is installed, and its upgrade from revision 2.
 * End-to-end tests cover revisions 1 and 3.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DISABLE_MD5, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { install, revisionOf, uninstall, upgrade } from './install.ts';

const DECLARATION = { key: 'k', sharded: [], reference: [], unsharded: [], functions: [] };
const TO_REVISION_2 = `
  DELETE FROM pg_depend WHERE deptype = 'e' AND objid >= 16384;
  DROP TABLE strata_shards.revision_3, strata_shards.revision_4, strata_shards.revision_5;
  DROP FUNCTION strata_shards.spool, strata_shards.spooled, strata_shards.swap_query;
  REVOKE SET ON PARAMETER strata.scatter FROM PUBLIC`;

test('upgrading shard schema revision 2 adds functions and grants, but keeps guards and settings', async () => {
  await using postgres = new VanillaPostgres(15);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect();
  await client.query('CREATE ROLE app; CREATE TABLE t (k int NOT NULL); INSERT INTO t VALUES (1)');
  await install(client, DECLARATION);
  await client.query(TO_REVISION_2);
  for (let start = 0; start < 2; start++) await upgrade(client);
  assert.equal(await revisionOf(client), 5);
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

test('sharding is refused if existing rows break a unique index or a foreign key without the shard key', async () => {
  await using postgres = new VanillaPostgres(15);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const client = await postgres.connect();
  await client.query(`
    CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; SET ROLE app;
    CREATE TABLE parents (id bigserial PRIMARY KEY, k int NOT NULL);
    CREATE TABLE children (id bigserial, n int, k int NOT NULL, parent bigint REFERENCES parents, UNIQUE (id, n));
    INSERT INTO parents (k) VALUES (1), (2); INSERT INTO children (k, parent) VALUES (1, 1), (2, NULL);
    CREATE FUNCTION one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$
      BEGIN ASSERT current_user = 'app', 'runs as the superuser'; RETURN 1; END $$;
    CREATE INDEX ON children ((k + one()));
    ALTER TABLE children ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    RESET ROLE`);
  const cases: [change: string, undo: string, error: RegExp][] = [
    ['parents VALUES (3, 1)', 'parents WHERE id = 3', /value 3, which is ahead of sequence public.parents_id_seq/],
    ['children VALUES (1, 7, 2)', 'children WHERE n = 7', /has the value 1 for several values of k/],
    ['children VALUES (1, 7, 1, 2)', 'children WHERE n = 7', /key \(parent\)=\(2\) is not present .* same k/],
  ];
  const asOwner = (sql: string) =>
    client.query(`ALTER TABLE children NO FORCE ROW LEVEL SECURITY; SET ROLE app; ${sql}; RESET ROLE;
      ALTER TABLE children FORCE ROW LEVEL SECURITY`);
  for (const [change, undo, error] of cases) {
    await asOwner(`INSERT INTO ${change}`);
    await assert.rejects(install(client, DECLARATION), error);
    await client.query('ROLLBACK');
    await asOwner(`DELETE FROM ${undo}`);
  }
  // The dump of a sharded database has IDs from the ranges of several shards.
  await asOwner(`INSERT INTO parents VALUES (${2 ** 43 + 1}, 1)`);
  for (let round = 0; round < 2; round++) await install(client, DECLARATION);
  await uninstall(client);
  assert.equal((await client.query("SELECT FROM pg_trigger WHERE tgname ~ 'strata'")).rowCount, 0);

  await client.query(DISABLE_MD5);
  await assert.rejects(upgrade(client), /needs md5\(\), which fails in FIPS mode/);
  await assert.rejects(install(client, DECLARATION), /needs md5\(\), which fails in FIPS mode/);
});
