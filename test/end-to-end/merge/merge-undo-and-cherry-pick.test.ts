/** Tests undoing a merge, resolving conflicts one by one, and cherry-picking rows. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';
import { counts, kinds, startShop } from './shop.ts';

const { platform, uriOf, create, merge, mergeAccepting } = await startShop();

test('undoing a merge reverts its rows and schema changes, and preserves later writes', async () => {
  const main = await uriOf('main');
  const fifth = await create('fifth');
  const shown = 'SELECT id, name, visits FROM customers WHERE id IN (100, 101, 102, 103, 4000) ORDER BY id';
  await platform.psql('CREATE TABLE aside (n int); INSERT INTO aside VALUES (1)', main);
  const before = await platform.psql(shown, main);
  await platform.psql(
    `UPDATE customers SET name = 'fifth' WHERE id IN (100, 101, 102); DELETE FROM customers WHERE id = 103;
      INSERT INTO customers VALUES (4000, 'fifth');
     ALTER TABLE customers ADD level int DEFAULT 3; CREATE TABLE levels (n int)`,
    fifth,
  );
  // Other clients commit continuously during the merge.
  let isMerged = false;
  const others = (async () => {
    const client = await platform.connect(main);
    let count = 0;
    for (; !isMerged; count++) await client.query('UPDATE aside SET n = n + 1').then(() => sleep(10));
    await client.end();
    return count;
  })();
  await merge('fifth');
  isMerged = true;
  const count = await others;
  await platform.psql(
    "UPDATE customers SET visits = 77 WHERE id = 100; UPDATE customers SET name = 'since' WHERE id = 101",
    main,
  );
  assert.deepEqual(kinds(await merge('fifth', '--undo', '--preview')), ['update_update customers name']);
  await merge('fifth', '--undo', '--ours');
  assert.equal(
    await platform.psql(shown, main),
    before.replace('100|name 100|10', '100|name 100|77').replace('name 101', 'since'),
  );
  assert.equal(await platform.psql('SELECT n FROM aside', main), String(count + 1));
  assert.equal(await platform.psql("SELECT to_regclass('levels') IS NULL", main), 't');
  await assert.rejects(
    platform.cli(['branches', 'merge', 'fifth', '--undo']),
    /no recorded merge of fifth into main to undo/,
  );
  // After the undo, a new merge includes the source's changes again.
  assert.deepEqual(kinds(await merge('fifth', '--preview')), ['update_update customers name']);
});

test("an undone merge's changes stay in the source when the target is merged into it", async () => {
  const main = await uriOf('main');
  const again = await create('again');
  const shown = 'SELECT name FROM customers WHERE id IN (110, 111) ORDER BY id';
  await platform.psql("UPDATE customers SET name = 'again' WHERE id = 110", again);
  await merge('again');
  await platform.psql("UPDATE customers SET name = 'main' WHERE id = 111; INSERT INTO log VALUES ('of main')", main);
  await merge('main', '--into', 'again');
  await merge('again', '--undo');
  assert.equal(await platform.psql(shown, main), 'name 110\nmain');
  assert.match((await mergeAccepting('main', 'again')).accepted[0]!.message!, /^the merge base is older/);
  assert.equal(await platform.psql(shown, again), 'again\nmain');
  await merge('again');
  assert.equal(await platform.psql(shown, main), 'again\nmain');
  const lines = "SELECT count(*) FROM log WHERE line = 'of main'";
  assert.deepEqual([await platform.psql(lines, main), await platform.psql(lines, again)], ['1', '1']);
});

test('conflicts are resolved one by one, and a resolution expires if the cell changes again', async () => {
  const main = await uriOf('main');
  const sixth = await create('sixth');
  await platform.psql("UPDATE customers SET name = 'theirs' WHERE id IN (200, 201, 202)", sixth);
  await platform.psql("UPDATE customers SET name = 'ours' WHERE id IN (200, 201, 202)", main);
  const { conflicts } = await merge('sixth', '--preview');
  const [first, second, third] = conflicts
    .toSorted((a, b) => Number(a.key!['id']) - Number(b.key!['id']))
    .map(({ id }) => id);
  assert.equal((await merge('sixth', '--preview', '--resolve', `${first}=theirs`)).conflicts.length, 2);
  assert.equal((await merge('sixth', '--preview', '--resolve', `${second}="both"`)).conflicts.length, 1);
  await platform.psql("UPDATE customers SET name = 'ours too' WHERE id = 200", main);
  await assert.rejects(
    platform.cli(['branches', 'merge', 'sixth', '--resolve', `${third}=ours`]),
    /1 conflict: nothing was merged/,
  );
  // A cherry-pick must leave the stored conflict resolutions in place for the later full merge.
  await platform.psql('UPDATE orders SET total = 8 WHERE id = 8', sixth);
  await platform.cli(['branches', 'cherry-pick', 'sixth', '--table', 'orders']);
  const [left, ...others] = (await merge('sixth', '--preview')).conflicts;
  assert.deepEqual([left!.key, others], [{ id: '200' }, []]);
  await merge('sixth', '--resolve', `${left!.id}=theirs`, '--ours');
  const shown = 'SELECT name FROM customers WHERE id IN (200, 201, 202) ORDER BY id';
  assert.equal(await platform.psql(shown, main), 'theirs\nboth\nours');
});

test('a cherry-pick applies single rows, and the next merge applies the rest', async () => {
  const main = await uriOf('main');
  const seventh = await create('seventh');
  await platform.psql(
    "ALTER TABLE customers RENAME name TO title; UPDATE customers SET title = 'picked' WHERE id IN (300, 301); " +
      "UPDATE orders SET total = 7 WHERE id = 7; INSERT INTO log VALUES ('picked')",
    seventh,
  );
  const pick = (...args: string[]) => platform.cliJson<MergeAnswer>(['branches', 'cherry-pick', 'seventh', ...args]);
  assert.deepEqual(counts(await pick('--table', 'customers', '--key', '["300"]')), { customers: [0, 1, 0] });
  const shown = (column: string) =>
    `SELECT ${column}, (SELECT total FROM orders WHERE id = 7) FROM customers WHERE id IN (300, 301) ORDER BY id`;
  const total = (await platform.psql('SELECT total FROM orders WHERE id = 7', main)).trim();
  assert.equal(await platform.psql(shown('name'), main), `picked|${total}\nname 301|${total}`);
  const again = ['--table', 'customers', '--where', "name = 'picked' AND id <> 300 -- one", '--database', 'stratadb'];
  const { stdout } = await platform.cli(['branches', 'cherry-pick', 'seventh', ...again]);
  assert.match(stdout, /merge seventh --into main --database stratadb --undo/);
  await assert.rejects(pick('--table', 'orders', '--where', 'true) ; SELECT (1'), /cannot insert multiple commands/);
  await assert.rejects(pick('--table', 'log', '--where', 'true'), /rows of log because it has no key/);
  await assert.rejects(pick('--table', 'customers', '--key', '1,2'), /its key is \(id\)/);
  await assert.rejects(pick('--table', 'nothing'), /table \\?"nothing\\?" does not exist/);
  await platform.psql(
    "INSERT INTO customers VALUES (7000, 'picked'); INSERT INTO orders (id, customer, total) VALUES (-7000, 7000, 1)",
    seventh,
  );
  assert.deepEqual(
    (await pick('--table', 'orders', '--key', '[-7000]', '--preview')).conflicts.map(({ kind, message }) => [
      kind,
      message,
    ]),
    [
      [
        'foreign_key',
        'orders_customer_fkey: public.customers has no row with (id) = (7000): first insert or cherry-pick ' +
          'that row in the target branch, or update or delete the referencing row in the source branch',
      ],
    ],
  );
  await pick('--table', 'log');
  const { accepted } = await mergeAccepting('seventh');
  assert.deepEqual(
    accepted.map(({ table_name: table }) => table),
    ['log'],
  );
  assert.equal(await platform.psql("SELECT count(*) FROM log WHERE line = 'picked'", main), '1');
  assert.equal(await platform.psql(shown('title'), main), 'picked|7\npicked|7');
});

test('the sum rule counts each increment once across cherry-picks, merges and an undo', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    'CREATE TABLE likes (id int PRIMARY KEY, n int); INSERT INTO likes VALUES (1, 10), (2, 10)',
  );
  await branches.create('liked');
  const rules = { 'likes.n': 'sum' } as const;
  const add = (branch: string, n: number, where = 'true') =>
    branches.run(branch, `UPDATE likes SET n = n + ${n} WHERE ${where}`);
  const after = async (source: string, options: MergedInto = {}): Promise<string> => {
    assert.deepEqual((await branches.merge(source, { rules, ...options })).conflicts, []);
    return branches.run(options.into ?? 'main', `SELECT string_agg(n::text, ' ' ORDER BY id) FROM likes`);
  };
  const pick = [{ table: 'likes' }];
  await add('liked', 5);
  await branches.run('liked', 'INSERT INTO likes VALUES (3, 1)');
  assert.equal(await after('liked', { cherry_pick: pick, rules: {} }), '15 15 1');
  await add('main', 1);
  await add('liked', 1, 'id <> 2');
  // Subtract the earlier increment, so that row 2 of the source branch has the same value as in the merge base again.
  await add('liked', -5, 'id = 2');
  assert.equal(await after('liked'), '17 11 3');
  await add('main', 100);
  assert.equal(await after('liked', { undo: true }), '116 116 102');
  assert.equal(await after('main', { into: 'liked', cherry_pick: pick }), '117 111 103');
  await add('liked', 1000);
  assert.equal(await after('liked'), '1117 1111 1103');
  assert.equal(await after('main', { into: 'liked' }), '1117 1111 1103');

  // Increment a value in the source branch, and cherry-pick that row into the target from a child of the source. The
  // source and the target then both have the increment, but their merge base does not.
  await add('liked', 1, 'id = 1');
  await branches.create('liked-too', 'liked');
  assert.equal(await after('liked-too', { cherry_pick: pick }), '1118 1111 1103');
  // Deleting the branch `liked-too` must not erase the record that rows were cherry-picked from it. The next merge with
  // the `sum` rule must report a conflict instead of adding the same increment twice.
  await branches.remove('liked-too');
  const [unsure, doubt, ...others] = (await branches.merge('liked', { rules })).conflicts;
  assert.deepEqual([unsure?.kind, unsure?.key, others], ['update_update', { id: '1' }, []]);
  assert.match(unsure!.message!, /another merge may already have applied/);
  assert.match(doubt!.message!, /^the merge base is older/);
  assert.equal(
    await after('liked', { resolve: { [unsure!.id]: { value: '7' }, [doubt!.id]: { take: 'theirs' } } }),
    '7 1111 1103',
  );
  for (const branch of ['main', 'liked']) await add(branch, 1, 'id = 1');
  assert.equal(await after('liked'), '9 1111 1103');
  await branches.delete('liked');
});
