/**
 * Tests the history of a branch that follows a source. Repair scripts run on the source, which must then equal a twin
 * that never ran the mistakes.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { noPsql } from '../../clients/programs.ts';
import { rounds, scaled, slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { historyOf, summaryOf } from '../branches/history-api.ts';
import { lastCommitOf, LOSSES, ROW_MISTAKES, runRound, SCHEMA } from '../merge/mistakes.ts';
import { failure, FollowedProject, request } from './followed-platform.ts';

const ORDERS = `CREATE TABLE orders (id int PRIMARY KEY, price int) WITH (autovacuum_enabled = off);
  INSERT INTO orders SELECT i, i FROM generate_series(1, 500) i;
  CREATE TABLE log (line text); INSERT INTO log VALUES ('a'), ('b')`;

let platform: TestPlatform;
before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

async function follow(source: FollowedSource, method: 'logical' | 'physical') {
  await source.sql(ORDERS);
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

for (const method of ['logical', 'physical'] as const) {
  test(
    `a repair script reverts a commit of a source that is followed by the ${method} method`,
    method === 'logical' ? scaled(noPsql) : slow(noPsql),
    async () => {
      await using source = await FollowedSource.create({ settings: { max_prepared_transactions: '2' } });
      await source.sql('GRANT SET ON PARAMETER session_replication_role TO rds_superuser', 'postgres');
      await source.sql('CREATE DATABASE twin');
      for (const database of ['shop', 'twin']) await source.sql(SCHEMA, 'app', database);
      const follow = ['follow', '--yes', '--from', source.url(), '--name', `repaired-${method}`, '--method', method];
      const prod = new FollowedProject(platform, await platform.cliJson<Follow>(follow));
      const caughtUp = async () => prod.applied(await source.sql('SELECT pg_current_wal_flush_lsn()'));
      const scope = ['--project', prod.id];
      // psql stops reading at the first error. A long script on its standard input would then fail with EPIPE.
      const file = join(platform.dataDir, 'repair.sql');
      const psql = (script: string) => {
        writeFileSync(file, script);
        execFileSync('psql', ['-X', '-q', '-f', file, source.url()], { stdio: 'pipe' });
      };

      // An odd round commits its mistake in two phases.
      for (let number = 1; number <= rounds(1, 10); number++) {
        await runRound({
          ...{ number, mayPrepare: true, mistakes: [...ROW_MISTAKES, ...(method === 'physical' ? LOSSES : [])] },
          ...{ connect: () => source.connect(), connectTwin: () => source.connect('app', 'twin') },
          around: method === 'logical' ? caughtUp : undefined,
          revert: async () => {
            await caughtUp();
            const id = await lastCommitOf(platform, 'mistakes', scope);
            assert.match(await failure(platform.cli(['revert', id, ...scope])), /write a repair script/);
            const { stdout: script } = await platform.cli(['revert', id, ...scope, '--script']);
            psql(script);
            assert.throws(() => psql(script), /no longer as expected|already exists|violates/);
          },
        });
      }

      const asApp = (sql: string) => source.sql(sql, 'app');
      await asApp('CREATE TABLE counters (id int PRIMARY KEY, hits int); INSERT INTO counters VALUES (1, 10)');
      await caughtUp();
      await asApp('UPDATE counters SET hits = hits + 100');
      await caughtUp();
      const id = await lastCommitOf(platform, 'counters', scope);
      await asApp('UPDATE counters SET hits = hits + 1');
      await caughtUp();
      const selection = ['--table', 'counters', '--key', '1', '--rule', 'counters.hits=sum'];
      const write = (...flags: string[]) => platform.cli(['revert', id, ...scope, ...selection, '--script', ...flags]);
      const { stdout: stale } = await write();
      await asApp('UPDATE counters SET hits = hits + 1');
      await caughtUp();
      assert.throws(() => psql(stale), /no longer as expected/);
      assert.match(await failure(write()), /the rule sum could repeat the changes .* with --confirm-unreverted/s);
      const { stdout: script } = await write('--confirm-unreverted');
      psql(script);
      assert.throws(() => psql(script), /no longer as expected/);
      await caughtUp();
      assert.match(await failure(write()), /the rule sum could repeat the changes/);
      assert.equal(await asApp('SELECT hits FROM counters'), '12');
      await platform.cli(['follow', 'stop', prod.id, '--yes']);
    },
  );
}
