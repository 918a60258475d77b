/** Tests the history of a branch that follows a source. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { historyOf, summaryOf } from '../branches/history-api.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';

const SCHEMA = `CREATE TABLE orders (id int PRIMARY KEY, price int) WITH (autovacuum_enabled = off);
  INSERT INTO orders SELECT i, i FROM generate_series(1, 500) i;
  CREATE TABLE log (line text); INSERT INTO log VALUES ('a'), ('b')`;

let platform: TestPlatform;
before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

async function follow(source: FollowedSource, method: 'logical' | 'physical') {
  await source.sql(SCHEMA);
  const body = { follow: { name: method, method, connection_string: source.url() } };
  const followed = new FollowedProject(platform, (await request(platform, 'POST /follows', { body })).follow);
  await followed.until('the copy is complete', (each) => each.copied_at !== undefined);
  const caughtUp = async () => followed.applied(await source.sql('SELECT pg_current_wal_flush_lsn()'));
  return { history: historyOf(platform, followed.params), caughtUp };
}

test("the logical method shows the source's times, keeps a large transaction apart, and marks mixed entries", async () => {
  await using source = await FollowedSource.create({ settings: { track_commit_timestamp: 'on' } });
  const { history, caughtUp } = await follow(source, 'logical');
  const insert = (id: number): string => `INSERT INTO orders VALUES (${id}, 1)`;
  // Stop the worker, so that these commits arrive together, and well after their time.
  const worker = platform.descendants().find(({ command }) => /follow-worker\.[jt]s$/.test(command))!;
  const inOneBatch = async (statements: readonly string[], meanwhile?: () => Promise<void>) => {
    process.kill(worker.pid, 'SIGSTOP');
    try {
      for (const sql of statements) await source.sql(sql);
      await meanwhile?.();
    } finally {
      process.kill(worker.pid, 'SIGCONT');
    }
    await caughtUp();
  };
  const early = [insert(501), insert(502), 'UPDATE orders SET price = 0 WHERE id <= 500'];
  await inOneBatch([...early, insert(503), insert(504), 'SELECT pg_sleep(3)'], async () => {
    assert.match(String((await history.page()).notes), /so the source's commits since .* may be missing/);
  });
  const timeOf = (id: number) =>
    source.sql(`SELECT to_char(pg_xact_commit_timestamp(xmin) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')
      FROM orders WHERE id = ${id}`);
  const time = await timeOf(1);
  const [mistake] = await history.list({ order: 'largest', limit: 1 });
  assert.equal(summaryOf(mistake!), 'orders +0 ~500 -0');
  assert.deepEqual([mistake!.committed_at, mistake!.source!.is_mixed], [time, false]);
  assert(Date.parse(mistake!.source!.applied_at) >= Date.parse(time) + 500);
  assert.deepEqual(await history.list({ since: time, until: time }), [mistake]);
  const others = (await history.list({ min_rows: 1 })).filter(({ id }) => id !== mistake!.id);
  assert.equal(
    others.reduce((sum, { rows }) => sum + rows, 0),
    4,
  );
  assert(others.length > 2, 'the small transactions of a small batch have their own entries');
  for (const { rows, source } of others) assert.deepEqual([source!.commit_count, source!.is_mixed], [rows, rows > 1]);
  const { versions } = await history.row('orders', '7');
  assert.deepEqual(
    versions.map(({ commit }) => commit?.committed_at),
    [time, undefined],
  );

  // These are too many for entries of their own. Each changes a row of its own, and the row 1.
  await inOneBatch([
    `DO $$ BEGIN FOR i IN 101 .. 300 LOOP UPDATE orders SET price = i WHERE id IN (1, i); COMMIT; END LOOP; END $$`,
  ]);
  const batches = await history.list({ limit: 200 });
  const batch = batches.reduce((a, b) => (b.source!.commit_count! > a.source!.commit_count! ? b : a));
  const { source_commits: sources = [], rows } = await history.show(batch.id);
  assert.equal(sources.length, batch.source!.commit_count);
  const revert = (...args: string[]) =>
    platform.cli(['revert', batch.id, '--project', 'logical', '--script', '--table', 'orders', '--theirs', ...args]);
  const [key] = /\b[12]\d\d\b/.exec(JSON.stringify(rows.databases.flatMap(({ tables }) => tables)[0]!.rows.at(-2)))!;
  assert.doesNotMatch((await revert('--key', key)).stdout, /commits of the source/);
  const named = new RegExp(`what ${sources.length} commits of the source did .* transaction ${sources[0]!.xid} at`);
  assert.match(await failure(revert('--key', '1')), new RegExp(`${named.source}.*--accept-other-commits`, 's'));
  assert.match((await revert('--key', '1', '--accept-other-commits')).stdout, named);
  const range = ['--since', sources.at(-1)!.committed_at, '--table', 'orders', '--key', '1'];
  const refused = await failure(platform.cli(['revert', '--project', 'logical', '--script', ...range]));
  assert.match(refused, new RegExp(`begins before the range, .* transaction ${sources[0]!.xid} at`));

  await source.sql(`UPDATE log SET line = 'c' WHERE line = 'a'`);
  await caughtUp();
  const [copy] = await history.list({ table: 'log' });
  assert.deepEqual([copy!.source!.copied_tables, copy!.source!.is_mixed], [1, true]);
  assert.match(
    (await platform.cli(['history', '--project', 'logical'])).stdout,
    /public\.log .*\(new copy of 1 table\)/,
  );
});

test('the physical method counts the rows of full-page writes, and finds their deletions', async () => {
  await using source = await FollowedSource.create({ version: Number(process.env['STRATA_TEST_PG_VERSION'] || 17) });
  const { history, caughtUp } = await follow(source, 'physical');
  for (const sql of ['DELETE FROM orders WHERE id = 7', 'UPDATE orders SET price = 0 WHERE id % 100 = 0']) {
    await source.sql('CHECKPOINT', 'postgres');
    await source.sql(sql);
  }
  await caughtUp();
  assert.deepEqual((await history.list({ table: 'orders' })).map(summaryOf), ['orders +0 ~5 -0', 'orders +0 ~0 -1']);
  const { versions } = await history.row('orders', '7', { db_name: 'shop' });
  assert.deepEqual(
    versions.map(({ change }) => change),
    ['delete', 'earlier'],
  );

  // A lock and a deletion in different subtransactions leave a multixact in the row.
  const client = await source.connect();
  await client.query('BEGIN; SELECT FROM orders WHERE id = 8 FOR SHARE');
  await source.sql('CHECKPOINT', 'postgres');
  await client.query('SAVEPOINT s; DELETE FROM orders WHERE id = 8; COMMIT').finally(() => client.end());
  await caughtUp();
  const [newest] = await history.list({ table: 'orders' });
  const [deletion] = (await history.row('orders', '8', { db_name: 'shop' })).versions;
  assert.deepEqual([summaryOf(newest!), deletion?.commit?.id], ['orders +0 ~0 -1', newest!.id]);
});
