/** Tests repair scripts on a stock Postgres. The databases `theirs` and `base` are the states around a mistake. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { noOlderPostgres, OLDER_VERSIONS } from '../../../test/clients/programs.ts';
import { isSlowRun, scaled, slow } from '../../../test/extent.ts';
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
  'an update of all rows': [
    'UPDATE items SET price = NULL, at = make_date(2027, 1, 1)',
    'UPDATE items SET price = 1 WHERE id = 1400',
  ],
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

/** Schema changes that later majors print in syntax which Postgres 13 lacks, and the objects that they need. */
const DEFINITIONS = `CREATE TYPE span AS RANGE (subtype = float8);
  CREATE TABLE rich (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int NOT NULL UNIQUE DEFERRABLE, body text,
    twice int GENERATED ALWAYS AS (2 * n) STORED, year float8 DEFAULT extract(year FROM now()));
  ALTER TABLE rich ALTER body SET STORAGE EXTERNAL, ALTER n SET STATISTICS 5; INSERT INTO rich (n, year) VALUES (1, 1);
  GRANT ALL ON rich TO PUBLIC; REVOKE TRUNCATE ON rich FROM PUBLIC; CREATE STATISTICS both_columns ON id, n FROM rich;
  CREATE TABLE parts (n int NOT NULL) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parts DEFAULT;
  CREATE PROCEDURE tidy(n int) LANGUAGE sql AS ''`;
const SCHEMA_MISTAKES = [
  ...['DROP TYPE span', 'DROP TABLE rich', 'DROP TABLE parts', 'DROP PROCEDURE tidy', 'DROP TRIGGER noted ON orders'],
  ...['ALTER TABLE rich ALTER n DROP NOT NULL', 'ALTER TABLE rich DROP body'],
  ...['ALTER TABLE rich ALTER body SET STORAGE MAIN', 'ALTER TABLE rich ALTER body SET STATISTICS 7'],
  ...['ALTER TABLE rich ALTER year SET STORAGE PLAIN, ALTER year DROP DEFAULT', 'REVOKE ALL ON rich FROM PUBLIC'],
  ...['ALTER TABLE parts ALTER n DROP NOT NULL', 'ALTER TABLE parts DETACH PARTITION part', 'DROP VIEW totals'],
  ...['ALTER TABLE orders DISABLE TRIGGER noted', 'ALTER TABLE rich ALTER year SET NOT NULL'],
];

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] ?? 17));
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off', timezone: 'Asia/Tokyo' });
  await copy('theirs', 'template0', `${SCHEMA}; ${DEFINITIONS}`);
  await copy('twin', 'theirs', LATER);
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string, server = postgres): Promise<void> {
  const client = await server.connect(database);
  await client.query(sql).finally(() => client.end());
}

async function copy(name: string, template: string, sql: string, server = postgres): Promise<void> {
  await run('template1', `DROP DATABASE IF EXISTS ${name}`, server);
  await run('template1', `CREATE DATABASE ${name} TEMPLATE ${template}`, server);
  await run(name, `SET search_path = s1; ${sql}`, server);
}

async function read(database: string, server = postgres): Promise<string[] | undefined> {
  const client = await server.connect(database);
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

for (const version of OLDER_VERSIONS) {
  const options = (version === 13 ? scaled : slow)(noOlderPostgres(version));
  test(`a repair script runs on Postgres ${version}, although a later major has written it`, options, async () => {
    await using older = new VanillaPostgres(version);
    await older.initdb();
    await older.start({ fsync: 'off', jit: 'off', timezone: 'Asia/Tokyo' });
    await copy('theirs', 'template0', `${SCHEMA}; ${DEFINITIONS}`, older);
    await copy('twin', 'theirs', LATER, older);
    const all = [...Object.values(MISTAKES).map(([mistake]) => mistake), ...SCHEMA_MISTAKES];
    const failures: string[] = [];
    for (const mistake of isSlowRun ? all : ['DELETE FROM items WHERE id = 2; DROP TABLE rich; DROP TYPE span']) {
      await copy('ours', 'twin', mistake, older);
      const failure = await scriptFor(mistake)
        .then((script) => run('ours', script, older))
        .then(async () => differenceOf(await read('ours', older), await read('twin', older)), String);
      if (failure !== undefined) failures.push(`${mistake}: ${failure}`);
    }
    assert.deepEqual(failures, []);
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
