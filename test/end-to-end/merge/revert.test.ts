/** Tests `strata revert` as people and agents use it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ReviewAnswer, RevertAnswer } from '../../../src/api/v2/merges.ts';
import { Agent } from '../agents/agent.ts';
import { failure } from '../follow/followed-platform.ts';
import { lastCommitOf } from './mistakes.ts';
import { counts, kinds, startShop } from './shop.ts';

const { platform, create, merge } = await startShop();
const revert = (...args: string[]) => platform.cliJson<RevertAnswer>(['revert', ...args]);
const refusal = (...args: string[]) => failure(platform.cli(['revert', ...args]));
const TOTALS = `SELECT string_agg(total::text, ' ' ORDER BY id) FROM orders WHERE id <= 3`;

async function mistake(table: string, sql: string): Promise<string> {
  await platform.psql(sql);
  return lastCommitOf(platform, table);
}

test('a revert reports later changes of the same values as conflicts, and can be undone', async () => {
  const id = await mistake('orders', 'UPDATE orders SET total = 0');
  await platform.psql('UPDATE orders SET total = 77 WHERE id = 1; UPDATE orders SET customer = 9 WHERE id = 2');
  const preview = await revert(id, '--preview');
  assert.deepEqual([kinds(preview), preview.commit_ids], [['update_update orders total'], []]);
  assert.match(await refusal(id), /base: 0, ours: 77, theirs: 1\n[^]*1 conflict: nothing was reverted/);
  assert.equal(await platform.psql(TOTALS), '77 0 0');

  const { stdout } = await platform.cli(['revert', id, '--resolve', `${preview.conflicts[0]!.id}=ours`]);
  assert.equal(await platform.psql(`${TOTALS}; SELECT customer FROM orders WHERE id = 2`), '77 2 3\n9');
  await platform.cli(/^to undo: strata (.*)$/m.exec(stdout)![1]!.split(' '));
  assert.equal(await platform.psql(TOTALS), '77 0 0');
  assert.deepEqual(counts(await revert(id, '--theirs')), { orders: [0, 300, 0] });
  assert.match((await platform.cli(['revert', id])).stdout, /^nothing to revert/);
  assert.deepEqual(await platform.cliJson(['branches', 'merges']), []);
  assert.match((await platform.cli(['history', '--limit', '1'])).stdout, /public\.orders ~300 \(revert by .+\)/);
});

test('a revert does not remove a row that a later row references', async () => {
  const id = await mistake('customers', `INSERT INTO customers VALUES (5000, 'wrong')`);
  await platform.psql('INSERT INTO orders VALUES (5000, 5000, 1)');
  assert.match(await refusal(id, '--theirs'), /foreign_key public.orders/);
  await platform.psql('DELETE FROM orders WHERE id = 5000');
  assert.deepEqual(counts(await revert(id)), { customers: [0, 0, 1], log: [0, 0, 1] });
});

test('a time range can be reverted for some tables and rows only', async () => {
  const now = async (): Promise<string> => {
    await sleep(5);
    const time = new Date().toISOString();
    return sleep(5, time);
  };
  const since = await now();
  await platform.psql('UPDATE orders SET total = total + 10');
  await platform.psql('UPDATE orders SET total = total + 10; UPDATE customers SET visits = 0 WHERE id = 1');
  const range = ['--since', since, '--until', await now(), '--table', 'orders'];
  await platform.psql('UPDATE orders SET total = total + 100 WHERE id = 3');
  await revert(...range, '--where', 'id = 3', '--rule', 'orders.total=sum');
  assert.match(await refusal(...range, '--key', '3', '--rule', 'orders.total=sum'), /could repeat .* public.orders/);
  await revert(...range, '--key', '1');
  assert.equal(await platform.psql(TOTALS), '1 22 103');
  await revert(...range, '--where', 'total = 22 AND id < 10');
  assert.equal(await platform.psql(`${TOTALS}; SELECT visits FROM customers WHERE id = 1`), '1 2 103\n0');
  assert.match(await refusal(...range, '--table', 'nothing'), /table "nothing" does not exist/);
  const open = ['--since', await now(), '--until', '2999-01-01T00:00Z'];
  await platform.psql('UPDATE orders SET total = 0 WHERE id = 1');
  assert.deepEqual(counts(await revert(...open)), { orders: [0, 1, 0] });
});

test("a preview keeps Postgres' hint that it cannot connect to other servers", async () => {
  await platform.psql('CREATE EXTENSION dblink; CREATE TABLE linked (id int PRIMARY KEY)');
  const id = await mistake('linked', 'INSERT INTO linked VALUES (1)');
  const where = `dblink_connect('${platform.connectionString}') = 'OK'`;
  assert.match(await refusal(id, '--preview', '--table', 'linked', '--where', where), /connect(ions)? .*other servers/);
  await platform.psql('DROP EXTENSION dblink; DROP TABLE linked');
});

test('the revert of TRUNCATE advances the sequence that it restarted, also for one table', async () => {
  const id = await mistake('orders', 'TRUNCATE orders RESTART IDENTITY');
  assert.deepEqual(counts(await revert(id, '--table', 'orders')), { orders: [300, 0, 0] });
  assert.equal(await platform.psql('INSERT INTO orders (customer) VALUES (1) RETURNING id > 300'), 't');
});

test('a second revert does not silently repeat changes without a key, or an increment', async () => {
  await platform.psql('CREATE TABLE lines (n int); INSERT INTO lines VALUES (1), (2)');
  const id = await mistake('lines', 'INSERT INTO lines TABLE lines');
  await revert(id);
  assert.match(await refusal(id), /has already made some of the same changes/);
  await revert(id, '--theirs');
  assert.equal(await platform.psql('SELECT count(*) FROM lines'), '2');

  const visit = 'UPDATE customers SET visits = visits + 5 WHERE id = 9';
  const sum = [await mistake('customers', visit), '--rule', 'customers.visits=sum'];
  await platform.psql(visit);
  const { commit_ids: ids } = await revert(...sum);
  assert.match(await refusal(...sum), new RegExp(`could repeat the changes of the revert ${ids[0]}`));
  await revert(...ids);
  await revert(...sum);
  assert.equal(await platform.psql('SELECT visits FROM customers WHERE id = 9'), '15');
});

test('an increment is not removed again after its revert was merged from a child, unless that is undone', async () => {
  const visit = 'UPDATE customers SET visits = visits + 5 WHERE id = 8';
  const sum = [await mistake('customers', visit), '--rule', 'customers.visits=sum'];
  await platform.psql(visit);
  await create('counted');
  await revert(...sum, '--branch', 'counted');
  await merge('counted');
  assert.match(await refusal(...sum), /could repeat the changes of the revert/);
  await merge('counted', '--undo');
  await revert(...sum);
  assert.equal(await platform.psql('SELECT visits FROM customers WHERE id = 8'), '15');
});

test('a revert is not repeated by one that runs at the same time, nor by the undo of the reverted merge', async () => {
  await platform.psql('CREATE TABLE marks (n int); INSERT INTO marks VALUES (1), (2)');
  const id = await mistake('marks', 'DELETE FROM marks');
  await Promise.all([revert(id, '--ours'), revert(id, '--ours')]);
  assert.equal(await platform.psql('SELECT count(*) FROM marks'), '2');

  await platform.psql('DELETE FROM marks', await create('unmarked'));
  await merge('unmarked');
  await revert(await lastCommitOf(platform, 'marks'));
  assert.match(await failure(platform.cli(['branches', 'merge', 'unmarked', '--undo'])), /has already made some/);
  await merge('unmarked', '--undo', '--ours');
  assert.equal(await platform.psql('SELECT count(*) FROM marks'), '2');
});

test('dropped columns return although newer rows have no value, and a detached partition does too', async () => {
  await platform.psql(`CREATE TABLE parts (id int PRIMARY KEY, name text NOT NULL) PARTITION BY RANGE (id);
    CREATE TABLE all_parts PARTITION OF parts DEFAULT; INSERT INTO parts VALUES (1, 'a');
    CREATE TABLE kinds (id serial PRIMARY KEY, name text NOT NULL); INSERT INTO kinds (name) VALUES ('b');
    CREATE TABLE uses (kind int REFERENCES kinds); INSERT INTO uses VALUES (1)`);
  const id = await mistake('parts', 'ALTER TABLE parts DROP name; ALTER TABLE kinds DROP id CASCADE');
  await platform.psql(`INSERT INTO parts VALUES (2); INSERT INTO kinds VALUES ('c')`);
  assert.match((await revert(id)).notes.join(), /parts.name: the column returns without its NOT NULL constraint/);
  assert.equal(
    await platform.psql('TABLE parts ORDER BY id; SELECT id FROM kinds ORDER BY name LIMIT 1'),
    '1|a\n2|\n1',
  );
  const { warnings } = await revert(await mistake('all_parts', 'ALTER TABLE parts DETACH PARTITION all_parts'));
  assert.deepEqual(
    warnings.filter(({ kind }) => kind === 'drop'),
    [],
  );
});

test('an enum label that later rows use is not removed', async () => {
  await platform.psql(`CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE moods (mood mood)`);
  const id = await mistake('moods', `ALTER TYPE mood ADD VALUE 'glad'; INSERT INTO moods VALUES ('calm')`);
  await platform.psql(`INSERT INTO moods VALUES ('glad')`);
  const message = await refusal(id);
  assert.match(message, /"glad": update or delete the rows that have this value/);
  assert.doesNotMatch(message, /pgdelta/);
});

test('a column of a table without a key returns without the rows that were deleted since', async () => {
  await platform.psql(`CREATE TABLE pairs (n int, name text); INSERT INTO pairs VALUES (1, 'a'), (2, 'b'), (3, 'c')`);
  const id = await mistake('pairs', 'ALTER TABLE pairs DROP name');
  await platform.psql('DELETE FROM pairs WHERE n = 2; UPDATE pairs SET n = 4 WHERE n = 3');
  await revert(id, '--ours');
  assert.equal(await platform.psql('TABLE pairs ORDER BY n'), '1|a\n4|');
});

test('a revert succeeds while clients write its rows in the opposite order, and keeps their writes', async () => {
  await platform.psql(`CREATE TABLE prices (id int PRIMARY KEY, price int, hits int DEFAULT 0);
    INSERT INTO prices SELECT i, i FROM generate_series(1, 20000) AS i; CREATE TABLE offers (LIKE prices INCLUDING ALL);
    INSERT INTO offers VALUES (1, 1), (2, 2)`);
  const id = await mistake('prices', 'UPDATE prices SET price = 0; UPDATE offers SET price = 0');
  let [isDone, count] = [false, 0];
  const writers = [1, 2].map(async (own) => {
    const client = await platform.connect();
    const hit = (table: string, key: number) => `UPDATE ${table} SET hits = hits + 1 WHERE id = ${key}`;
    const steps = [hit('offers', own), hit('prices', 20000 - own), 'SELECT pg_sleep(0.02)', hit('prices', own)];
    for (; !isDone; count += 2) await client.query(steps.join(';'));
    await client.end();
  });
  await Promise.all([revert(id).finally(() => (isDone = true)), ...writers]);
  assert.equal(await platform.psql('SELECT sum(hits), bool_and(price = id) FROM prices'), `${count}|t`);
});

test("an agent reverts a parent's commit on its own branch, and a maintainer reviews that", async () => {
  const commitId = await mistake('customers', 'DELETE FROM customers WHERE id = 2');
  const { key } = await platform.cliJson<{ key: string }>(['api-keys', 'create', 'agent', '--sandbox', 'main']);
  await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, key);
  assert.match((await agent.try('revert_commit', { branchId: 'main', commitId })).message, /read-only for you/);
  await agent.call('create_branch', { branchName: 'repair' });
  const { commit_ids: ids } = await agent.call<RevertAnswer>('revert_commit', { branchId: 'repair', commitId });
  assert.equal(ids.length, 1);
  await agent.call('request_merge', { branchId: 'repair', title: 'Bring back customer 2' });
  const review = await platform.cliJson<ReviewAnswer>(['merge-requests', 'review', '1']);
  assert.deepEqual(counts(review), { customers: [1, 0, 0], orders: [3, 0, 0] });
  await platform.cli(['merge-requests', 'approve', '1', '--review', review.review_id!]);
  assert.equal(await platform.psql('SELECT count(*) FROM orders WHERE customer = 2'), '3');
});

test('a time range before the point of a restore can be reverted', async () => {
  const uri = await create('restored');
  const run = (sql: string) => platform.psql(sql, uri);
  const since = await run('SELECT now()');
  await run(`UPDATE customers SET name = 'wrong' WHERE id = 5`);
  const until = await run('SELECT now()');
  await run('UPDATE customers SET visits = 1 WHERE id = 5');
  await platform.cli(['branches', 'restore', 'restored', '--at', await run('SELECT now()')]);
  await revert('--branch', 'restored', '--since', since, '--until', until);
  assert.equal(await run('SELECT name, visits FROM customers WHERE id = 5'), 'name 5|1');
});

test('a commit of another branch, or one that a restore has removed, is rejected', async () => {
  const uri = await create('dev');
  await platform.psql('UPDATE orders SET total = 0', uri);
  const id = await lastCommitOf(platform, 'orders', ['dev']);
  assert.match(await refusal(id), /is not in the retained history of branch main/);
  await platform.cli(['branches', 'reset', 'dev']);
  assert.match(await refusal(id, '--branch', 'dev'), /a restore has already removed/);
  assert.match(await refusal('yesterday'), /invalid commit ID "yesterday"/);
  assert.match(await refusal(), /specify either a commit ID/);
});
