/** Tests `strata history` as people use it. history-random.test.ts compares it with logical decoding. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { branchParams } from '../../../src/api/v2/client-helpers.ts';
import type { Bisection, CommitDifference, CommitPage, RowHistory } from '../../../src/api/v2/history/commits.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { Agent } from '../agents/agent.ts';
import { failure, request } from '../follow/followed-platform.ts';
import { historyOf, summaryOf } from './history-api.ts';
import { TreePlatform } from './tree-platform.ts';

let tree: TreePlatform;
let platform: TestPlatform;
let main: Branch;

before(async () => {
  tree = await TreePlatform.start();
  ({ platform } = tree);
  [main] = await platform.cliJson<[Branch]>(['branches', 'list']);
  await platform.psql('CREATE TABLE orders (id int PRIMARY KEY, price int)');
  await platform.psql('INSERT INTO orders SELECT i, i FROM generate_series(1, 500) i');
});
after(() => tree?.destroy());

/** Creates a branch. `run` commits each of its arguments separately. */
async function branch(name: string, parent = main, fields: object = {}) {
  const body = { branch: { name, parent_id: parent.id, ...fields }, endpoints: [{ type: 'read_write' as const }] };
  const created = await request(platform, 'POST /projects/:project/branches', { project: main.project_id, body });
  const uri = created.connection_uris![0]!.connection_uri;
  const run = async (...statements: string[]): Promise<string> => {
    let result = '';
    for (const sql of statements) result = await platform.psql(sql, uri);
    return result;
  };
  const params = branchParams(created.branch);
  return { row: created.branch, params, uri, run, history: historyOf(platform, params) };
}

const changesOf = ({ versions }: RowHistory, column: string): string[] =>
  versions.map(({ change, row }) => `${change} ${row?.[column] ?? ''}`.trim());

test('the commands find an UPDATE without WHERE, show its rows, and follow one of them', async () => {
  const { uri, run } = await branch('mistake');
  const since = await run('SELECT now()');
  const client = await platform.connect(uri);
  await client.query('BEGIN; UPDATE orders SET price = 0');
  await run('INSERT INTO orders VALUES (501, 5)');
  await client.query('COMMIT').finally(() => client.end());
  await run('UPDATE orders SET price = 7 WHERE id = 7');
  const text = async (...args: string[]) => (await platform.cli(['history', ...args])).stdout;

  const largest = await text('mistake', '--table', 'orders', '--since', since, '--largest', '--limit', '1');
  const [, id] =
    /^COMMIT +TIME +ROWS +CHANGES\n(\S+) .* 500 +public\.orders ~500\n$/.exec(largest) ?? assert.fail(largest);
  assert.match(
    await text('--branch', 'main', '--limit', '1'),
    /public\.orders \+500\nfor earlier ones, add --before \S+\n$/,
  );
  const shown = await text('show', id!, '--branch', 'mistake', '--rows', '1');
  assert.match(shown, /public\.orders +- +500 +-\n[^]*~ id=\d+ +price: \d+ → 0\n +… and 499 more/);
  assert.match(
    await text('row', 'orders', '7', '--branch', 'mistake'),
    new RegExp(`update +price=7\n${id} .* update +price=0\n.* insert +id=7 price=7\n$`),
  );
  const bisected = await text('bisect', '--branch', 'mistake', '--sql', 'SELECT min(price) = 0 FROM orders;');
  assert.match(bisected, new RegExp(`commit +${id}\n`));
});

test('schema changes are named as they were at their commit', async () => {
  const { run, history } = await branch('schema');
  const since = await run('SELECT now()');
  const steps = {
    'CREATE TABLE notes AS SELECT 1 AS id, 2 AS old': 'create table public.notes, notes +1 ~0 -0',
    'ALTER TABLE notes DROP old': 'drop column public.notes.old',
    'ALTER TABLE notes ADD PRIMARY KEY (id)': /create constraint public\.notes\.notes_pkey/,
    'ALTER TABLE notes RENAME TO memos': 'rename table public.memos',
    'VACUUM FULL pg_class': undefined,
    'ALTER TABLE memos ALTER id TYPE bigint': /rewrite table public\.memos(?!.*\+)/,
    'GRANT SELECT ON memos TO PUBLIC': 'alter table public.memos',
    'CREATE FUNCTION one() RETURNS int RETURN 1': 'create function public.one',
    'ANALYZE; CREATE TEMPORARY TABLE scrap (id int PRIMARY KEY DEFAULT 1)': undefined,
    'TRUNCATE orders': 'truncate table public.orders, orders +0 ~0 -500',
    'DROP TABLE memos': 'drop table public.memos, drop index public.notes_pkey, memos +0 ~0 -1',
    'CREATE DATABASE gone': 'create database gone',
    'DROP DATABASE gone': 'drop database gone',
  };
  await run(...Object.keys(steps));
  const commits = (await history.list({ since })).toReversed();
  const expected = Object.values(steps).filter((each) => each !== undefined);
  assert.equal(commits.length, expected.length, commits.map(summaryOf).join('\n'));
  for (const [i, summary] of expected.entries()) {
    if (typeof summary === 'string') assert.equal(summaryOf(commits[i]!), summary);
    else assert.match(summaryOf(commits[i]!), summary);
  }
  assert.deepEqual((await history.list({ table: 'memos' })).at(-1), { ...commits[0] }, 'it is found before its rename');
  const { schema } = await history.show(commits[1]!.id);
  const objects = schema!.databases.flatMap((each) => each.objects);
  assert.deepEqual(
    objects.map(({ change, name }) => [change, name]),
    [['removed', 'old']],
  );
  const { versions } = await history.row('memos', '1', { db_name: 'stratadb' });
  assert.deepEqual([versions[0]!.change, versions[0]!.commit!.id], ['delete', commits.at(-3)!.id]);
});

test('a change of any kind of schema object is listed', async () => {
  const { run, history } = await branch('objects');
  await run(`CREATE EXTENSION postgres_fdw; CREATE TYPE mood AS ENUM (); CREATE SEQUENCE n;
    CREATE FUNCTION one(mood) RETURNS int RETURN 1; CREATE INDEX by_price ON orders (price);
    CREATE TABLE docs (body text); CREATE INDEX lowered ON docs (lower(body)); CREATE TYPE span AS RANGE (subtype = int)`);
  const since = await run('SELECT now()');
  const steps = {
    'CREATE STATISTICS s ON id, price FROM orders': 'create statistics public.orders.s',
    'CREATE PUBLICATION p FOR TABLE orders': 'create publication p',
    'ALTER PUBLICATION p DROP TABLE orders': 'alter publication p',
    'CREATE COLLATION c FROM "C"': 'create collation public.c',
    'CREATE OPERATOR === (leftarg = int, rightarg = int, function = int4eq)': 'create operator public.===',
    'CREATE TEXT SEARCH CONFIGURATION ts (COPY = simple)': 'create text search configuration public.ts',
    'ALTER TEXT SEARCH CONFIGURATION ts DROP MAPPING FOR url': 'alter text search configuration public.ts',
    'CREATE TEXT SEARCH DICTIONARY d (TEMPLATE = simple)': 'create text search dictionary public.d',
    'ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO PUBLIC':
      'create default privileges public.tables',
    'CREATE CAST (mood AS int) WITH FUNCTION one(mood)': 'create cast mood to int4',
    'CREATE RULE r AS ON DELETE TO orders DO INSTEAD NOTHING': 'create rule public.orders.r',
    'CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw': 'create server far',
    'CREATE USER MAPPING FOR PUBLIC SERVER far': 'create user mapping far',
    'CREATE FOREIGN TABLE f () SERVER far': 'create foreign table public.f',
    "ALTER FOREIGN TABLE f OPTIONS (table_name 'g')": 'alter foreign table public.f',
    'ALTER TABLE orders CLUSTER ON by_price': 'alter table public.orders',
    'ALTER INDEX by_price SET (fillfactor = 50)': 'alter index public.by_price',
    'ALTER TABLE docs SET (toast.autovacuum_enabled = false)': 'alter table public.docs',
    'ALTER INDEX lowered ALTER 1 SET STATISTICS 500': 'alter index public.lowered',
    'REVOKE USAGE ON TYPE docs FROM PUBLIC': 'alter table public.docs',
    'CREATE TYPE pair AS (x int)': 'create type public.pair',
    'REVOKE USAGE ON TYPE pair FROM PUBLIC': 'alter type public.pair',
    "COMMENT ON TYPE pair IS 'a'": 'create comment public.pair',
    'DROP TYPE pair': 'drop type public.pair',
    'ALTER TYPE span_multirange RENAME TO spans': 'rename type public.spans',
    'ALTER SEQUENCE n OWNED BY orders.id': 'alter sequence public.n',
    "COMMENT ON COLUMN orders.id IS 'a'": 'create comment public.orders',
    "COMMENT ON FUNCTION one IS 'a'": 'create comment public.one',
    'DROP FUNCTION one CASCADE': 'drop function public.one, drop cast mood to int4',
    'ALTER DATABASE stratadb SET work_mem = 5000': 'alter database stratadb',
  };
  await run(`DO $$ BEGIN ${Object.keys(steps).join('; COMMIT; ')}; END $$`);
  const commits = await history.list({ since, db_name: 'stratadb' });
  assert.deepEqual(commits.map(summaryOf).reverse(), Object.values(steps));
});

test('commits whose catalog rows do not fit in memory together are all listed', async () => {
  const { run, history } = await branch('wide');
  const columns = Array.from({ length: 1500 }, (_, i) => `c${i} bool`);
  const names = Array.from({ length: 48 }, (_, i) => `wide_${i}`);
  await run(`DO $$ BEGIN FOR i IN 0 .. ${names.length - 1} LOOP
    EXECUTE format('CREATE TABLE wide_%s (${columns.join()})', i); COMMIT; END LOOP; END $$`);
  const expected = [...names.map((name) => `create table public.${name}`).reverse(), 'orders +500 ~0 -0'];
  assert.deepEqual((await history.list({ limit: expected.length })).map(summaryOf), expected);
});

test('a deleted row is found by keys of any type, after a vacuum', async () => {
  const { run, history } = await branch('keys');
  await run(`CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'fine');
    CREATE TABLE keys (pad text, a int2, b uuid, c char(5), d numeric, e citext, f mood, g timestamptz, h inet, n int,
      PRIMARY KEY (a, b, c, d, e, f, g, h))`);
  const uuid = '7d3c8a52-1111-4222-8333-944455556666';
  const insert = (a: number, n: number) => `INSERT INTO keys
    VALUES (repeat('x', 200), ${a}, '${uuid}', 'ab', 12345.50, 'Ada', 'fine', '2026-01-02 03:04:05Z', '10.0.0.1', ${n})`;
  await run(insert(1, 1), 'DELETE FROM keys', insert(1, 2), 'UPDATE keys SET a = 2', insert(3, 3), 'DELETE FROM keys');
  await run('VACUUM keys');
  const key = `1,${uuid},ab,12345.5,ADA,fine,2026-01-02 04:04:05+01,10.0.0.1`;
  assert.deepEqual(changesOf(await history.row('keys', key), 'n'), ['delete', 'insert 2', 'delete', 'insert 1']);
  const first = await history.row('keys', key, { limit: 1 });
  const rest = await history.row('keys', key, { ...first.pagination });
  assert.deepEqual(changesOf(rest, 'n'), ['insert 2', 'delete', 'insert 1']);
});

test('a version belongs to the commit that made it visible, whatever happens to its table', async () => {
  const { uri, run, history } = await branch('definitions');
  const versions = async (table: string, query: object = {}) => {
    const commits = await history.list({ limit: 1000 });
    return (await history.row(table, '1', { db_name: 'stratadb', ...query })).versions.map((version) => {
      const [first] = summaryOf(commits.find(({ id }) => id === version.commit?.id)!).split(',');
      return `${version.change} ${version.changed_columns?.join() ?? ''}=${version.row?.['v'] ?? ''}: ${first}`;
    });
  };
  await run('CREATE TABLE a (id int, v int, w int)', 'INSERT INTO a VALUES (1, 1, 1)', 'UPDATE a SET v = 2');
  await run('ALTER TABLE a ADD PRIMARY KEY (id) DEFERRABLE, ADD x int DEFAULT 5', 'ALTER TABLE a RENAME w TO y');
  await run('CREATE TABLE b (LIKE a INCLUDING ALL); INSERT INTO b TABLE a', 'UPDATE a SET v = 3');
  await run('ALTER TABLE a RENAME TO old; ALTER TABLE b RENAME TO a', 'ALTER TABLE a RENAME id TO key');
  const [swap, ...rest] = await versions('a');
  assert.match(swap!, /^update v=2: rename table/);
  assert.deepEqual(rest, ['update v=3: a +0 ~1 -0', 'update v=2: a +0 ~1 -0', 'insert =1: a +1 ~0 -0']);

  const { pagination } = await history.row('old', '1', { limit: 1 });
  assert.deepEqual(await versions('old', pagination), rest.slice(1), 'the next page is before the rename');
  assert.match(summaryOf((await history.list({ table: 'old', ...pagination })).at(-1)!), /create table public\.a/);

  await run('CREATE TABLE whole (LIKE a INCLUDING ALL) PARTITION BY LIST (key)');
  await run('ALTER TABLE whole ATTACH PARTITION a FOR VALUES IN (1)');
  assert.deepEqual(await versions('whole'), ['insert =2: attach table public.a']);

  await run('CREATE DATABASE one');
  const inOne = (sql: string) => platform.psql(sql, uri.replace(/\/stratadb\b/, '/one'));
  await inOne('CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1)');
  await inOne('UPDATE t SET v = 2');
  await run('ALTER DATABASE one RENAME TO two');
  assert.deepEqual(changesOf(await history.row('t', '1', { db_name: 'two' }), 'v'), ['update 2', 'insert 1']);
  await run(...Array.from({ length: 20 }, () => 'UPDATE old SET v = 0'), 'ALTER DATABASE two RENAME TO three');
  assert.equal((await history.list({ db_name: 'three', limit: 1 })).length, 1);

  await run('CREATE DATABASE copy TEMPLATE three', 'DROP DATABASE copy');
  assert.deepEqual(changesOf(await history.row('t', '1', { db_name: 'copy' }), 'v'), ['delete', 'insert 2']);
  const { rows } = await history.show((await history.list({ limit: 1 }))[0]!.id);
  assert.match(rows.databases.find(({ name }) => name === 'copy')!.notes.join(), /dropped/);
});

test('rows are found in inheriting tables, before their key had an index, and next to a rewrite', async () => {
  const { run, history } = await branch('neighbours');
  const newest = async (table: string) => summaryOf((await history.list({ table, limit: 1 }))[0]!);
  await run('CREATE TABLE parent (id int PRIMARY KEY, v int); CREATE TABLE child () INHERITS (parent)');
  await run('INSERT INTO child VALUES (1, 1)', 'UPDATE parent SET v = 2', 'DELETE FROM parent');
  assert.equal(await newest('parent'), 'child +0 ~0 -1');
  assert.deepEqual(changesOf(await history.row('parent', '1'), 'v'), ['delete', 'update 2', 'insert 1']);

  await run('CREATE TABLE t AS SELECT 1 AS id, 1 AS v', 'UPDATE t SET id = 2', 'ALTER TABLE t ADD PRIMARY KEY (id)');
  assert.deepEqual(changesOf(await history.row('t', '1'), 'v'), ['delete', 'insert 1']);

  await run('INSERT INTO t VALUES (3); ALTER TABLE t ALTER v TYPE bigint; INSERT INTO t VALUES (4)');
  assert.match(await newest('t'), /^rewrite table public\.t.* t \+2 ~0 -0$/);
  await run('TRUNCATE t; ALTER TABLE t ALTER v TYPE int');
  assert.match(await newest('t'), /^truncate table public\.t.* t \+0 ~0 -3$/);
});

test('each change of a key is found while the key has no index', async () => {
  const { run, history } = await branch('unindexed');
  const indexes = {
    keyed: 'ALTER TABLE keyed ADD PRIMARY KEY (id)',
    indexed: 'CREATE UNIQUE INDEX CONCURRENTLY ON indexed (id)',
    base: 'CREATE TABLE root (id int PRIMARY KEY, v int); ALTER TABLE base INHERIT root',
  };
  for (const [name, index] of Object.entries(indexes)) {
    const move = (v: number) => [`INSERT INTO ${name} VALUES (1, ${v})`, `UPDATE ${name} SET id = id + 1`];
    await run(`CREATE TABLE ${name} (id int NOT NULL, v int)`);
    await run(...(name === 'base' ? [index, ...move(1), ...move(2)] : [...move(1), ...move(2), index]));
    const changes = changesOf(await history.row(name === 'base' ? 'root' : name, '1'), 'v');
    assert.deepEqual(changes, ['delete', 'insert 2', 'delete', 'insert 1'], name);
  }
});

test("names are read in their database's encoding", async () => {
  const { uri, run, history } = await branch('latin');
  await run(`CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' LOCALE_PROVIDER libc TEMPLATE template0`);
  const client = await platform.connect(uri.replace(/\/stratadb\b/, '/latin'));
  await client.query(`CREATE TABLE café (clé text PRIMARY KEY); INSERT INTO café VALUES ('é')`);
  await client.query('TRUNCATE café').finally(() => client.end());
  assert.equal(summaryOf((await history.list({ table: 'café' }))[0]!), 'truncate table public.café, café +0 ~0 -1');
  assert.deepEqual(changesOf(await history.row('café', 'é', { db_name: 'latin' }), 'clé'), ['delete', 'insert é']);
});

test('names in an encoding without a decoder are listed as bytes, and a search for one is rejected', async () => {
  const { uri, run, history } = await branch('taiwan');
  await run(`CREATE DATABASE tw ENCODING 'EUC_TW' LOCALE 'C' LOCALE_PROVIDER libc TEMPLATE template0`);
  const client = await platform.connect(uri.replace(/\/stratadb\b/, '/tw'));
  await client.query(`CREATE TABLE 一 (id int PRIMARY KEY); CREATE TABLE 乙 (id int PRIMARY KEY)`);
  await client.query('INSERT INTO 一 VALUES (1); INSERT INTO 乙 VALUES (1), (2)');
  const commit = (await history.list({ limit: 1 }))[0]!;
  assert.deepEqual(commit.tables.map(({ name }) => name).sort(), ['\\xc4\\xa1', '\\xc4\\xa2']);
  await assert.rejects(history.list({ table: '一' }), /cannot search for table 一 .* EUC_TW/);
  await assert.rejects(history.row('乙', '3', { db_name: 'tw' }), /cannot search for table public.乙 .* EUC_TW/);
  assert.match((await platform.cli(['history', 'show', commit.id, '--branch', 'taiwan'])).stdout, /一.*乙|乙.*一/s);
  await platform.cli(['revert', commit.id, '--branch', 'taiwan']);
  const { rows } = await client.query('TABLE 一 UNION ALL TABLE 乙').finally(() => client.end());
  assert.deepEqual(rows, []);
});

test('a commit can be shown for one partition, or for a table that it has dropped', async () => {
  const { run, history } = await branch('partitions');
  await run(`CREATE TABLE whole (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE gone ();
    CREATE TABLE one PARTITION OF whole FOR VALUES IN (1); CREATE TABLE rest PARTITION OF whole DEFAULT`);
  await run('INSERT INTO whole VALUES (1), (2), (3); DROP TABLE gone');
  const { id } = (await history.list({ limit: 1 }))[0]!;
  const show = async (table: string) =>
    (await platform.cliJson<CommitDifference>(['history', 'show', id, '--branch', 'partitions', '--table', table])).rows
      .databases;
  const counts = (await show('rest')).flatMap(({ tables }) => tables.map((each) => [each.name, each.inserted_rows]));
  assert.deepEqual(counts, [['rest', 2]]);
  assert.match((await show('gone')).flatMap(({ notes }) => notes).join(), /"gone": the table was dropped/);
});

test('the commands escape the control characters of names and values', async () => {
  const { run, history } = await branch('escapes');
  await run(`CREATE TABLE odd (id int PRIMARY KEY, "\x1b[2J" text); INSERT INTO odd VALUES (1, '\x9b0m')`);
  const { id } = (await history.list())[0]!;
  for (const args of [
    ['show', id],
    ['row', 'odd', '1'],
  ]) {
    const { stdout } = await platform.cli(['history', ...args, '--branch', 'escapes']);
    assert(stdout.includes('\\u001b[2J="\\u009b0m"'), stdout);
  }
});

test('a bisection passes states in which the condition fails, or holds because the table is new', async () => {
  const { row, params, run, history } = await branch('bisected');
  await run(`CREATE TYPE state AS ENUM ('new'); CREATE TABLE jobs (id int, state state)`);
  await run(`INSERT INTO jobs SELECT i, 'new' FROM generate_series(1, 2000) i`, `ALTER TYPE state ADD VALUE 'lost'`);
  const time = await run('INSERT INTO jobs VALUES (0)', 'SELECT now()');
  await run(`UPDATE jobs SET state = 'lost' WHERE id = 1`, 'DELETE FROM jobs WHERE id = 0');
  const found = async (sql: string, query = {}) => summaryOf((await history.bisect(sql, query)).commit);
  const isLost = `EXISTS (SELECT FROM jobs WHERE state = 'lost')`;
  assert.equal(await found(isLost), 'jobs +0 ~1 -0');
  assert.equal(await found('NOT EXISTS (SELECT FROM jobs WHERE id = 0)'), 'jobs +0 ~0 -1');
  const until = await run('DROP TABLE orders', 'SELECT now()');
  assert.match(await found(`to_regclass('orders') IS NULL`), /^drop table/);

  const body = { source_branch_id: row.id, source_timestamp: time, preserve_under_name: 'before bisected' };
  await request(platform, 'POST /projects/:project/branches/:branch/restore', { ...params, body });
  assert.equal(await found(isLost, { until }), 'jobs +0 ~1 -0');
});

test('a bisection says what the history does not record', async () => {
  const { run, history } = await branch('unrecorded');
  await run('CREATE ROLE unlisted', 'CREATE UNLOGGED TABLE cache AS SELECT 1', 'CREATE SEQUENCE counter');
  await run(`SELECT setval('counter', 500)`, 'DELETE FROM orders');
  const notesOf = async (sql: string) => (await history.bisect(sql)).notes.join();
  assert.match(await notesOf(`to_regrole('unlisted') IS NOT NULL`), /the list of commits omits this one/);
  assert.match(await notesOf('SELECT last_value > 100 FROM counter'), /sequence counter does not change with commits/);
  await assert.rejects(history.bisect('NOT EXISTS (TABLE cache)'), /400 .*table cache is unlogged/);
});

test('the answers say that a fast-forward has replaced the data, if it lies in their range', async () => {
  const { row, run, history } = await branch('forwarded');
  await (await branch('ahead', row)).run('DELETE FROM orders WHERE id = 1');
  const since = await run('SELECT now()');
  await platform.cli(['branches', 'merge', 'ahead', '--fast-forward']);
  const isGone = 'NOT EXISTS (SELECT FROM orders WHERE id = 1)';
  const note = /the data of branch forwarded was replaced at .* fast-forward/;
  const answers = [await history.page({ since }), await history.row('orders', '1'), await history.bisect(isGone)];
  for (const { notes } of answers) assert.match(String(notes), note);
  await assert.rejects(history.bisect(isGone, { since }), note);
  await run('DELETE FROM orders');
  assert.equal((await history.page({ limit: 1 })).notes, undefined);
});

test('a deleted row is found on pages that are older than the searched commits', async () => {
  const { run, history } = await branch('churn');
  const churn = `DO $$ BEGIN SET synchronous_commit = off;
    FOR i IN 1 .. 5000 LOOP UPDATE orders SET price = i WHERE id = 400 + i % 100; COMMIT; END LOOP; END $$`;
  await run(churn, 'INSERT INTO orders VALUES (600, 1)', 'UPDATE orders SET id = 601 WHERE id = 1');
  await run('DELETE FROM orders WHERE id IN (2, 600, 601)', 'VACUUM orders');
  const since = await run('SELECT now()');
  await run('INSERT INTO orders VALUES (602, 7)', 'DELETE FROM orders WHERE id = 602');
  assert.deepEqual(changesOf(await history.row('orders', '2'), 'price'), ['delete', 'insert 2']);
  for (const key of ['600', '601']) {
    assert.deepEqual(changesOf(await history.row('orders', key), 'price'), ['delete', 'insert 1'], key);
  }
  assert.deepEqual(changesOf(await history.row('orders', '602', { since }), 'price'), ['delete', 'insert 7']);
});

test("the history has the parent's commits, merges with their user, and what a restore has undone", async () => {
  const { row, params, run, history } = await branch('restored');
  const feature = await branch('feature', row);
  await feature.run('UPDATE orders SET price = 11 WHERE id = 1');
  await platform.cli(['branches', 'merge', 'feature']);
  await request(platform, 'DELETE /projects/:project/branches/:branch', feature.params);
  const time = await run('SELECT now()');
  await run('UPDATE orders SET price = 12 WHERE id = 1');
  const [undone] = await history.list();
  const body = { source_branch_id: row.id, source_timestamp: time, preserve_under_name: 'backup' };
  await request(platform, 'POST /projects/:project/branches/:branch/restore', { ...params, body });
  await run('DELETE FROM orders WHERE id = 1');

  const commits = await history.list({ table: 'orders', min_rows: 1 });
  assert.deepEqual(
    commits.map((each) => [summaryOf(each), each.backup_branch_id !== undefined, each.merge]),
    [
      ['orders +0 ~0 -1', false, undefined],
      ['orders +0 ~1 -0', true, undefined],
      ['orders +0 ~1 -0', false, 'merge'],
      ['orders +500 ~0 -0', false, undefined],
    ],
  );
  assert.equal(commits[1]!.id, undone!.id);
  assert.equal(typeof commits[2]!.user, 'string');
  assert.equal(commits[3]!.id, (await historyOf(platform, branchParams(main)).list())[0]!.id);
  assert.deepEqual(await history.list({ table: 'orders', min_rows: 1, before: commits[1]!.id }), commits.slice(2));
  const { tables } = (await history.show(undone!.id)).rows.databases.find(({ name }) => name === 'stratadb')!;
  assert.equal(tables[0]!.rows[0]!.after!['price'], '12');
  assert.deepEqual(changesOf(await history.row('orders', '1'), 'price'), [
    'delete',
    'update 12',
    'update 11',
    'insert 1',
  ]);
});

test('a prepared transaction that holds an exclusive lock can be shown', async () => {
  const { run, history } = await branch('prepared');
  await run(`BEGIN; LOCK orders; DELETE FROM orders WHERE id < 3; PREPARE TRANSACTION 'p'`, `COMMIT PREPARED 'p'`);
  const { rows } = await history.show((await history.list())[0]!.id);
  assert.deepEqual(
    rows.databases.flatMap(({ tables }) => tables.map((each) => each.deleted_rows)),
    [2],
  );
});

test('a condition cannot write, gain privileges or run several statements', async () => {
  const { run, history } = await branch('conditions');
  await run('CREATE SEQUENCE counter; CREATE TABLE late (id int)');
  const { commit, notes } = await history.bisect('NOT EXISTS (SELECT FROM late) -- a comment');
  assert.match(summaryOf(commit), /create table public\.late/);
  assert.match(notes[0]!, /"late" does not exist/);
  const rejections = {
    "nextval('counter') > 0": /400 .*read-only/,
    "set_config('role', 'none', true) <> ''": /400 could not evaluate/,
    "pg_read_file('PG_VERSION') <> ''": /400 .*permission denied/,
    'true)) AS c (value); SELECT * FROM (SELECT (true': /400 .*multiple commands/,
    'SELECT count(*) FROM orders': /400 .*boolean.*write EXISTS/,
    'EXISTS (SELECT FROM nowhere)': /400 .*"nowhere" does not exist/,
    false: /400 the condition is not true on branch conditions now/,
    true: /400 the condition was already true/,
  };
  for (const [sql, message] of Object.entries(rejections)) await assert.rejects(history.bisect(sql), message, sql);
});

test('wrong input gets an error that names it', async () => {
  const { run, history } = await branch('wrong');
  await run('CREATE TABLE log (line text); CREATE UNLOGGED TABLE cache (id int PRIMARY KEY)');
  const { id } = (await history.list())[0]!;
  assert.match(await failure(platform.cli(['history', 'show', '0/16B3748'])), /invalid commit ID "0\/16B3748"/);
  assert.match(await failure(platform.cli(['history', 'show', id])), /is not in the retained history of branch main/);
  await assert.rejects(history.show(id.slice(0, -1)), /404 commit/);
  await assert.rejects(history.list({ table: 'ordrs' }), /404 table "ordrs" does not exist/);
  await assert.rejects(history.list({ db_name: 'shop' }), /404 database "shop" does not exist/);
  await assert.rejects(history.list({ since: '2026-01-02T00:00Z', until: '2026-01-01T00:00Z' }), /400 .*ends before/);
  await assert.rejects(history.row('ordrs', '1'), /404 table "ordrs" does not exist/);
  await assert.rejects(history.row('orders', 'seven'), /400 invalid key "seven"/);
  await assert.rejects(history.row('log', '1'), /400 table public.log has no primary key/);
  await assert.rejects(history.row('cache', '1'), /400 table cache is unlogged/);
  assert.deepEqual((await history.row('orders', '9999')).versions, []);
});

test('the history of a restricted branch is closed to others, also through its child, and reads are audited', async () => {
  const secret = await branch('secret');
  await secret.run('INSERT INTO orders VALUES (900, 4242)', 'DELETE FROM orders WHERE id = 900');
  const [deletion] = await secret.history.list();
  await platform.cli(['branches', 'restrict', 'secret']);
  const open = await branch('open', secret.row, { open: true });
  await open.run('UPDATE orders SET price = 0 WHERE id = 1');
  assert.deepEqual((await open.history.list({ min_rows: 1 })).map(summaryOf), ['orders +0 ~1 -0']);
  await assert.rejects(open.history.show(deletion!.id), /404 commit/);
  assert.deepEqual((await open.history.row('orders', '900')).versions, []);
  assert.deepEqual(changesOf(await open.history.row('orders', '1'), 'price'), ['update 0', 'earlier 1']);

  const { key } = await platform.cliJson<{ key: string }>(['api-keys', 'create', 'ci', '--project', main.project_id]);
  const path = `/projects/${main.project_id}/branches/${secret.row.id}`;
  for (const route of ['commits', `commits/${deletion!.id}`, 'row_history?table=orders&key=900', 'bisect?sql=true']) {
    assert.equal((await platform.api('GET', `${path}/${route}`, undefined, key)).status, 403, route);
  }
  const audit = JSON.stringify((await platform.api('GET', '/audit_log?kind=read')).body);
  for (const part of [`${path}/commits`, `${open.row.id}/row_history`]) assert(audit.includes(part), part);
});

test('an agent finds its own mistake', async () => {
  const { run } = await branch('agent');
  await run('DELETE FROM orders WHERE id > 1');
  await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey);
  const branchId = 'agent';
  const { id } = (await agent.call<CommitPage>('list_commits', { branchId })).commits[0]!;
  const sql = 'SELECT count(*) = 1 FROM orders';
  assert.equal((await agent.call<Bisection>('bisect_history', { branchId, sql })).commit.id, id);
  const { commit } = await agent.call<CommitDifference>('describe_commit', { branchId, commitId: id });
  assert.equal(summaryOf(commit), 'orders +0 ~0 -499');
  const row = await agent.call<RowHistory>('get_row_history', { branchId, tableName: 'orders', key: [2] });
  assert.deepEqual(changesOf(row, 'price'), ['delete', 'insert 2']);
  const tooMany = await agent.try('get_row_history', { branchId, tableName: 'orders', key: ['2', '3'] });
  assert.match(tooMany.data.error!.message!, /specify the values of id/);
});

// This test comes last, because it deletes the history.
test('a transaction that began before the retained history is named, and its deletions are found', async () => {
  const history = historyOf(platform, branchParams(main));
  await platform.psql('CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)');
  const client = await platform.connect();
  await client.query('BEGIN; DELETE FROM t');
  await platform.psql('INSERT INTO t VALUES (2)');
  await tree.collectGarbage();
  await client.query('COMMIT').finally(() => client.end());
  await platform.psql('INSERT INTO t VALUES (3)');
  const deleted = await history.row('t', '1');
  assert.deepEqual(changesOf(deleted, 'id'), ['delete', 'earlier 1']);
  assert.deepEqual(changesOf(await history.row('t', '3'), 'id'), ['insert 3']);
  const { stdout } = await platform.cli(['history']);
  assert.match(stdout, new RegExp(`began before the retained history: check .*${deleted.versions[0]!.commit!.id}`));
});
