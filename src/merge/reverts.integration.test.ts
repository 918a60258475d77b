/** Tests reverts on a stock Postgres. The databases `theirs` and `base` are the states around a mistake. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { contentsOf, differenceOf } from '../../test/harness/schema-contents.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import type { MergeOutcome, RowMerge } from '../api/row-comparison.ts';
import { mergeDatabases } from './merge-databases.ts';

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(17);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', jit: 'off' });
});
after(() => postgres[Symbol.asyncDispose]());

/** Returns the values of all results, separated by spaces. */
async function run(database: string, text: string): Promise<string> {
  const client = await postgres.connect(database);
  const results = [await client.query<unknown[]>({ text, rowMode: 'array' }).finally(() => client.end())].flat();
  return results.flatMap(({ rows }) => rows.flat()).join(' ');
}

async function prepare(setup: string, mistake: string, later = ''): Promise<void> {
  let template = 'template0';
  for (const [name, sql] of Object.entries({ theirs: setup, base: mistake, ours: later })) {
    await run('template1', `DROP DATABASE IF EXISTS ${name} (FORCE)`);
    await run('template1', `CREATE DATABASE ${name} TEMPLATE ${template}`);
    await run(name, sql);
    template = name;
  }
}

async function revert(options: Partial<RowMerge> = {}): Promise<MergeOutcome> {
  const side = (name: string) => ({ databases: ['all'], open: () => postgres.connect(name) });
  const merge = {
    ...{ database: 'all', comparison: { changed: 'unknown', isBase: true }, isTargetOfBase: true, isUndo: true },
    ...{ settled: new Map(), rules: new Map(), revertName: 'one', base: side('base'), theirs: side('theirs') },
    ...options,
  };
  const end = { isPreview: options.writeScript !== undefined, willCommit: () => {} };
  return (await mergeDatabases(side('ours'), [merge], end))[0]!;
}

test('the revert of SET UNLOGGED keeps the current rows, and restores them if they are lost', async () => {
  await prepare(
    `CREATE TABLE keyless AS SELECT generate_series(1, 2) AS n; CREATE TABLE lost AS TABLE keyless;
     CREATE TABLE keyed (n int PRIMARY KEY); INSERT INTO keyed TABLE keyless`,
    'ALTER TABLE keyless SET UNLOGGED; ALTER TABLE keyed SET UNLOGGED; ALTER TABLE lost SET UNLOGGED',
    'DELETE FROM keyed WHERE n = 2; TRUNCATE lost',
  );
  assert.deepEqual((await revert()).conflicts, []);
  assert.equal(await run('ours', 'TABLE keyless ORDER BY n; TABLE keyed; TABLE lost ORDER BY n'), '1 2 1 1 2');
});

test('without a key, rows that were edited later get both versions only on request, and for one revert', async () => {
  for (const hasPartlyCome of [false, true]) {
    await prepare(
      `CREATE TABLE t (n int, note text); INSERT INTO t VALUES (1, 'a'), (2, 'b')`,
      'UPDATE t SET n = 0',
      `UPDATE t SET note = 'later' WHERE note = 'b'`,
    );
    const options = { prefer: 'ours', hasPartlyCome } as const;
    const { conflicts } = await revert(options);
    assert.match(conflicts[0]!.message!, /earlier versions would return too/);
    const settled = new Map([[conflicts[0]!.id, { take: 'theirs' } as const]]);
    assert.equal((await revert({ ...options, settled, revertName: 'other' })).conflicts.length, 1);
    assert.deepEqual((await revert({ ...options, settled })).conflicts, []);
    assert.equal(await run('ours', 'TABLE t ORDER BY n'), '0 later 1 a 2 b');
  }
});

test('the revert of a wider type does not silently round later values', async () => {
  await prepare(
    `CREATE TABLE t (id int PRIMARY KEY, price numeric(10, 2), tax numeric(10, 2)); INSERT INTO t VALUES (1, 1, 1)`,
    'ALTER TABLE t ALTER price TYPE numeric, ALTER tax TYPE numeric',
    'INSERT INTO t VALUES (2, 1.2345, 1.5)',
  );
  const { conflicts, notes } = await revert();
  const found = conflicts.map(({ kind, column }) => `${kind} ${column}`);
  assert.deepEqual(
    [found, await run('ours', 'SELECT price FROM t WHERE id = 2')],
    [['cast price'], '1.2345'],
    notes.join(),
  );
  assert.deepEqual((await revert({ prefer: 'theirs' })).conflicts, []);
  assert.equal(await run('ours', 'SELECT price, tax FROM t WHERE id = 2'), '1.23 1.50');
});

test('later values in an added attribute, or that an array or a domain would round, are conflicts', async () => {
  await prepare(
    `CREATE TYPE pair AS (x int); CREATE DOMAIN cents AS numeric(10, 2);
     CREATE TABLE t (id int PRIMARY KEY, pairs pair[], price cents, prices numeric(10, 2)[])`,
    'ALTER TYPE pair ADD ATTRIBUTE y int; ALTER TABLE t ALTER price TYPE numeric, ALTER prices TYPE numeric[]',
    `INSERT INTO t VALUES (1, ARRAY[(1, 2)::pair], 1.234, '{1.234}')`,
  );
  const [dropped] = (await revert()).conflicts;
  assert.deepEqual([dropped!.table, dropped!.column], ['pair', 'y']);
  const { conflicts } = await revert({ settled: new Map([[dropped!.id, { take: 'ours' }]]) });
  assert.deepEqual(
    conflicts.map(({ kind, column }) => `${kind} ${column}`),
    ['cast price', 'cast prices'],
  );
});

test('a revert of some tables does not empty an attached partition, and names partitions and heirs', async () => {
  await prepare(
    `CREATE TABLE whole (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF whole DEFAULT;
     CREATE TABLE part (LIKE whole INCLUDING ALL); INSERT INTO part VALUES (1);
     CREATE TABLE parent (n int); CREATE TABLE child () INHERITS (parent); INSERT INTO child VALUES (1)`,
    'ALTER TABLE whole ATTACH PARTITION part FOR VALUES IN (1); UPDATE parent SET n = 0',
  );
  const only = (table: string) => revert({ pick: [{ table }] });
  const refusal = await only('whole').then(() => 'none', String);
  assert.equal(await run('ours', 'TABLE part'), '1');
  assert.match(refusal, /partition public.part was attached or detached/);
  await assert.rejects(only('rest'), /"rest" is a partition: select public.whole/);
  assert.match((await only('parent')).notes.join(), /public.child: the table inherits from public.parent/);
});

test('a selected table returns with the objects around it, and other changes of the commit stay', async () => {
  const others = `DROP VIEW s1.joined; DROP TABLE s1.notes, s1.authors;
    ALTER TABLE s1.uses ADD extra int, ALTER n SET STATISTICS 5; UPDATE s1.uses SET n = 2; CREATE TABLE s1.made ()`;
  await prepare(
    `CREATE SCHEMA s1; SET search_path = s1; CREATE TYPE size AS ENUM ('s', 'm');
     CREATE TABLE items (id serial PRIMARY KEY, size size, name text); CREATE INDEX ON items (name);
     ALTER TABLE items ENABLE ROW LEVEL SECURITY, ALTER name SET STATISTICS 7; CREATE POLICY p ON items USING (id > 1);
     GRANT SELECT ON items TO PUBLIC; INSERT INTO items (size) VALUES ('s'), ('m');
     CREATE TABLE uses (item int REFERENCES items, n int); INSERT INTO uses VALUES (1, 1);
     CREATE VIEW names AS SELECT name FROM items; CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM names;
     CREATE TABLE authors (id int PRIMARY KEY); CREATE TABLE notes (author int REFERENCES authors);
     CREATE VIEW joined AS SELECT FROM items, notes;
     CREATE TABLE log (n int) PARTITION BY LIST (n); CREATE TABLE ones PARTITION OF log FOR VALUES IN (1);
     INSERT INTO log VALUES (1)`,
    `${others}; DROP TABLE s1.items, s1.ones CASCADE; DROP TYPE s1.size`,
  );
  const { conflicts, notes } = await revert({ pick: [{ table: 'items' }, { table: 'log' }] });
  assert.deepEqual(conflicts, []);
  assert.match(notes.join(), /view s1.joined is not restored/);
  assert.equal(await run('ours', 'TABLE s1.total'), '2');
  await assert.rejects(revert({ pick: [{ table: 'notes' }] }), /need table s1.authors, which was dropped too/);
  await run('theirs', others);
  const read = async (name: string) => (await contentsOf(await postgres.connect(name))).get('s1');
  assert.equal(differenceOf(await read('ours'), await read('theirs')), undefined);
});

test('a repair script brings back a selected table and its schema', async () => {
  await prepare(
    `CREATE SCHEMA s1; CREATE TABLE s1.t (id serial PRIMARY KEY); INSERT INTO s1.t DEFAULT VALUES;
     CREATE TABLE s1.other ()`,
    'DROP SCHEMA s1 CASCADE',
  );
  let script = '';
  const { conflicts } = await revert({ pick: [{ table: 't' }], writeScript: async (text) => void (script += text) });
  assert.deepEqual(conflicts, []);
  await run('ours', script.replace('\\set ON_ERROR_STOP on\n', ''));
  await run('ours', 'INSERT INTO s1.t DEFAULT VALUES');
  assert.equal(await run('ours', `TABLE s1.t ORDER BY id; SELECT to_regclass('s1.other') IS NULL`), '1 2 true');
});
