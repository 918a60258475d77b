/** Tests repair scripts on a stock Postgres. The databases `theirs` and `base` are the states around a mistake. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { contentsOf, differenceOf } from '../../../test/harness/schema-contents.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { mergeDatabases } from '../merge-databases.ts';

const SCHEMA = `CREATE SCHEMA s1;
  CREATE TABLE items (id int PRIMARY KEY, place int UNIQUE, price numeric, note text, at timestamptz, tags json);
  INSERT INTO items SELECT i, i, i, 'it''s $patch$ \\ ' || i, '2026-01-01', '{}' FROM generate_series(1, 1500) AS i;
  CREATE TABLE orders (id serial PRIMARY KEY, item int REFERENCES items ON DELETE CASCADE);
  INSERT INTO orders (item) VALUES (1), (2), (2);
  CREATE TABLE kinds (id int PRIMARY KEY); CREATE TABLE labels (kind int); INSERT INTO labels VALUES (1);
  ALTER TABLE labels ADD FOREIGN KEY (kind) REFERENCES kinds NOT VALID;
  CREATE VIEW totals AS SELECT count(*) FROM orders; CREATE MATERIALIZED VIEW kept AS TABLE orders;
  CREATE TABLE log (line text, n int); INSERT INTO log VALUES ('a', 1), ('a', 1), ('', NULL), (NULL, 2);
  CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO s1.log VALUES (TG_OP); RETURN NULL; END';
  CREATE TRIGGER noted AFTER INSERT OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION noted()`;
const LATER = 'UPDATE items SET tags = NULL WHERE id = 5';

/** Each mistake, and a write that must make its script fail. */
const MISTAKES: Readonly<Record<string, readonly [mistake: string, change?: string]>> = {
  'an update of all rows': ['UPDATE items SET price = NULL, at = now()', 'UPDATE items SET price = 1 WHERE id = 1400'],
  'a cascaded deletion': ['DELETE FROM items WHERE id = 2', 'INSERT INTO items VALUES (2)'],
  'an insert': ['INSERT INTO items VALUES (-1)', 'INSERT INTO orders VALUES (-1, -1)'],
  'an insert under a NOT VALID key': ['INSERT INTO kinds VALUES (2)', 'INSERT INTO labels VALUES (2)'],
  'a change of unique values': ['UPDATE items SET place = -place', 'DELETE FROM items WHERE id = 7'],
  'a swap of unique values': [
    'UPDATE items SET place = -place WHERE id < 3; UPDATE items SET place = 3 + place WHERE id < 3',
    "UPDATE items SET note = '' WHERE id = 1",
  ],
  'a deletion without a key': ['DELETE FROM log'],
  'an insert without a key': ['INSERT INTO log TABLE log', 'DELETE FROM log WHERE n = 2'],
  'a dropped column': ['ALTER TABLE items DROP note', 'DELETE FROM items WHERE id = 7'],
  'a dropped table': ['DROP TABLE orders CASCADE', 'DELETE FROM items WHERE id = 2'],
};

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off', timezone: 'Asia/Tokyo' });
  await copy('theirs', 'template0', SCHEMA);
  await copy('twin', 'theirs', LATER);
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<void> {
  const client = await postgres.connect(database);
  await client.query(sql).finally(() => client.end());
}

async function copy(name: string, template: string, sql: string): Promise<void> {
  await run('template1', `DROP DATABASE IF EXISTS ${name}`);
  await run('template1', `CREATE DATABASE ${name} TEMPLATE ${template}`);
  await run(name, `SET search_path = s1; ${sql}`);
}

async function read(database: string): Promise<string[] | undefined> {
  const client = await postgres.connect(database);
  return (await contentsOf(client).finally(() => client.end())).get('s1');
}

/** Returns the script without its first line, which only psql understands. */
async function scriptFor(mistake: string): Promise<string> {
  await copy('base', 'theirs', mistake);
  await copy('ours', 'base', LATER);
  let script = '';
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const merge = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true, isUndo: true },
    ...{ settled: new Map(), rules: new Map(), base: side('base'), theirs: side('theirs') },
    writeScript: async (text: string) => void (script += text),
  };
  const [outcome] = await mergeDatabases(side('ours'), [merge], { isPreview: true, willCommit: () => {} });
  assert.deepEqual(outcome!.conflicts, []);
  return script.replace('\\set ON_ERROR_STOP on\n', '');
}

for (const [name, [mistake, change]] of Object.entries(MISTAKES)) {
  test(`a repair script reverts ${name} once, and only if its rows are as expected`, async () => {
    const script = await scriptFor(mistake);
    const assertRejected = async (database: string): Promise<void> => {
      const was = await read(database);
      await assert.rejects(run(database, script), /no longer as expected|violate|already exists/);
      assert.deepEqual(await read(database), was);
    };
    if (change !== undefined) await copy('changed', 'ours', change).then(() => assertRejected('changed'));
    await run('ours', script);
    assert.equal(differenceOf(await read('ours'), await read('twin')), undefined);
    await assertRejected('ours');
  });
}

test('a repair script advances the sequence of a truncated table, although the states show no restart', async () => {
  const script = await scriptFor('TRUNCATE orders');
  await run('ours', `ALTER SEQUENCE s1.orders_id_seq RESTART; ${script}`);
  await run('ours', 'INSERT INTO s1.orders (item) VALUES (1)');
});

test('no repair script drops data, and none runs without the privilege to disable triggers', async () => {
  await assert.rejects(scriptFor('CREATE TABLE extra (n int)'), /because the revert drops table s1.extra/);
  const script = await scriptFor('DELETE FROM log');
  await assert.rejects(run('ours', `SET ROLE pg_write_all_data; ${script}`), /cannot disable triggers/);
});
