import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { DISABLE_MD5, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import type { ComparedBranches } from './branch-rows.ts';

process.env.STRATA_TEST_ROW_BYTES = '100000';
const { compareDatabases } = await import('../../merge/diff/compare-databases.ts');
const { writePatch } = await import('./row-patch.ts');

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(18);
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<unknown> {
  const client = await postgres.connect(database);
  try {
    return [await client.query({ text: sql, rowMode: 'array' })].flat().at(-1)!.rows;
  } finally {
    await client.end();
  }
}

async function patchOf(was: string, is: string, table?: string): Promise<string> {
  const side = (name: string) => ({ databases: ['rows'], open: () => postgres.connect(name) });
  const compared: Pick<ComparedBranches, 'read'> = {
    read: (asked, reader) =>
      compareDatabases(side(was), side(is), { ...asked, changed: 'nobody knows', isBase: true }, reader),
  };
  let patch = '';
  await writePatch(compared as ComparedBranches, { database: 'rows', table }, async (text) => void (patch += text));
  return patch;
}

test("a diff's SQL patch changes a table and its partitions, but no heirs, and overwrites no later write", async () => {
  await run('template1', 'CREATE DATABASE was');
  await run(
    'was',
    `CREATE TABLE own (id int PRIMARY KEY, a text); CREATE TABLE heir (PRIMARY KEY (id)) INHERITS (own);
     INSERT INTO own VALUES (1, 'a'), (2, 'a'); INSERT INTO heir SELECT * FROM own;
     CREATE TABLE parts (id int PRIMARY KEY, a text) PARTITION BY RANGE (id); CREATE TABLE part
       PARTITION OF parts DEFAULT;
     INSERT INTO parts VALUES (1, 'a'), (2, 'a')`,
  );
  await run('template1', 'CREATE DATABASE "is" TEMPLATE was');
  await run(
    'is',
    `DELETE FROM ONLY own WHERE id = 1; UPDATE ONLY own SET a = 'x'; DELETE FROM parts WHERE id = 1; ` +
      `UPDATE parts SET a = 'x'`,
  );
  const patch = await patchOf('was', 'is');
  for (const later of ["UPDATE own SET a = 'y' WHERE id = 2", "UPDATE parts SET a = 'y' WHERE id = 1", 'TRUNCATE part'])
    await assert.rejects(run('was', `${later}; ${patch}`), /are no longer as expected, so nothing was changed/);
  await run('was', patch);
  const rows =
    'SELECT tableoid::regclass::text, * FROM own UNION ALL SELECT tableoid::regclass::text, * FROM parts ORDER BY 1, 2';
  assert.deepEqual(await run('was', rows), await run('is', rows), patch);
});

test("a diff's SQL patch fires no triggers or cascades, and rolls back on a constraint error", async () => {
  await run('template1', 'CREATE DATABASE old');
  await run(
    'old',
    `CREATE TABLE parent (id int PRIMARY KEY, code text UNIQUE, place int CONSTRAINT place UNIQUE DEFERRABLE);
     CREATE TABLE child (id int PRIMARY KEY, code text CONSTRAINT code REFERENCES parent (code) ON UPDATE CASCADE
       ON DELETE SET NULL);
     INSERT INTO parent VALUES (1, 'a'), (2, 'b'), (3, 'x'); INSERT INTO child VALUES (1, 'a'), (2, 'b'), (3, NULL);
     CREATE TABLE "$patch$" (id serial, code text);
     CREATE FUNCTION note() RETURNS trigger
       LANGUAGE plpgsql AS 'BEGIN INSERT INTO "$patch$" (code) VALUES (NEW.code); RETURN NEW; END';
     CREATE TRIGGER note AFTER UPDATE ON child FOR EACH ROW EXECUTE FUNCTION note()`,
  );
  await run('template1', 'CREATE DATABASE new TEMPLATE old');
  await run(
    'new',
    `UPDATE parent SET code = 'c', place = 1 WHERE id = 2; UPDATE parent SET code = 'b' WHERE id = 1; ` +
      `UPDATE child SET code = 'b' WHERE id = 2; DELETE FROM parent WHERE id = 3`,
  );
  const patch = await patchOf('old', 'new');
  for (const [name, written] of Object.entries({
    code: "INSERT INTO child VALUES (4, 'x')",
    place: "INSERT INTO parent VALUES (4, 'y', 1)",
  })) {
    await assert.rejects(run('old', `${written}; ${patch}`), new RegExp(`the patch would violate constraint ${name},`));
  }
  assert.deepEqual(await run('old', 'SELECT is_called FROM "$patch$_id_seq"'), [[false]]);
  const asWriter = 'SET ROLE pg_write_all_data';
  await assert.rejects(run('old', `${asWriter}; ${patch}`), /this role cannot disable triggers/);
  await run('old', patch);
  assert.doesNotMatch(await patchOf('old', 'new'), /INSERT|UPDATE|DELETE|setval/);
});

test("a diff's SQL patch fails if a foreign key would change a row that it does not list", async () => {
  await run('template1', 'CREATE DATABASE shop');
  await run(
    'shop',
    `CREATE TABLE customer (id int PRIMARY KEY, referrer int REFERENCES customer ON DELETE CASCADE);
     CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customer ON DELETE CASCADE)
       PARTITION BY RANGE (id);
     CREATE TABLE part PARTITION OF orders DEFAULT;
     CREATE TABLE visits (customer int REFERENCES customer ON DELETE SET NULL);
     INSERT INTO customer VALUES (1), (2), (3); UPDATE customer SET referrer = 1 WHERE id = 3;
     INSERT INTO orders VALUES (1, 1), (2, 2); INSERT INTO visits VALUES (1);
     CREATE TABLE team (id int PRIMARY KEY, head int);
     CREATE TABLE staff (id int PRIMARY KEY, team int REFERENCES team ON DELETE SET NULL);
     INSERT INTO team VALUES (1, 1); INSERT INTO staff VALUES (1, 1);
     ALTER TABLE team ADD FOREIGN KEY (head) REFERENCES staff ON DELETE SET NULL NOT VALID`,
  );
  for (const [name, sql] of Object.entries({
    fewer: 'DELETE FROM customer WHERE id = 1',
    closed: 'DELETE FROM team; DELETE FROM staff',
  })) {
    await run('template1', `CREATE DATABASE ${name} TEMPLATE shop`);
    await run(name, sql);
  }
  const patch = await patchOf('shop', 'fewer');
  for (const [table, row] of Object.entries({ orders: '7, 1', visits: '3', customer: '4, 3' })) {
    const message = new RegExp(`a foreign key would change rows of ${table} that the patch does not list`);
    await assert.rejects(run('shop', `INSERT INTO ${table} VALUES (${row}); ${patch}`), message);
  }
  await assert.rejects(run('shop', await patchOf('shop', 'fewer', 'customer')), /that the patch does not list/);

  const cyclic = await patchOf('shop', 'closed');
  await assert.rejects(run('shop', `INSERT INTO team VALUES (2, 1); ${cyclic}`), /would violate constraint team_head/);
  await run('shop', cyclic);
  await run('shop', `UPDATE orders SET id = 2 WHERE id = 2; ${patch}`);
  const rows = 'SELECT id FROM customer UNION ALL SELECT id FROM orders UNION ALL SELECT id FROM team';
  assert.deepEqual(await run('shop', rows), [[2], [2]]);
});

test("a diff's SQL patch changes a row above the size limit, if it writes none of its long values", async () => {
  await run('template1', 'CREATE DATABASE wide');
  await run(
    'wide',
    `${DISABLE_MD5} CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
     CREATE TABLE t (id int PRIMARY KEY, n int, raw bytea, body text, list text[], hex text COLLATE loose);
     INSERT INTO t SELECT n, n, x::bytea, x, ARRAY[x], x::bytea::text FROM generate_series(1, 3) AS n, repeat('x', 60000) AS x`,
  );
  await run('template1', 'CREATE DATABASE narrow TEMPLATE wide');
  await run(
    'narrow',
    'DELETE FROM t WHERE id = 1; UPDATE t SET n = 0; UPDATE t SET raw = NULL, body = NULL WHERE id = 3',
  );
  const patch = await patchOf('wide', 'narrow');
  for (const change of ["raw = raw || 'y'", "body = body || 'y'", 'list = NULL', "hex = hex || '0'"])
    await assert.rejects(run('wide', `UPDATE t SET ${change} WHERE id = 1; ${patch}`), /no longer as expected/);
  await run('wide', patch);
  const rows = 'SELECT sha256(textsend(t::text)) FROM t ORDER BY id';
  assert.deepEqual(await run('wide', rows), await run('narrow', rows));
  await run('narrow', "UPDATE t SET body = body || 'y'");
  await assert.rejects(patchOf('wide', 'narrow'), /\(id\) = \(2\) exceeds the limit/);
});
