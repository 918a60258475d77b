/**
 * Tests fast-forward merges, which replace an unchanged target branch with the state of the source. They must work for
 * any kind of change in the source, and must lose nothing of the target.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { MergeList } from '../../../src/api/v2/merges.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  const [project] = await platform.cliJson<{ id: string }[]>(['projects', 'list']);
  await platform.cli(['projects', 'update', project!.id, '--enable-logical-replication']);
  branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE TABLE items (id serial PRIMARY KEY, name text); INSERT INTO items (name) VALUES ('tea');
     CREATE TABLE log (n int); CREATE TABLE scrap (n int); CREATE SEQUENCE tickets; CREATE ROLE reader`,
  );
});
after(() => platform.destroy());

async function refused(source: string, options: MergedInto, message: RegExp): Promise<void> {
  const { status, body } = await branches.ask(source, options);
  assert.equal(status, 409, JSON.stringify(body));
  assert.match((body as { message: string }).message, message);
}

async function fastForward(source: string, options: MergedInto = {}): Promise<void> {
  assert.equal((await branches.merge(source, { fast_forward: true, ...options })).fast_forward, true);
}

/**
 * Resolves once a running fast-forward merge has verified that its target has no changes. The merge's next step creates
 * a temporary copy of the source branch, so this function waits for that copy to appear.
 */
async function whenInspected(source: string): Promise<void> {
  const isStaged = async (): Promise<boolean> =>
    JSON.stringify((await platform.api('GET', '/timelines')).body).includes(`temporary copy of ${source} `);
  await waitUntil(isStaged, 'the source is copied');
}

test('changes that a merge rejects can be applied with --fast-forward, and then undone', async () => {
  await branches.create('dev');
  await branches.run(
    'dev',
    `CREATE TABLE new_items (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), name text) PARTITION BY HASH (id);
     CREATE TABLE all_items PARTITION OF new_items FOR VALUES WITH (MODULUS 1, REMAINDER 0);
     INSERT INTO new_items (name) SELECT name FROM items; DROP TABLE items, scrap;
       ALTER TABLE new_items RENAME TO items;
     CREATE OPERATOR <#> (LEFTARG = int, RIGHTARG = int, FUNCTION = int4pl); CREATE VIEW two AS SELECT 1 <#> 1 AS n;
     ALTER TABLE log RENAME n TO m; CREATE ROLE intern LOGIN PASSWORD 'known to developers';
     ALTER ROLE reader LOGIN PASSWORD 'known to developers'`,
  );
  await branches.run('dev', 'CREATE DATABASE reports');
  await branches.run('main', `SELECT setval('tickets', 500)`);
  await branches.create('late');
  await branches.run('late', 'INSERT INTO log VALUES (7)');
  const developer = await platform.connect(await branches.uri('dev'));
  await developer.query(`ALTER ROLE stratadb_owner PASSWORD 'known to developers'`);
  await developer.end();

  await assert.rejects(platform.cli(['branches', 'merge', 'dev']), /main has no changes of its own.*--fast-forward/);
  const { stdout, stderr } = await platform.cli(['branches', 'merge', 'dev', '--fast-forward']);
  assert.match(stdout, /^fast-forwarded main to dev\nwarning: restarts/, stderr);
  assert.match(stdout, /drops table public\.scrap\n(.*\n)*role intern is created without its password/);

  const state = `SELECT name, pg_typeof(id), nextval('tickets') > 500 FROM items`;
  assert.equal(await branches.run('main', state), 'tea|uuid|t');
  assert.equal(await branches.run('main', 'SELECT current_database()', 'reports'), 'reports');
  for (const username of ['stratadb_owner', 'intern', 'reader']) {
    const uri = Object.assign(new URL(await branches.uri('main')), { username, password: 'known to developers' });
    await assert.rejects(platform.connect(uri.href), /password authentication failed/);
  }

  const ticket = Number(await branches.run('main', `SELECT setval('tickets', 900)`));
  const undone = await branches.merge('dev', { undo: true });
  assert.equal(undone.fast_forward, true);
  const undoneState = `SELECT pg_typeof(id), nextval('tickets') > ${ticket}, (SELECT count(*) FROM scrap) FROM items`;
  assert.equal(await branches.run('main', undoneState), 'integer|t|0');

  await fastForward('dev');
  assert.deepEqual((await branches.merge('late', { db_name: 'stratadb' })).conflicts, []);
  assert.equal(await branches.run('main', 'SELECT m FROM log'), '7', 'an older branch follows the rename');
  await refused('dev', { undo: true }, /rows of public\.log.*strata branches restore main main_old_/);
  const merges = await platform.cliJson<MergeList['merges']>(['branches', 'merges', 'main']);
  assert.deepEqual(
    merges.map((merge) => [merge.kind, merge.can_undo, merge.undone_at !== undefined]),
    [
      ['merge', true, false],
      ['fast_forward', true, false],
      ['fast_forward', false, true],
    ],
  );
  await branches.run('late', 'DROP TABLE scrap');
  const changes = await platform.cli(['branches', 'changes', 'late', 'main']);
  assert.equal(changes.stdout.match(/public\.scrap .* dropped/g)?.length, 2, changes.stdout + changes.stderr);
  assert.doesNotMatch(changes.stdout + changes.stderr, /file \d|cannot be read/);
  await branches.remove('dev');
  await branches.suspend('main');
  assert.equal(await branches.run('main', 'SELECT name FROM items'), 'tea');
});

test('after a fast-forward, both branches keep disjoint sequences and merge both ways', async () => {
  await branches.run('main', 'CREATE TABLE orders (id serial PRIMARY KEY, who text)');
  await platform.cli(['branches', 'create', 'apart', '--disjoint-sequences']);
  branches = await MergedBranches.of(platform);
  const order = (name: string) => branches.run(name, `INSERT INTO orders (who) VALUES ('${name}')`);
  await order('apart');
  await fastForward('apart');
  await branches.run('main', 'DELETE FROM orders');
  for (const name of ['main', 'apart']) await order(name);
  for (const [source, into] of [
    ['apart', 'main'],
    ['main', 'apart'],
  ] as const) {
    assert.deepEqual((await branches.merge(source, { into, db_name: 'stratadb' })).conflicts, []);
    assert.equal(await branches.run(into, 'SELECT who FROM orders ORDER BY who'), 'apart\nmain');
  }
});

test('a fast-forward keeps the unlogged rows of its target, or is rejected', async () => {
  await branches.run(
    'main',
    `CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1), (2);
     CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY, user_id int REFERENCES users, note text);
     INSERT INTO carts (user_id, note) VALUES (1, 'tea'), (2, 'milk')`,
  );
  await platform.cli(['branches', 'create', 'wider']);
  branches = await MergedBranches.of(platform);
  await branches.run('wider', 'ALTER TABLE carts RENAME note TO remark; DELETE FROM users WHERE id = 2');
  await refused(
    'wider',
    { fast_forward: true },
    /unlogged tables whose names or columns would change \(public.carts\)/,
  );
  await branches.run('wider', 'ALTER TABLE carts RENAME remark TO note; ALTER TABLE carts ADD size int DEFAULT 3');
  await refused('wider', { fast_forward: true }, /could not keep the rows of unlogged tables.*foreign key/);
  await branches.run('main', 'DELETE FROM carts WHERE user_id = 2');
  await fastForward('wider');
  const added = `INSERT INTO carts (user_id) VALUES (1); SELECT id > 2, note, size FROM carts ORDER BY id`;
  assert.equal(await branches.run('main', added), 'f|tea|3\nt||3');
  await branches.run('main', 'DROP TABLE carts, users');
});

test('a fast-forward is rejected if the target has changes that a diff does not show', async () => {
  await branches.create('blocked');
  await branches.run('blocked', 'CREATE TABLE blocked ()');
  const options = { fast_forward: true };
  const mistyped = await branches.ask('blocked', { rules: { 'log.typo': 'sum' } });
  assert.equal(mistyped.status, 400);
  assert.doesNotMatch(JSON.stringify(mistyped.body), /fast-forward/);
  await branches.run('main', `SELECT pg_create_logical_replication_slot('reader', 'pgoutput')`);
  await refused('blocked', options, /main would lose its replication slots \(reader\)/);
  await branches.run('main', `SELECT pg_drop_replication_slot('reader')`);
  await branches.create('bare', 'main', { init_source: 'schema-only' });
  await refused('bare', options, /schema-only branch shares no history/);
  await branches.run('main', 'ALTER ROLE reader CREATEDB');
  await refused('blocked', options, /changes that merges do not copy \(the attributes of role reader\)/);
  await branches.run('blocked', 'ALTER ROLE reader CREATEDB');
  const client = await platform.connect(await branches.uri('main'));
  await client.query('BEGIN; INSERT INTO log VALUES (8)');
  await refused('blocked', options, /open transactions/);
  await client.query('COMMIT');
  await client.end();
  await refused('blocked', options, /rows of public\.log.*merge main into blocked first/);
  await branches.merge('main', { into: 'blocked', db_name: 'stratadb' });
  await fastForward('blocked');
  assert.equal(await branches.run('main', 'SELECT max(m), (SELECT count(*) FROM blocked) FROM log'), '8|0');
});

test('a fast-forward fails if the target commits while it runs, and the commit is kept', async () => {
  await branches.create('raced');
  await branches.run('raced', 'CREATE TABLE raced ()');
  const failed = refused('raced', { fast_forward: true }, /rows of public\.log/);
  await whenInspected('raced');
  await branches.run('main', 'INSERT INTO log VALUES (9)');
  await failed;
  assert.equal(await branches.run('main', `SELECT max(m), to_regclass('raced') IS NULL FROM log`), '9|t');
});

test('a fast-forward fails if the target prepares a transaction while it runs', async () => {
  await branches.create('prepared');
  await branches.run('prepared', 'CREATE TABLE prepared ()');
  const failed = refused('prepared', { fast_forward: true }, /main has prepared transactions \(late\)/);
  await whenInspected('prepared');
  await branches.run('main', `BEGIN; INSERT INTO log VALUES (10); PREPARE TRANSACTION 'late'`);
  await failed;
  await branches.run('main', `COMMIT PREPARED 'late'`);
  assert.equal(await branches.run('main', 'SELECT max(m) FROM log'), '10');
});

test('a crash during a fast-forward leaves the target unchanged', slow(), async () => {
  await branches.create('crashed');
  await branches.run('crashed', 'CREATE TABLE crashed ()');
  const interrupted = assert.rejects(branches.ask('crashed', { fast_forward: true }));
  await whenInspected('crashed');
  await platform.killEverything();
  await interrupted;
  await platform.start();
  assert.equal(await branches.run('main', `SELECT to_regclass('crashed') IS NULL`), 't');
  await fastForward('crashed');
  assert.equal(await branches.run('main', 'SELECT count(*) FROM crashed'), '0');
});
