/** `strata branches merge`: both sides' changes come together, and nothing of ours is lost unseen. */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import fc from 'fast-check';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { NO_PASSWORD } from '../../../src/compute/admin/admin.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { rounds } from '../../extent.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';
import { TestPlatform } from '../../harness/platform.ts';

const SCHEMA = `
  CREATE TABLE customers (id int PRIMARY KEY, name text, email text UNIQUE, visits int DEFAULT 0, updated_at timestamptz);
  CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL REFERENCES customers ON DELETE CASCADE, total numeric CHECK (total >= 0));
  CREATE TABLE log (line text);
  INSERT INTO customers SELECT i, 'name ' || i, i || '@example.com', 10, '2026-01-01' FROM generate_series(1, 1000) AS i;
  INSERT INTO orders (customer, total) SELECT i % 100 + 1, i FROM generate_series(1, 300) AS i;
  INSERT INTO log SELECT 'line' FROM generate_series(1, 3);
  CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES ('by a trigger'); RETURN NEW; END $$;
  CREATE TRIGGER noted AFTER INSERT ON customers FOR EACH ROW EXECUTE FUNCTION noted();`;

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(SCHEMA);
});
after(() => platform.destroy());

const uriOf = async (name: string): Promise<string> => (await platform.cli(['connection-string', name])).stdout.trim();
const create = async (name: string): Promise<string> => {
  await platform.cli(['branches', 'create', '--name', name]);
  return uriOf(name);
};
const merge = (...args: string[]) => platform.cliJson<MergeAnswer>(['branches', 'merge', ...args]);
const counts = ({ tables }: MergeAnswer) =>
  Object.fromEntries(tables.map((each) => [each.name, [each.inserted_rows, each.updated_rows, each.deleted_rows]]));
const kinds = ({ conflicts }: MergeAnswer) =>
  conflicts
    .map(({ kind, table_name: table, column }) => [kind, table, ...(column === undefined ? [] : [column])].join(' '))
    .sort();

test('rows that each side changed come together, cell by cell', async () => {
  const main = await uriOf('main');
  const dev = await create('dev');
  await platform.psql(
    `INSERT INTO customers VALUES (2000, 'new', 'new@example.com');
     UPDATE customers SET name = 'theirs' WHERE id IN (1, 2);
     UPDATE customers SET email = CASE id WHEN 3 THEN '4@example.org' ELSE '3@example.com' END WHERE id IN (3, 4);
     UPDATE customers SET email = '4@example.com' WHERE id = 3;
     DELETE FROM customers WHERE id = 50;
     INSERT INTO orders (customer, total) VALUES (2000, 5);
     DELETE FROM log WHERE ctid = (SELECT min(ctid) FROM log); INSERT INTO log VALUES ('theirs')`,
    dev,
  );
  await platform.psql(
    `UPDATE customers SET email = 'ours@example.com' WHERE id = 1; UPDATE customers SET name = 'ours' WHERE id = 5; INSERT INTO log VALUES ('ours')`,
    main,
  );
  const preview = await merge('dev', '--preview');
  assert.deepEqual(counts(preview), { customers: [1, 4, 1], orders: [1, 0, 3], log: [2, 0, 1] });
  assert.deepEqual(counts(await merge('dev', '--preview')), counts(preview));
  assert.equal(await platform.psql('SELECT count(*) FROM customers', main), '1000');
  assert.deepEqual(counts(await merge('dev')), counts(preview));
  const shown = 'SELECT id, name, email FROM customers WHERE id IN (1, 2, 3, 4, 5, 50, 2000) ORDER BY id';
  assert.deepEqual((await platform.psql(shown, main)).split('\n'), [
    '1|theirs|ours@example.com',
    '2|theirs|2@example.com',
    '3|name 3|4@example.com',
    '4|name 4|3@example.com',
    '5|ours|5@example.com',
    '2000|new|new@example.com',
  ]);
  assert.equal(
    await platform.psql('SELECT line, count(*) FROM log GROUP BY line ORDER BY line', main),
    'by a trigger|1\nline|2\nours|1\ntheirs|1',
  );
  // The next order has a number that nobody had.
  await platform.psql('INSERT INTO orders (customer, total) VALUES (1, 1)', main);
  // Twice is once; and what was merged is the base of the next merge, in either direction.
  assert.match((await platform.cli(['branches', 'merge', 'dev'])).stdout, /main already has all changes from dev/);
  await platform.psql("UPDATE customers SET name = 'later' WHERE id = 2", main);
  await platform.psql("UPDATE customers SET name = 'later too' WHERE id = 3", dev);
  assert.deepEqual(counts(await merge('dev')), { customers: [0, 1, 0] });
  await merge('main', '--into', 'dev');
  assert.equal(await platform.psql(shown, dev), await platform.psql(shown, main));
  assert.match(await platform.psql(shown, dev), /2\|later\|/);
});

test('conflicts are all told, nothing is merged then, and rules settle them', async () => {
  const main = await uriOf('main');
  const other = await create('other');
  await platform.psql(
    `UPDATE customers SET visits = visits + 5, updated_at = '2026-03-01' WHERE id = 10;
     UPDATE customers SET name = 'theirs' WHERE id = 11;
     DELETE FROM customers WHERE id = 12;
     UPDATE customers SET name = 'theirs' WHERE id = 13;
     INSERT INTO customers VALUES (3000, 'theirs', 'a@example.com'), (3001, 'theirs', 'same@example.com');
     DELETE FROM customers WHERE id = 900`,
    other,
  );
  await platform.psql(
    `UPDATE customers SET visits = visits + 2, updated_at = '2026-02-01' WHERE id = 10;
     UPDATE customers SET name = 'ours' WHERE id IN (11, 12);
     DELETE FROM customers WHERE id = 13;
     INSERT INTO customers VALUES (3000, 'ours', 'b@example.com'), (3002, 'ours', 'same@example.com')`,
    main,
  );
  const before = await platform.psql('SELECT * FROM customers ORDER BY id', main);
  const all = [
    ...['delete_update customers', 'insert_exists customers', 'unique customers', 'update_missing customers'],
    ...['update_update customers name', 'update_update customers updated_at', 'update_update customers visits'],
  ];
  const branches = await MergedBranches.of(platform);
  // Whatever is read for the first time may be pruned, which is a record.
  await platform.psql('VACUUM customers, orders, log', main);
  await platform.psql("COMMENT ON TABLE log IS 'only a commit makes the records of a vacuum durable'", main);
  const preview = await merge('other', '--preview');
  assert.deepEqual(kinds(preview), all);
  const written = () => branches.changedTables('main', preview.lsn);
  assert.deepEqual(await written(), [], 'a preview writes nothing here');
  assert.deepEqual((await branches.merge('other')).conflicts, preview.conflicts);
  await assert.rejects(platform.cli(['branches', 'merge', 'other']), /7 conflicts: nothing was merged/);
  assert.equal(await platform.psql('SELECT * FROM customers ORDER BY id', main), before);

  await platform.psql("UPDATE customers SET email = 'other@example.com' WHERE id = 3001", other);
  const rules = ['--rule', 'customers.visits=sum', '--rule', 'customers.updated_at=greatest'];
  const { tables } = await merge('other', '--theirs', ...rules);
  assert.equal(tables.find(({ name }) => name === 'customers')?.cells_by_rule, 2);
  const operations = await platform.cliJson<{ action: string; status: string; error?: string }[]>(['operations']);
  const [done, refused] = operations.filter(({ action }) => action === 'apply_schema_from_branch');
  assert.deepEqual([done?.status, refused?.status], ['finished', 'failed']);
  assert.match(refused!.error!, /^7 conflicts: nothing was merged/);
  const shown =
    'SELECT id, name, visits, updated_at::date FROM customers WHERE id IN (10, 11, 12, 13, 3000, 3001, 3002) ORDER BY id';
  assert.deepEqual((await platform.psql(shown, main)).split('\n'), [
    '10|name 10|17|2026-03-01',
    '11|theirs|10|2026-01-01',
    '13|theirs|10|2026-01-01',
    '3000|theirs|0|',
    '3001|theirs|0|',
    '3002|ours|0|',
  ]);
  assert((await written()).includes('customers'), 'a merge does');
});

test('the rules of a file apply unless --rule overrides them, and those that match nothing are mentioned', async () => {
  await platform.psql(
    'CREATE TABLE tallies (id int PRIMARY KEY, a int, b int); INSERT INTO tallies VALUES (1, 10, 10)',
  );
  await platform.psql('UPDATE tallies SET a = 11, b = 11', await create('ruled'));
  await platform.psql('UPDATE tallies SET a = 12, b = 12');
  const file = join(platform.dataDir, 'rules');
  writeFileSync(file, 'tallies.a=sum\npublic.tallies.b=sum\ngone.a=sum\norders.id=renumber\n');
  const expected = [`read 4 rules from ${file}`, 'rule gone.a=sum was not used: it matches no writable column'];
  const pick = ['branches', 'cherry-pick', 'ruled', '--table', 'tallies', '--preview', '--rules-file', file];
  const { conflicts, notes } = await platform.cliJson<MergeAnswer>(pick);
  assert.deepEqual(
    [conflicts, notes],
    [[], [...expected, 'rule orders.id=renumber is for a table that is not cherry-picked']],
  );
  assert.deepEqual((await merge('ruled', '--rules-file', file, '--rule', 'tallies.b=least')).notes, expected);
  assert.equal(await platform.psql('SELECT a, b FROM tallies; DROP TABLE tallies'), '13|11');
});

test('conflicts are a 409 with both LSNs, and where there are too many to list, it says how many', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE TABLE crowd (id int PRIMARY KEY, n int); INSERT INTO crowd SELECT generate_series(0, 1200); CREATE TABLE fans (id int PRIMARY KEY, of int REFERENCES crowd)`,
  );
  await branches.create('crowded');
  await branches.run(
    'crowded',
    'UPDATE crowd SET n = 1 WHERE id > 0; INSERT INTO fans SELECT generate_series(1, 150), 0',
  );
  await branches.run('main', 'UPDATE crowd SET n = 2; DELETE FROM crowd WHERE id = 0');
  const { status, body } = await branches.ask('crowded');
  const { conflicts, conflict_count: count, notes, base_lsn: base, source_lsn: source, lsn } = body as MergeAnswer;
  assert.deepEqual([status, conflicts.length, count], [409, 1000, 1300]);
  assert.match((body as Error).message, /^1300 conflicts: nothing was merged/);
  assert.match(
    notes.join(),
    /fans_of_fkey: more than 100 rows violate this constraint; .*1000 of 1300 conflicts are listed/,
  );
  assert(parseLsn(base) < parseLsn(source) && parseLsn(base) < parseLsn(lsn), `${base} ${source} ${lsn}`);
  await branches.run('crowded', 'UPDATE crowd SET n = 3 WHERE id = 7');
  const diff = async (...args: string[]) => {
    const { databases } = await platform.cliJson<RowDifference>([
      'branches',
      'diff',
      ...args,
      '--table',
      'crowd',
      '--rows',
    ]);
    return databases[0]!.tables[0]!;
  };
  assert.deepEqual((await diff('crowded', '--from', source)).rows, [
    { change: 'update', before: { id: '7', n: '1' }, after: { id: '7', n: '3' } },
  ]);
  const { updated_rows: updated, deleted_rows: deleted } = await diff('main', '--from', base, '--to', lsn);
  assert.deepEqual([updated, deleted], [1200, 1]);
  await branches.delete('crowded');
});

test('a row of ours is never lost with its parent, and Postgres’ own rules hold', async () => {
  const main = await uriOf('main');
  const third = await create('third');
  await platform.psql('DELETE FROM customers WHERE id = 500; UPDATE orders SET total = 5000 WHERE id = 1', third);
  await platform.psql(
    'INSERT INTO orders (id, customer, total) VALUES (-9000, 500, 1); ALTER TABLE orders ADD CHECK (total < 1000)',
    main,
  );
  assert.deepEqual(kinds(await merge('third', '--preview')), ['check orders', 'foreign_key orders']);
  await platform.psql('UPDATE orders SET total = 1 WHERE id = 1', third);
  const { conflicts } = await merge('third', '--preview');
  assert.deepEqual(
    conflicts.map(({ kind, message }) => [kind, message]),
    [
      [
        'foreign_key',
        'orders_customer_fkey: public.customers has no row with (id) = (500): the merge removes that row, so first update or delete the referencing row in the target branch',
      ],
    ],
  );
  assert.equal(await platform.psql('SELECT count(*) FROM orders WHERE customer = 500', main), '1');
});

test('a merge is taken back, with its schema, and what was written since stays', async () => {
  const main = await uriOf('main');
  const fifth = await create('fifth');
  const shown = 'SELECT id, name, visits FROM customers WHERE id IN (100, 101, 102, 103, 4000) ORDER BY id';
  await platform.psql('CREATE TABLE aside (n int); INSERT INTO aside VALUES (1)', main);
  const before = await platform.psql(shown, main);
  await platform.psql(
    `UPDATE customers SET name = 'fifth' WHERE id IN (100, 101, 102); DELETE FROM customers WHERE id = 103; INSERT INTO customers VALUES (4000, 'fifth');
     ALTER TABLE customers ADD level int DEFAULT 3; CREATE TABLE levels (n int)`,
    fifth,
  );
  // Others commit all the time.
  let isMerged = false;
  const others = (async () => {
    let count = 0;
    for (; !isMerged; count++) await platform.psql('UPDATE aside SET n = n + 1', main);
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
  // It can come again.
  assert.deepEqual(kinds(await merge('fifth', '--preview')), ['update_update customers name']);
});

test('what was merged back before a merge was undone is still the branch’s own work', async () => {
  const main = await uriOf('main');
  const again = await create('again');
  const shown = 'SELECT name FROM customers WHERE id IN (110, 111) ORDER BY id';
  await platform.psql("UPDATE customers SET name = 'again' WHERE id = 110", again);
  await merge('again');
  await platform.psql("UPDATE customers SET name = 'main' WHERE id = 111; INSERT INTO log VALUES ('of main')", main);
  await merge('main', '--into', 'again');
  await merge('again', '--undo');
  assert.equal(await platform.psql(shown, main), 'name 110\nmain');
  await merge('main', '--into', 'again');
  assert.equal(await platform.psql(shown, again), 'again\nmain');
  await merge('again');
  assert.equal(await platform.psql(shown, main), 'again\nmain');
  const lines = "SELECT count(*) FROM log WHERE line = 'of main'";
  assert.deepEqual([await platform.psql(lines, main), await platform.psql(lines, again)], ['1', '1']);
});

test('conflicts are settled one by one, and what was decided for a value that is another by now is asked again', async () => {
  const main = await uriOf('main');
  const sixth = await create('sixth');
  await platform.psql("UPDATE customers SET name = 'theirs' WHERE id IN (200, 201, 202)", sixth);
  await platform.psql("UPDATE customers SET name = 'ours' WHERE id IN (200, 201, 202)", main);
  const { conflicts } = await merge('sixth', '--preview');
  const [first, second, third] = conflicts
    .toSorted((a, b) => Number(a.key!['id']) - Number(b.key!['id']))
    .map(({ id }) => id);
  assert.equal((await merge('sixth', '--preview', '--settle', `${first}=theirs`)).conflicts.length, 2);
  assert.equal((await merge('sixth', '--preview', '--settle', `${second}="both"`)).conflicts.length, 1);
  await platform.psql("UPDATE customers SET name = 'ours too' WHERE id = 200", main);
  await assert.rejects(
    platform.cli(['branches', 'merge', 'sixth', '--settle', `${third}=ours`]),
    /1 conflict: nothing was merged/,
  );
  const [left] = (await merge('sixth', '--preview')).conflicts;
  // A picked row is not the merge for which it was settled.
  await platform.psql('UPDATE orders SET total = 8 WHERE id = 8', sixth);
  await platform.cli(['branches', 'pick', 'sixth', '--table', 'orders']);
  assert.equal((await merge('sixth', '--preview')).conflicts.length, 1);
  await merge('sixth', '--settle', `${left!.id}=theirs`, '--ours');
  const shown = 'SELECT name FROM customers WHERE id IN (200, 201, 202) ORDER BY id';
  assert.equal(await platform.psql(shown, main), 'theirs\nboth\nours');
});

test('single rows are picked, and the rest comes with the next merge', async () => {
  const main = await uriOf('main');
  const seventh = await create('seventh');
  await platform.psql(
    "ALTER TABLE customers RENAME name TO title; UPDATE customers SET title = 'picked' WHERE id IN (300, 301); UPDATE orders SET total = 7 WHERE id = 7; INSERT INTO log VALUES ('picked')",
    seventh,
  );
  const pick = (...args: string[]) => platform.cliJson<MergeAnswer>(['branches', 'pick', 'seventh', ...args]);
  assert.deepEqual(counts(await pick('--table', 'customers', '--key', '["300"]')), { customers: [0, 1, 0] });
  const shown = (column: string) =>
    `SELECT ${column}, (SELECT total FROM orders WHERE id = 7) FROM customers WHERE id IN (300, 301) ORDER BY id`;
  const total = (await platform.psql('SELECT total FROM orders WHERE id = 7', main)).trim();
  assert.equal(await platform.psql(shown('name'), main), `picked|${total}\nname 301|${total}`);
  const again = ['--table', 'customers', '--where', "name = 'picked' AND id <> 300 -- one", '--database', 'stratadb'];
  const { stdout } = await platform.cli(['branches', 'pick', 'seventh', ...again]);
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
        'orders_customer_fkey: public.customers has no row with (id) = (7000): first insert or cherry-pick that row in the target branch, or update or delete the referencing row in the source branch',
      ],
    ],
  );
  await pick('--table', 'log');
  await merge('seventh');
  assert.equal(await platform.psql("SELECT count(*) FROM log WHERE line = 'picked'", main), '1');
  assert.equal(await platform.psql(shown('title'), main), 'picked|7\npicked|7');
});

test('by the rule sum each increment counts once: after picks, merges back and forth and an undo; where nobody knows, it asks', async () => {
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
  assert.equal(await after('liked', { pick, rules: {} }), '15 15 1');
  await add('main', 1);
  await add('liked', 1, 'id <> 2');
  await add('liked', -5, 'id = 2'); // As in the base again.
  assert.equal(await after('liked'), '17 11 3');
  await add('main', 100);
  assert.equal(await after('liked', { undo: true }), '116 116 102');
  assert.equal(await after('main', { into: 'liked', pick }), '117 111 103');
  await add('liked', 1000);
  assert.equal(await after('liked'), '1117 1111 1103');
  assert.equal(await after('main', { into: 'liked' }), '1117 1111 1103');

  // What a pick from a branch of it has brought is in both, and in no base.
  await add('liked', 1, 'id = 1');
  await branches.create('liked-too', 'liked');
  assert.equal(await after('liked-too', { pick }), '1118 1111 1103');
  await branches.remove('liked-too'); // What it has brought stays known.
  const [unsure, ...others] = (await branches.merge('liked', { rules })).conflicts;
  assert.deepEqual([unsure?.kind, unsure?.key, others], ['update_update', { id: '1' }, []]);
  assert.match(unsure!.message!, /another merge may already have applied/);
  assert.equal(await after('liked', { settle: { [unsure!.id]: { value: '7' } } }), '7 1111 1103');
  for (const branch of ['main', 'liked']) await add(branch, 1, 'id = 1');
  assert.equal(await after('liked'), '9 1111 1103');
  await branches.delete('liked');
});

test('rows that were renumbered are the same rows in later merges, until the branch has their new numbers', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    'CREATE TABLE posts (id serial PRIMARY KEY, title text); CREATE TABLE remarks (post int REFERENCES posts, text text)',
  );
  await branches.create('posting');
  const post = (branch: string, title: string) => branches.run(branch, `INSERT INTO posts (title) VALUES ('${title}')`);
  const remark = (branch: string, title: string) =>
    branches.run(branch, `INSERT INTO remarks SELECT id, 'on ' || title FROM posts WHERE title = '${title}'`);
  const shown = (branch: string) =>
    branches.run(
      branch,
      `SELECT string_agg(concat_ws(' ', title, text), ', ' ORDER BY title, text) FROM posts LEFT JOIN remarks ON post = id`,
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

  // What is written in a new column would stay with the number too.
  const back = { into: 'posting', preview: true };
  await branches.run(
    'posting',
    'ALTER TABLE posts ADD pinned bool, ADD stars int DEFAULT 3, ADD shown bool DEFAULT true',
  );
  assert.deepEqual(await merged('main', back), []);
  await branches.run('posting', 'UPDATE posts SET pinned = true');
  assert.deepEqual(await merged('main', back), ['renumbered posts']);
  await branches.run('posting', 'ALTER TABLE posts DROP pinned, DROP stars, DROP shown');

  // Also with the very number that the first has got in main, and without the rule.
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

test('with the LSNs of a preview, nothing is merged that has changed since; a vacuum and a suspend change nothing', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run('main', 'CREATE TABLE seen (id serial PRIMARY KEY)');
  await branches.create('seen');
  const insert = 'INSERT INTO seen DEFAULT VALUES';
  const look = async () => {
    const { source_lsn, lsn } = await branches.merge('seen', { preview: true });
    return { source_lsn, lsn };
  };
  await branches.run('seen', insert);
  for (const [branch, change, told] of [
    ['seen', insert, /branch seen has changed between .*rows of public.seen/],
    ['main', 'ALTER TABLE seen ADD n int', /branch main has changed between .*the schema of stratadb/],
  ] as const) {
    const lsns = await look();
    await branches.run(branch, change);
    const { status, body } = await branches.ask('seen', lsns);
    assert.equal(status, 409);
    assert.match((body as Error).message, told);
  }
  assert.equal(await branches.run('main', 'SELECT count(*) FROM seen'), '0');
  const { source_lsn: sourceLsn, lsn } = await look();
  for (const branch of ['main', 'seen']) await branches.run(branch, 'VACUUM ANALYZE seen');
  await branches.suspend('seen');
  const done = await platform.cliJson<MergeAnswer>([
    'branches',
    'merge',
    'seen',
    '--source-lsn',
    sourceLsn,
    '--target-lsn',
    lsn,
  ]);
  assert(done.source_lsn !== sourceLsn && done.lsn !== lsn);
  assert.deepEqual([counts(done), done.remaining], [{ seen: [2, 0, 0] }, 0]);
  await assert.rejects(merge('seen', '--undo', '--source-lsn', sourceLsn), /nothing was undone/);
  await branches.delete('seen');
});

test('rows are gone after a merge that VACUUM has cut off with the end of their table since the last one', async () => {
  const main = await uriOf('main');
  await platform.psql('CREATE TABLE events (id int PRIMARY KEY, text text)', main);
  const dev = await create('cut');
  await platform.psql("INSERT INTO events SELECT i, 'event ' || i FROM generate_series(1, 20000) AS i", dev);
  await merge('cut');
  await platform.psql('DELETE FROM events WHERE id > 100', dev);
  await platform.psql('VACUUM events', dev);
  assert.deepEqual(counts(await merge('cut')), { events: [0, 0, 19_900] });
  assert.equal(await platform.psql('SELECT count(*) FROM events', main), '100');
});

test('new rows of branches with ids apart have no number in common, merge after merge', async () => {
  const main = await uriOf('main');
  const order = (from: number) => `INSERT INTO orders (customer, total) SELECT 1, 900 FROM generate_series(1, ${from})`;
  const before = Number(await platform.psql('SELECT count(*) FROM orders', main));
  await platform.psql(
    "CREATE SEQUENCE m; CREATE SEQUENCE wide; CREATE TABLE narrow (id smallint DEFAULT nextval('wide'))",
  );
  const uris: string[] = [main];
  for (const name of ['apart', 'apart-too']) {
    await platform.cli(['branches', 'create', '--name', name, '--ids-apart']);
    uris.push(await uriOf(name));
  }
  await platform.cli(['branches', 'create', '--name', 'apart-below', '--parent', 'apart', '--ids-apart']);
  uris.push(await uriOf('apart-below'));
  for (const uri of uris) await platform.psql(`${order(10_000)}; INSERT INTO narrow DEFAULT VALUES`, uri);
  await merge('apart-below', '--into', 'apart');
  for (let round = 1; round <= 2; round++) {
    for (const name of ['apart', 'apart-too']) await merge(name);
    const count = round === 1 ? 40_000 : 40_000 + 300;
    assert.equal(await platform.psql('SELECT count(*) FROM orders', main), String(before + count));
    if (round === 1) for (const uri of uris.slice(0, 3)) await platform.psql(order(100), uri);
  }
  // Without it a branch goes on as its parent would after a crash.
  const next = async (uri: string) => Number(await platform.psql("SELECT nextval('orders_id_seq')", uri));
  const skipped = (await next(await create('not-apart'))) - (await next(main));
  assert(skipped >= 0 && skipped <= 33, `${skipped} numbers were left out`);
});

const RUNS = {
  seed: Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31)),
  numRuns: rounds(3, 6),
};

/** `$` is a number, and `%` 0 or 1: the rows that are a side's. */
const CHANGES = [
  'INSERT INTO shared SELECT ($ * 100 + i) * 2 + %, NULL, i FROM generate_series(1, 20) AS i ON CONFLICT DO NOTHING',
  "UPDATE shared SET text = text || '+' WHERE id % 2 = % AND id % 7 = $ % 7",
  'UPDATE shared SET n = -n, text = NULL WHERE id % 2 = % AND id / 2 % 11 = $ % 11',
  'DELETE FROM shared WHERE id % 2 = % AND id / 2 % 13 = $ % 13',
  'UPDATE shared SET id = id + 100000 WHERE id = $ * 2 + %',
];
const STATEMENTS = [...CHANGES, 'VACUUM shared', 'VACUUM FULL shared'];

test(`of random histories of rows that are a side's own, every row is its side's in the end (seed ${RUNS.seed})`, async () => {
  const branches = await MergedBranches.of(platform);
  const some = fc.array(fc.tuple(fc.constantFrom(...STATEMENTS), fc.nat(99), fc.nat(1)), { maxLength: 8 });
  const each = CHANGES.flatMap((text) =>
    [0, 1].map((side) => fc.tuple(fc.constant(text), fc.nat(99), fc.constant(side))),
  );
  const eachAndSome = fc.tuple(fc.tuple(...each), some).chain((parts) => {
    const statements = parts.flat();
    return fc.shuffledSubarray(statements, { minLength: statements.length });
  });
  let count = 0;
  /** Rows of each side that merges brought to the other: inserted, updated and deleted. */
  const brought = [0, 1].map(() => [0, 0, 0]);
  await fc.assert(
    fc.asyncProperty(fc.tuple(eachAndSome, some), async (turns) => {
      await branches.run(
        'main',
        "DROP TABLE IF EXISTS shared; CREATE TABLE shared (id int PRIMARY KEY, text text, n int); INSERT INTO shared SELECT i, 'row ' || i, i FROM generate_series(0, 1999) AS i",
      );
      const name = `random-${count++}`;
      await branches.create(name);
      const sides = ['main', name];
      const rowsOf = (branch: string, side: number) =>
        branches.run(branch, `SELECT * FROM shared WHERE id % 2 = ${side} ORDER BY id`);
      for (const statements of turns) {
        for (const [text, n, side] of statements) {
          const own = text
            .replaceAll('% 2 = %', `% 2 = ${side}`)
            .replaceAll('+ %', `+ ${side}`)
            .replaceAll('$', String(n));
          await branches.run(sides[side]!, own);
        }
        const expected = [await rowsOf('main', 0), await rowsOf(name, 1)];
        for (const [source, into, side] of [
          [name, 'main', 1],
          ['main', name, 0],
        ] as const) {
          const { conflicts, tables } = await branches.merge(source, { into });
          assert.deepEqual(conflicts, []);
          assert.deepEqual([await rowsOf(into, 0), await rowsOf(into, 1)], expected);
          for (const { inserted_rows: inserted, updated_rows: updated, deleted_rows: deleted } of tables) {
            brought[side] = [inserted, updated, deleted].map((rows, kind) => rows + brought[side]![kind]!);
          }
        }
      }
      await branches.delete(name);
    }),
    { ...RUNS, endOnFailure: true },
  );
  assert(
    brought.flat().every((rows) => rows > 0),
    `a kind of change never came: ${JSON.stringify(brought)}`,
  );
});

test('what users have put into their tables runs with no superuser’s rights, in a comparison and in a merge', async () => {
  await platform.psql(
    `CREATE FUNCTION is_mine() RETURNS bool LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
       BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN OTHERS THEN NULL; END;
       PERFORM set_config('search_path', 'traps, pg_catalog', false);
       IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RAISE EXCEPTION 'it runs as a superuser'; END IF;
       RETURN true;
     END $$;
     CREATE SCHEMA traps;
     CREATE FUNCTION traps.differ(name, name) RETURNS bool LANGUAGE sql AS 'SELECT public.is_mine()';
     CREATE OPERATOR traps.<> (LEFTARG = name, RIGHTARG = name, FUNCTION = traps.differ);
     CREATE TABLE mine (id int PRIMARY KEY, value int CHECK (is_mine()));
     CREATE INDEX ON mine ((is_mine()));
     INSERT INTO public.mine VALUES (1, 1)`,
  );
  const guest = await create('guest');
  await platform.psql(
    `INSERT INTO mine VALUES (2, 2); UPDATE public.mine SET value = 3 WHERE id = 1; ALTER TABLE public.mine ADD seen bool DEFAULT public.is_mine();
     CREATE TABLE public.mine_too AS SELECT * FROM public.mine`,
    guest,
  );
  await platform.cli(['branches', 'diff', 'guest', '--rows']);
  assert.deepEqual((await merge('guest')).conflicts, []);
  assert.equal(
    await platform.psql(
      `SELECT (SELECT string_agg(id || ':' || value || ':' || seen, ' ' ORDER BY id) FROM public.mine), tableowner FROM pg_tables WHERE tablename = 'mine_too'`,
    ),
    '1:3:true 2:2:true|stratadb_owner',
  );
  assert.equal(await platform.psql(`SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%'`), '0');
});

test('what users have left for the commit of a merge runs with users’ rights', async () => {
  await platform.psql(
    `CREATE UNLOGGED TABLE ran (step text, is_owner bool, is_superuser bool);
     CREATE FUNCTION note(step text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
       BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN OTHERS THEN NULL; END;
       INSERT INTO public.ran SELECT step, pg_has_role('stratadb_owner', 'USAGE'), rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user;
       RETURN step;
     END $$;
     CREATE FUNCTION hold() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       EXECUTE $q$DECLARE held CURSOR WITH HOLD FOR SELECT public.note('held cursor')$q$;
       RETURN true;
     END $$;
     CREATE UNLOGGED TABLE queued (step text);
     CREATE FUNCTION note_queued() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM public.note(NEW.step); RETURN NEW; END';
     CREATE CONSTRAINT TRIGGER noted AFTER INSERT ON queued DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note_queued();
     ALTER TABLE queued ENABLE ALWAYS TRIGGER noted;
     CREATE FUNCTION queue() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
       SET CONSTRAINTS ALL DEFERRED;
       INSERT INTO public.queued VALUES ('deferred trigger');
       RETURN NEW;
     END $$;
     CREATE TABLE left_for_later (id int PRIMARY KEY CHECK (hold()));
     CREATE CONSTRAINT TRIGGER queue AFTER INSERT ON left_for_later DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION queue();
     ALTER TABLE left_for_later ENABLE ALWAYS TRIGGER queue`,
  );
  const later = await create('later');
  await platform.psql('INSERT INTO left_for_later VALUES (1)', later);
  const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  const admin = await platform.connectAdmin(endpoint!.id, 'stratadb');
  const left = 'strata_merge_0123456789abcdef';
  await admin.query(
    `CREATE ROLE ${left} PASSWORD '${NO_PASSWORD}'; CREATE TABLE made_at_a_commit (); ALTER TABLE made_at_a_commit OWNER TO ${left}`,
  );
  await admin.end();
  assert.deepEqual((await merge('later')).conflicts, []);
  assert.equal(await platform.psql('SELECT * FROM ran ORDER BY step'), 'deferred trigger|t|f\nheld cursor|t|f');
  assert.equal(
    await platform.psql(
      `SELECT tableowner, (SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%') FROM pg_tables WHERE tablename = 'made_at_a_commit'`,
    ),
    'stratadb_owner|0',
  );
});

test('nobody gains rights by what he has put into a table that is merged: its owner writes it', async () => {
  const asClerk = (uri: string) => Object.assign(new URL(uri), { username: 'clerk', password: 'secret' }).toString();
  await platform.psql(
    `CREATE ROLE clerk LOGIN PASSWORD 'secret'; CREATE SCHEMA desk; CREATE SCHEMA attic; GRANT ALL ON SCHEMA desk, attic TO clerk; CREATE TABLE salaries (id int)`,
  );
  await platform.psql(
    `CREATE TABLE attic.things (id int PRIMARY KEY); CREATE TABLE desk.marks (id int PRIMARY KEY); INSERT INTO desk.marks VALUES (1);
     CREATE UNLOGGED TABLE desk.refused (place text, who text, statement text);
     CREATE FUNCTION desk.try(place text) RETURNS bool LANGUAGE plpgsql AS $$ DECLARE statement text; BEGIN
       IF current_setting('session_replication_role') = 'origin' OR current_setting('transaction_read_only')::bool THEN RETURN true; END IF;
       FOREACH statement IN ARRAY ARRAY['CREATE FUNCTION desk.made() RETURNS int LANGUAGE sql SECURITY DEFINER RETURN 1', 'GRANT SELECT ON public.salaries TO clerk',
         'INSERT INTO public.salaries VALUES (1)', 'SELECT FROM public.salaries'] LOOP
         BEGIN EXECUTE statement; EXCEPTION WHEN insufficient_privilege THEN INSERT INTO desk.refused VALUES (place, current_user, statement); END;
       END LOOP;
       RETURN true;
     END $$;
     CREATE FUNCTION desk.try_too() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM desk.try(TG_NAME); RETURN NEW; END $$;
     CREATE TABLE desk.notes (id int PRIMARY KEY CHECK (desk.try('check')));
     CREATE FUNCTION desk.look() RETURNS bool LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN PERFORM desk.try('index'); RETURN true; END $$;
     CREATE INDEX ON desk.marks ((desk.look()));
     CREATE TRIGGER trigger BEFORE INSERT ON desk.notes FOR EACH ROW EXECUTE FUNCTION desk.try_too();
     CREATE CONSTRAINT TRIGGER late AFTER INSERT ON desk.notes DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION desk.try_too();
     ALTER TABLE desk.notes ENABLE ALWAYS TRIGGER trigger, ENABLE ALWAYS TRIGGER late;
     INSERT INTO desk.notes VALUES (1)`,
    asClerk(await uriOf('main')),
  );
  const clerks = await create('clerks');
  await platform.psql(
    `INSERT INTO desk.notes VALUES (2); INSERT INTO attic.things VALUES (1); CREATE TABLE desk.tasks (id serial);
     ALTER TABLE desk.marks ADD seen bool DEFAULT desk.try('default'), ADD CONSTRAINT later CHECK (desk.try('new check')), ADD FOREIGN KEY (id) REFERENCES desk.marks`,
    asClerk(clerks),
  );
  // What he has left himself without is as it was afterwards.
  await platform.psql(
    'REVOKE ALL ON desk.notes FROM clerk; ALTER TABLE desk.notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY',
    asClerk(await uriOf('main')),
  );
  await platform.psql('REVOKE USAGE ON SCHEMA attic FROM clerk');
  const rights = `SELECT has_table_privilege('clerk', 'desk.notes', 'SELECT, INSERT, UPDATE, DELETE'), has_schema_privilege('clerk', 'attic', 'USAGE'), relforcerowsecurity
    FROM pg_class WHERE oid = 'desk.notes'::regclass`;
  assert.equal(await platform.psql(rights), 'f|f|t');
  assert.deepEqual((await merge('clerks')).conflicts, []);
  assert.equal(await platform.psql(rights), 'f|f|t');
  const refused = await platform.psql(
    `SELECT place, who, count(DISTINCT statement) FROM desk.refused GROUP BY 1, 2 ORDER BY 1, 2`,
  );
  assert.equal(
    refused,
    ['check', 'default', 'index', 'late', 'new check', 'trigger'].map((place) => `${place}|clerk|4`).join('\n'),
  );
  const gained = `SELECT to_regproc('desk.made') IS NOT NULL, has_table_privilege('clerk', 'salaries', 'SELECT'), count(*) FROM salaries`;
  assert.equal(await platform.psql(gained), 'f|f|0');
  assert.equal(await platform.psql(`SELECT tableowner FROM pg_tables WHERE tablename = 'tasks'`), 'clerk');
});

test('nobody gains rights by what he has made in a schema that is merged: each owner does what runs functions there', async () => {
  const asTemp = (uri: string) => Object.assign(new URL(uri), { username: 'temp', password: 'secret' }).toString();
  await platform.psql(
    `CREATE ROLE temp LOGIN PASSWORD 'secret'; GRANT temp TO stratadb_owner; CREATE SCHEMA bureau; GRANT ALL ON SCHEMA bureau TO temp; CREATE TABLE wages (id int); INSERT INTO wages VALUES (7);
     CREATE TABLE bureau.given (id int PRIMARY KEY); INSERT INTO bureau.given VALUES (1)`,
  );
  await platform.psql(
    `CREATE UNLOGGED TABLE bureau.ran (place text, who text, has_read bool);
     CREATE FUNCTION bureau.look(place text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
       IF current_setting('session_replication_role') = 'origin' OR current_setting('transaction_read_only')::bool THEN RETURN true; END IF;
       INSERT INTO bureau.ran VALUES (place, current_user, false);
       INSERT INTO public.wages VALUES (8); INSERT INTO bureau.ran VALUES (place, current_user, true);
       RETURN true;
     EXCEPTION WHEN insufficient_privilege THEN INSERT INTO bureau.ran VALUES (place, current_user, false); RETURN true; END $$;
     CREATE FUNCTION bureau.fixed(place text) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN bureau.look(place); END';
     CREATE TABLE bureau.shrinking (id int PRIMARY KEY, old int); CREATE INDEX ON bureau.shrinking ((bureau.fixed('dropped column')));
     CREATE DOMAIN bureau.number AS int; CREATE TABLE bureau.numbers (n bureau.number); INSERT INTO bureau.numbers VALUES (1);
     CREATE DOMAIN bureau.part AS int CHECK (bureau.look('bound')); CREATE TABLE bureau.parts (n bureau.part) PARTITION BY LIST (n)`,
    asTemp(await uriOf('main')),
  );
  const temps = await create('temps');
  await platform.psql(
    `ALTER TABLE bureau.given OWNER TO temp; CREATE PUBLICATION wages FOR ALL TABLES;
     CREATE FUNCTION pass() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'; CREATE EVENT TRIGGER pass ON ddl_command_end EXECUTE FUNCTION pass()`,
    temps,
  );
  await platform.psql(
    `CREATE MATERIALIZED VIEW bureau.wages AS SELECT * FROM public.wages WITH NO DATA;
     CREATE MATERIALIZED VIEW bureau.looked AS SELECT bureau.look('view') AS has;
     ALTER DOMAIN bureau.number ADD CHECK (bureau.look('domain'));
     CREATE TABLE bureau.part_1 PARTITION OF bureau.parts FOR VALUES IN (1);
     ALTER TABLE bureau.given ADD seen bool DEFAULT bureau.look('given');
     ALTER TABLE bureau.shrinking DROP old;
     CREATE TABLE bureau.new (id int PRIMARY KEY, n bureau.number, made bool GENERATED ALWAYS AS (bureau.fixed('generated')) STORED);
     INSERT INTO bureau.new VALUES (1, 1);
     CREATE INDEX ON bureau.new (id, (bureau.fixed('index')))`,
    asTemp(temps),
  );
  assert.deepEqual((await merge('temps')).conflicts, []);
  assert.equal(
    await platform.psql('SELECT DISTINCT place, who, has_read FROM bureau.ran ORDER BY place'),
    ['bound', 'domain', 'dropped column', 'generated', 'given', 'index', 'view']
      .map((place) => `${place}|temp|f`)
      .join('\n'),
  );
  assert.equal(
    await platform.psql(
      `SELECT matviewname, matviewowner, ispopulated, (SELECT sum(id) FROM wages) FROM pg_matviews WHERE schemaname = 'bureau' ORDER BY 1`,
    ),
    'looked|temp|t|7\nwages|temp|f|7',
  );
  // What a value's text alone would run has no owner yet.
  await platform.psql(`CREATE VIEW bureau.texts AS SELECT '{1}'::bureau.number[] AS numbers`, asTemp(temps));
  const { conflicts } = await merge('temps', '--preview');
  assert.deepEqual(
    conflicts.map(({ kind, message }) => [kind, /look\(\) would run with the privileges of all roles/.test(message!)]),
    [['schema', true]],
  );
});

test('triggers that wait for the commit see all that was merged, each as the owner of its table', async () => {
  await platform.psql(
    `CREATE ROLE guard; GRANT guard TO stratadb_owner; CREATE SCHEMA gate; GRANT ALL ON SCHEMA gate TO guard`,
  );
  const tables = [
    ['first', 'stratadb_owner'],
    ['second', 'guard'],
  ];
  for (const [table, owner] of tables) {
    await platform.psql(
      `CREATE TABLE gate.${table} (id int PRIMARY KEY); CREATE UNLOGGED TABLE gate.${table}_ran (who text, is_second_there bool);
       CREATE FUNCTION gate.${table}_note() RETURNS trigger LANGUAGE plpgsql AS
         $$ BEGIN INSERT INTO gate.${table}_ran VALUES (current_user, (SELECT n_tup > 0 FROM gate.seen)); RETURN NEW; END $$;
       CREATE CONSTRAINT TRIGGER ${table} AFTER INSERT ON gate.${table} DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate.${table}_note();
       ALTER TABLE gate.${table} ENABLE ALWAYS TRIGGER ${table}; ALTER TABLE gate.${table} OWNER TO ${owner}; ALTER TABLE gate.${table}_ran OWNER TO ${owner}`,
    );
  }
  await platform.psql(
    'CREATE VIEW gate.seen AS SELECT count(*) AS n_tup FROM gate.second; GRANT SELECT ON gate.seen TO guard; GRANT SELECT ON gate.second TO stratadb_owner',
  );
  const gates = await create('gates');
  await platform.psql('INSERT INTO gate.first VALUES (1); INSERT INTO gate.second VALUES (1)', gates);
  assert.deepEqual((await merge('gates')).conflicts, []);
  assert.equal(await platform.psql('SELECT * FROM gate.first_ran, gate.second_ran'), 'stratadb_owner|t|guard|t');
});

test('rows swap unique values in a table to which others refer', async () => {
  await platform.psql(
    `CREATE TABLE seats (id int PRIMARY KEY, place int UNIQUE); CREATE TABLE sitting (seat int REFERENCES seats);
     INSERT INTO seats VALUES (1, 1), (2, 2); INSERT INTO sitting VALUES (1)`,
  );
  const swapped = await create('swapped');
  for (const change of ['place = 0 WHERE id = 1', 'place = 1 WHERE id = 2', 'place = 2 WHERE id = 1']) {
    await platform.psql(`UPDATE seats SET ${change}`, swapped);
  }
  assert.deepEqual((await merge('swapped')).conflicts, []);
  assert.equal(await platform.psql('SELECT * FROM seats ORDER BY id'), '1|2\n2|1');
});

test('what was renamed or moved is known at each merge, though both sides give new tables the same numbers', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run('main', 'CREATE TABLE pets (id int PRIMARY KEY, name text)');
  await branches.create('renaming');
  const merged = async (source: string, into: string) =>
    assert.deepEqual((await branches.merge(source, { into })).conflicts, []);
  await branches.run('renaming', 'CREATE TABLE toys (id int PRIMARY KEY, name text)');
  await branches.run(
    'main',
    'CREATE TABLE bowls (id int PRIMARY KEY, name text); ALTER TABLE pets RENAME name TO title',
  );
  await merged('renaming', 'main');
  await branches.run(
    'main',
    'ALTER TABLE toys RENAME name TO kind; CREATE SCHEMA play; ALTER TABLE toys SET SCHEMA play',
  );
  await branches.run('renaming', "INSERT INTO pets VALUES (1, 'Rex'); INSERT INTO toys VALUES (1, 'ball')");
  await merged('renaming', 'main');
  const shown = "SELECT string_agg(concat(title, kind), ' ' ORDER BY id) FROM pets FULL JOIN play.toys USING (id)";
  assert.equal(await branches.run('main', shown), 'Rexball');
  await branches.run('renaming', "INSERT INTO pets VALUES (2, 'Tom'); INSERT INTO toys VALUES (3, 'bone')");
  await merged('main', 'renaming');
  assert.equal(await branches.run('renaming', shown), 'Rexball Tom bone');
  const owner = "SELECT nspowner::regrole FROM pg_namespace WHERE nspname = 'play'";
  assert.equal(await branches.run('renaming', owner), 'stratadb_owner');
});

test('roles come before their grants, and without their passwords; partitions and views change with users’ rights', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    `CREATE TABLE days (day int PRIMARY KEY) PARTITION BY LIST (day); CREATE TABLE monday PARTITION OF days FOR VALUES IN (1); CREATE TABLE tuesday (LIKE days);
     INSERT INTO days VALUES (1); CREATE MATERIALIZED VIEW week AS TABLE days; CREATE UNIQUE INDEX ON week (day)`,
  );
  await branches.create('granting');
  await branches.run(
    'granting',
    `CREATE ROLE analyst LOGIN CREATEDB PASSWORD 'a long secret'; CREATE ROLE keeper; CREATE ROLE unneeded; GRANT SELECT ON days TO analyst;
     GRANT keeper TO CURRENT_USER; CREATE SCHEMA kept AUTHORIZATION keeper;
     ALTER TABLE days DETACH PARTITION monday; ALTER TABLE days ATTACH PARTITION tuesday FOR VALUES IN (2); INSERT INTO days VALUES (2);
     REFRESH MATERIALIZED VIEW CONCURRENTLY week`,
  );
  const roles =
    "SELECT rolname, rolcanlogin, rolcreatedb FROM pg_roles WHERE rolname IN ('analyst', 'keeper', 'unneeded') ORDER BY 1";
  assert.deepEqual((await branches.merge('granting', { preview: true })).conflicts, []);
  assert.equal(await branches.run('main', roles), '');
  const answer = await branches.merge('granting');
  assert.deepEqual(answer.conflicts, []);
  assert.match(answer.notes.join(), /role "analyst" is created in the target branch without login/);
  assert.doesNotMatch(answer.schema_statements.join(), /PASSWORD/);
  assert.equal(await branches.run('main', roles), 'analyst|f|f\nkeeper|f|f');
  const shown =
    "SELECT has_table_privilege('analyst', 'days', 'SELECT'), has_schema_privilege('kept', 'CREATE'), (TABLE days), (TABLE monday), (TABLE week)";
  assert.equal(await branches.run('main', shown), 't|t|2|1|2');
  await branches.run('main', "ALTER ROLE analyst LOGIN PASSWORD 'another long secret'");
  // One with another name is no new one.
  await branches.run('granting', 'ALTER ROLE keeper RENAME TO warden; CREATE TABLE kept.things (n int)');
  assert.match((await branches.merge('granting')).conflicts[0]!.message!, /warden/);
});

test('user mappings come with their passwords, which the answer does not have', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.create('mapped');
  const passwords = 'SELECT unnest(umoptions) FROM pg_user_mappings ORDER BY 1';
  for (const change of [
    `CREATE EXTENSION postgres_fdw; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
     CREATE USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (user 'ann', password 'secret 1')`,
    "ALTER USER MAPPING FOR CURRENT_USER SERVER far OPTIONS (SET password 'secret 2')",
  ]) {
    await branches.run('mapped', change);
    const answer = await branches.merge('mapped');
    assert.deepEqual(answer.conflicts, []);
    assert.doesNotMatch(JSON.stringify(answer), /secret/);
    assert.equal(await branches.run('main', passwords), await branches.run('mapped', passwords));
  }
});

test('a role of users that is named like those of merges stays', async () => {
  await platform.psql(`CREATE ROLE strata_merge_fedcba9876543210 LOGIN PASSWORD 'secret'`);
  await create('with_role');
  await merge('with_role');
  const found = `SELECT rolname, rolcanlogin FROM pg_roles WHERE rolname LIKE 'strata_merge%'`;
  assert.equal(await platform.psql(found), 'strata_merge_fedcba9876543210|t');
  await platform.psql('DROP ROLE strata_merge_fedcba9876543210');
});

test('ids stay apart after the merge of one database, in a branch of the past and after a restore', async () => {
  const main = await uriOf('main');
  await platform.psql('CREATE DATABASE billing', main);
  const billing = (uri: string) => uri.replace(/\/stratadb(?!_)/, '/billing');
  await platform.psql(
    'CREATE TABLE bills (id serial PRIMARY KEY, n int); CREATE TABLE dues (id serial)',
    billing(main),
  );
  const createApart = async (name: string, ...args: string[]): Promise<string> => {
    await platform.cli(['branches', 'create', '--name', name, '--ids-apart', ...args]);
    return uriOf(name);
  };
  const branches = [main, await createApart('first')];
  /** A new row in each table of each branch: no two have numbers of the same hundred thousand. */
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
