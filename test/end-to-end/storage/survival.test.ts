/** Checks that committed data survives the crash of any process, or of all of them. */
import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isSlowRun, scaled } from '../../extent.ts';
import { isAlive, kill, QUORUM, TestPlatform, waitUntil } from '../../harness/platform.ts';

const SCALE = Number(process.env['STRATA_TEST_PGBENCH_SCALE'] ?? (isSlowRun ? 10 : 1));
const SECONDS = Number(process.env['STRATA_TEST_PGBENCH_SECONDS'] ?? (isSlowRun ? 10 : 3));

/**
 * Reads the sums of pgbench's invariant: every transaction adds the same delta to one account, one teller, one branch
 * and the history.
 */
async function balances(platform: TestPlatform, connectionString?: string): Promise<string> {
  return platform.psql(
    `SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
            (SELECT sum(bbalance) FROM pgbench_branches), (SELECT coalesce(sum(delta), 0) FROM pgbench_history),
            (SELECT count(*) FROM pgbench_history)`,
    connectionString,
  );
}

function assertBalanced(line: string): number {
  const [accounts, tellers, branches, history, count] = line.split('|');
  assert.equal(accounts, history);
  assert.equal(tellers, history);
  assert.equal(branches, history);
  return Number(count);
}

describe('committed data survives crashes under pgbench load', scaled(), () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start({ args: QUORUM });
    await platform.fillPgbench(SCALE);
  });
  after(async () => {
    await platform.destroy();
  });

  test('no commit is lost when a safekeeper, the pageserver and then Postgres are killed', async () => {
    const load = platform.pgbench({ clients: 8, seconds: SECONDS });
    await sleep(SECONDS * 200);
    platform.killService('safekeeper 1');
    await sleep(SECONDS * 300);
    platform.killService('pageserver');
    const { processed: committed } = await load;
    assert(committed > 0);

    const [postmaster] = platform.postmasters();
    assert(postmaster !== undefined);
    kill(postmaster.pid);
    rmSync(dirname(postmaster.dataDir), { recursive: true, force: true, maxRetries: 20 });
    assert.equal(assertBalanced(await balances(platform)), committed);
  });

  test('commits wait while two of three safekeepers are down, and resume when they return', async () => {
    await platform.psql('CREATE TABLE IF NOT EXISTS waits (n int)');
    const paused = [...platform.descendants()].filter((found) => /safekeeper [12]$/.test(found.command));
    assert.equal(paused.length, 2);
    for (const { pid } of paused) process.kill(pid, 'SIGSTOP');
    let isDone = false;
    const commit = platform.psql('INSERT INTO waits VALUES (1)').then(() => (isDone = true));
    await sleep(1500);
    assert.equal(isDone, false, 'a commit returned without a quorum');
    for (const { pid } of paused) process.kill(pid, 'SIGCONT');
    await commit;
    assert.equal(await platform.psql('SELECT count(*) FROM waits'), '1');
  });

  test('every acknowledged commit survives SIGKILL of all processes under load', async () => {
    const acknowledged: number[] = [];
    await platform.psql('CREATE TABLE marks (n int PRIMARY KEY)');
    const writers = Array.from({ length: 4 }, async (_, writer) => {
      const client = await platform.connect();
      try {
        for (let i = 0; ; i++) {
          const n = i * 4 + writer;
          await client.query('INSERT INTO marks VALUES ($1)', [n]);
          acknowledged.push(n);
        }
      } catch {
        // The writer stops when the platform is killed.
      }
    });
    await waitUntil(() => acknowledged.length > 300, 'the writers have committed 300 rows');
    await platform.killEverything();
    await Promise.all(writers);

    await platform.start();
    const found = new Set((await platform.psql('SELECT n FROM marks')).split('\n').map(Number));
    const lost = acknowledged.filter((n) => !found.has(n));
    assert.deepEqual(lost, []);
    assertBalanced(await balances(platform));
  });

  test('a repeatedly killed Postgres restarts with a consistent heap and B-tree', async () => {
    for (let round = 0; round < (isSlowRun ? 3 : 2); round++) {
      const load = platform.pgbench({ clients: 4, seconds: SECONDS }).catch(() => undefined);
      await sleep(SECONDS * 250);
      const [postmaster] = platform.postmasters();
      assert(postmaster !== undefined);
      kill(postmaster.pid);
      await load;
      await waitUntil(() => !isAlive(postmaster.pid), 'the postmaster is gone');
      assertBalanced(await balances(platform));
    }
    const seen = await platform.psql(
      'SET enable_seqscan = off; SELECT count(*), sum(aid) FROM (SELECT aid FROM pgbench_accounts ' +
        'ORDER BY aid) AS ordered',
    );
    const expected = await platform.psql(
      'SET enable_indexscan = off; SET enable_indexonlyscan = off; SELECT count(*), sum(aid) FROM pgbench_accounts',
    );
    assert.equal(seen, expected);
  });

  test('after all crashes and a cold restart, amcheck finds no corruption', async () => {
    const [postmaster] = platform.postmasters();
    assert(postmaster !== undefined);
    kill(postmaster.pid);
    rmSync(dirname(postmaster.dataDir), { recursive: true, force: true, maxRetries: 20 });
    await waitUntil(() => !isAlive(postmaster.pid), 'the postmaster is gone');
    await platform.psql('SELECT 1');
    const [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    const admin = await platform.connectAdmin(endpointId);
    try {
      await admin.query('CREATE EXTENSION amcheck');
      const indexes = await admin.query<{ name: string }>(
        `SELECT c.oid::regclass::text AS name, bt_index_check(c.oid, heapallindexed => true)
           FROM pg_index AS i JOIN pg_class AS c ON c.oid = i.indexrelid JOIN pg_am AS a ON a.oid = c.relam
          WHERE a.amname = 'btree' AND i.indisvalid AND c.relkind = 'i' AND c.relpersistence = 'p'`,
      );
      assert(indexes.rows.length > 100);
      const faults = await admin.query(
        `SELECT c.oid::regclass, fault.* FROM pg_class AS c, LATERAL verify_heapam(c.oid, check_toast => true) AS fault
          WHERE c.relkind IN ('r', 't', 'm') AND c.relpersistence = 'p'`,
      );
      assert.deepEqual(faults.rows, []);
    } finally {
      await admin.end();
    }
  });

  test('SIGTERM stops all processes cleanly, and the next start has all data', async () => {
    const before = await balances(platform);
    const pids = platform.descendants().map((process) => process.pid);
    assert.equal(await platform.stop(), 0);
    await waitUntil(() => pids.every((pid) => !isAlive(pid)), 'every process of the platform is gone');
    await platform.start();
    assert.equal(await balances(platform), before);
  });
});
