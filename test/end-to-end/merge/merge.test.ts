/**
 * Tests `strata branches merge`: the changes of both branches are combined, and no change in the target is lost
 * silently.
 */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { MergedBranches } from './merged-branches.ts';
import { counts, kinds, startShop } from './shop.ts';

const { platform, uriOf, create, merge } = await startShop();

test('a merge combines the row changes of both branches cell by cell', async () => {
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
    `UPDATE customers SET email = 'ours@example.com' WHERE id = 1; UPDATE customers SET name = 'ours' ` +
      `WHERE id = 5; INSERT INTO log VALUES ('ours')`,
    main,
  );
  const preview = await merge('dev', '--preview');
  assert.deepEqual(counts(preview), { customers: [1, 4, 1], orders: [1, 0, 3], log: [2, 0, 1] });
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
  // This INSERT must not fail: after the merge, the sequence must return an ID that neither branch has used.
  await platform.psql('INSERT INTO orders (customer, total) VALUES (1, 1)', main);
  // Repeating a merge must change nothing. After a merge, the source's merged state is the new merge base, for later
  // merges in either direction.
  assert.match((await platform.cli(['branches', 'merge', 'dev'])).stdout, /main already has all changes from dev/);
  await platform.psql("UPDATE customers SET name = 'later' WHERE id = 2", main);
  await platform.psql("UPDATE customers SET name = 'later too' WHERE id = 3", dev);
  assert.deepEqual(counts(await merge('dev')), { customers: [0, 1, 0] });
  await merge('main', '--into', 'dev');
  assert.equal(await platform.psql(shown, dev), await platform.psql(shown, main));
  assert.match(await platform.psql(shown, dev), /2\|later\|/);
});

test('a merge with conflicts reports all of them and changes nothing; rules resolve them', async () => {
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
  // Vacuum first, so that the check below finds no WAL from the preview. Otherwise its reads could prune pages, which
  // writes WAL records.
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
    'SELECT id, name, visits, updated_at::date FROM customers WHERE id IN (10, 11, 12, 13, 3000, 3001, ' +
    '3002) ORDER BY id';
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

test('--rule overrides the rules in a file, and rules that match nothing are reported', async () => {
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

test('merge conflicts return 409 with both LSNs, and a truncated list has the total count', async () => {
  const branches = await MergedBranches.of(platform);
  await branches.run(
    'main',
    'CREATE TABLE crowd (id int PRIMARY KEY, n int); INSERT INTO crowd SELECT generate_series(0, 1200); ' +
      'CREATE TABLE fans (id int PRIMARY KEY, of int REFERENCES crowd)',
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

test('a merge at previewed LSNs fails if a branch changed, but not after VACUUM or a suspend', async () => {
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

test('a merge deletes rows whose pages VACUUM has truncated since the previous merge', async () => {
  const main = await uriOf('main');
  await platform.psql('CREATE TABLE events (id int PRIMARY KEY, text text)', main);
  const dev = await create('cut');
  await platform.psql("INSERT INTO events SELECT i, 'event ' || i FROM generate_series(1, 2000) AS i", dev);
  await merge('cut');
  await platform.psql('DELETE FROM events WHERE id > 100', dev);
  await platform.psql('VACUUM events', dev);
  assert.deepEqual(counts(await merge('cut')), { events: [0, 0, 1900] });
  assert.equal(await platform.psql('SELECT count(*) FROM events', main), '100');
});
