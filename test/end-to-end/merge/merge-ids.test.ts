/**
 * Tests that a merge keeps the IDs distinct when both branches have inserted rows. Either the merge renumbers the rows,
 * or the branches use disjoint sequences.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MergedBranches, type MergedInto } from './merged-branches.ts';
import { kinds, startShop } from './shop.ts';

const { platform, uriOf, create, merge } = await startShop();

test('later merges recognize renumbered rows while the source still has their old IDs', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    'CREATE TABLE posts (id serial PRIMARY KEY, title text); CREATE TABLE remarks (post int ' +
      'REFERENCES posts, text text)',
  );
  await branches.create('posting');
  const post = (branch: string, title: string) => branches.run(branch, `INSERT INTO posts (title) VALUES ('${title}')`);
  const remark = (branch: string, title: string) =>
    branches.run(branch, `INSERT INTO remarks SELECT id, 'on ' || title FROM posts WHERE title = '${title}'`);
  const shown = (branch: string) =>
    branches.run(
      branch,
      `SELECT string_agg(concat_ws(' ', title, text), ', ' ORDER BY title, text) FROM posts LEFT JOIN remarks ` +
        'ON post = id',
    );
  const merged = async (source: string, options: MergedInto = {}) => kinds(await branches.merge(source, options));
  const rules = { 'posts.id': 'renumber' } as const;
  await post('main', 'a');
  await post('posting', 'b');
  await remark('posting', 'b');
  assert.deepEqual(await merged('posting'), ['insert_exists posts']);
  assert.deepEqual(await merged('posting', { rules }), []);
  assert.deepEqual(await merged('posting', { undo: true }), []);
  assert.equal(await shown('main'), 'a');
  await merge('posting', '--rule', 'posts.id=renumber');
  assert.equal(await shown('main'), 'a, b on b');

  // The merge renumbered a row of `posts` in `main`, but the branch `posting` still has the row under its old ID. If
  // `posting` now writes that row's value in a new column, the value would stay with the old ID instead of moving with
  // the row. Merging `main` into `posting` must therefore report a conflict.
  const back = { into: 'posting', preview: true };
  await branches.run(
    'posting',
    'ALTER TABLE posts ADD pinned bool, ADD stars int DEFAULT 3, ADD shown bool DEFAULT true',
  );
  assert.deepEqual(await merged('main', back), []);
  await branches.run('posting', 'UPDATE posts SET pinned = true');
  assert.deepEqual(await merged('main', back), ['renumbered posts']);
  await branches.run('posting', 'ALTER TABLE posts DROP pinned, DROP stars, DROP shown');

  // Check that later merges need no `renumber` rule, because they remember which rows were given new IDs. Include a
  // hard case: the branch `posting` inserts a row with an ID that an earlier merge assigned to another row in `main`.
  const taken = await branches.run('main', "SELECT id FROM posts WHERE title = 'b'");
  await branches.run('posting', `UPDATE posts SET title = 'c'; INSERT INTO posts VALUES (${taken}, 'd')`);
  for (const title of ['c', 'd']) await remark('posting', title);
  assert.deepEqual(await merged('main', { into: 'posting' }), ['renumbered posts', 'renumbered remarks']);
  assert.deepEqual(await merged('posting'), []);
  assert.equal(await shown('main'), 'a, c on b, c on c, d on d');

  assert.deepEqual(await merged('main', { into: 'posting' }), []);
  const all = 'SELECT * FROM posts LEFT JOIN remarks ON post = id ORDER BY id, text';
  assert.equal(await branches.run('posting', all), await branches.run('main', all));
  await remark('posting', 'a');
  assert.deepEqual(await merged('main', { into: 'posting', undo: true }), ['renumbered remarks']);
  assert.deepEqual(await merged('posting'), []);
  assert.equal(await shown('main'), 'a on a, c on b, c on c, d on d');
  await branches.delete('posting');
});

test('branches with disjoint sequences never share an ID, across repeated merges', async () => {
  const main = await uriOf('main');
  const order = (from: number) => `INSERT INTO orders (customer, total) SELECT 1, 900 FROM generate_series(1, ${from})`;
  const before = Number(await platform.psql('SELECT count(*) FROM orders', main));
  await platform.psql(
    "CREATE SEQUENCE m; CREATE SEQUENCE wide; CREATE TABLE narrow (id smallint DEFAULT nextval('wide'))",
  );
  const uris: string[] = [main];
  for (const name of ['apart', 'apart-too']) {
    await platform.cli(['branches', 'create', '--name', name, '--disjoint-sequences']);
    uris.push(await uriOf(name));
  }
  await platform.cli(['branches', 'create', '--name', 'apart-below', '--parent', 'apart', '--disjoint-sequences']);
  uris.push(await uriOf('apart-below'));
  for (const uri of uris) await platform.psql(`${order(500)}; INSERT INTO narrow DEFAULT VALUES`, uri);
  await merge('apart-below', '--into', 'apart');
  for (let round = 1; round <= 2; round++) {
    for (const name of ['apart', 'apart-too']) await merge(name);
    const count = round === 1 ? 2000 : 2000 + 300;
    assert.equal(await platform.psql('SELECT count(*) FROM orders', main), String(before + count));
    if (round === 1) for (const uri of uris.slice(0, 3)) await platform.psql(order(100), uri);
  }
  // Without disjoint sequences, a new branch draws nearly the same sequence values as its parent. It may skip a few
  // values, as Postgres does after a crash.
  const next = async (uri: string) => Number(await platform.psql("SELECT nextval('orders_id_seq')", uri));
  const skipped = (await next(await create('not-apart'))) - (await next(main));
  assert(skipped >= 0 && skipped <= 33, `${skipped} numbers were left out`);
});

test('sequences stay disjoint after a one-database merge, a past branch point or a restore', async () => {
  const main = await uriOf('main');
  await platform.psql('CREATE DATABASE billing', main);
  const billing = (uri: string) => uri.replace(/\/stratadb(?!_)/, '/billing');
  await platform.psql(
    'CREATE TABLE bills (id serial PRIMARY KEY, n int); CREATE TABLE dues (id serial)',
    billing(main),
  );
  const createApart = async (name: string, ...args: string[]): Promise<string> => {
    await platform.cli(['branches', 'create', '--name', name, '--disjoint-sequences', ...args]);
    return uriOf(name);
  };
  const branches = [main, await createApart('first')];
  /** Asserts that every branch draws IDs from a different range of 100,000, and inserts a row in each. */
  const write = async () => {
    const tables = { bills: billing, dues: billing, orders: (uri: string) => uri };
    for (const [table, of] of Object.entries(tables)) {
      const next = `SELECT nextval('${table}_id_seq') / 100000`;
      const steps = await Promise.all(branches.map((uri) => platform.psql(next, of(uri))));
      assert.equal(new Set(steps).size, branches.length, `${table}: ${steps.join(' ')}`);
    }
    for (const uri of branches) await platform.psql('INSERT INTO bills (n) VALUES (1)', billing(uri));
  };
  await write();
  const before = await platform.psql('SELECT pg_current_wal_lsn()', main);
  await merge('first', '--database', 'stratadb');
  await write();
  await merge('first');
  await write();
  branches.push(await createApart('second', '--at', before));
  await write();
  await platform.cli(['branches', 'restore', 'main', '--at', before, '--preserve-under-name', 'merged']);
  await write();
  await merge('first');
  await write();
  await merge('second');
  await write();
  await platform.psql('DROP DATABASE billing WITH (FORCE)', main);
});
