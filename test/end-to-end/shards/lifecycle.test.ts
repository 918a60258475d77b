/** Tests a sharded branch through splits, suspends, restores and quotas. The tests build on each other. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { TENANTS } from './accounts.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const shop = new ShardedAccounts();

before(async () => {
  await shop.start();
  await shop.change('s1/split');
});
afterEach((context) => {
  if ('passed' in context && context.passed === false) console.error(shop.platform.logs());
});
after(() => shop.destroy());

async function settled<T>(path: string, body: unknown): Promise<T> {
  const result = await shop.api<T>('POST', `${shop.projectPath}${path}`, body);
  const isIdle = async (): Promise<boolean> => {
    const { operations } = await shop.api<{ operations: { status: string }[] }>(
      'GET',
      `${shop.projectPath}/operations`,
    );
    return operations.every(({ status }) => status !== 'running' && status !== 'scheduling');
  };
  await waitUntil(isIdle, 'the operations have ended', 120_000);
  return result;
}

async function setBalances(client: Client, balance: number): Promise<void> {
  for (const tenant of TENANTS)
    await client.query(`UPDATE accounts SET balance = ${balance} WHERE tenant_id = ${tenant}`);
}

test('IDs that are drawn on two, three and four shards are unique and below 2^53', slow(), async () => {
  const perStatement = 140_000;
  await shop.sql('CREATE TABLE events (tenant_id bigint NOT NULL, id bigserial)');
  const client = await shop.connect();
  const runs: [first: number, last: number][] = [];
  for (const action of [undefined, 's1/split', 's2/split']) {
    if (action !== undefined) await shop.change(action);
    for (const tenant of TENANTS) {
      const { rows } = await client.query(`
        WITH added AS (INSERT INTO events (tenant_id) SELECT ${tenant} FROM generate_series(1, ${perStatement})
          RETURNING id)
        SELECT min(id), max(id), count(DISTINCT id)::int FROM added`);
      assert.equal(rows[0].count, perStatement);
      runs.push([Number(rows[0].min), Number(rows[0].max)]);
    }
  }
  runs.sort(([a], [b]) => a - b);
  for (const [index, [first]] of runs.entries()) assert(first > (runs[index - 1]?.[1] ?? 0), 'two ranges overlap');
  assert(Number.isSafeInteger(runs.at(-1)![1]));
  assert.equal(new Set(runs.map(([first]) => Math.floor(first / 2 ** 43))).size, 4);
  await client.query('SET strata.scatter = on');
  assert.equal((await client.query('SELECT count(*) FROM events')).rows[0].count, String(runs.length * perStatement));
  await client.query('DROP TABLE events');
  await client.end();
});

test('shards awaiting cleanup suspend and wake with an idle client connected', slow(), async () => {
  await shop.change('s1/split');
  const client = await shop.connect();
  const shards = await shop.shards();
  assert(shards.some((shard) => shard.is_clean === false));
  const setTimeouts = async (seconds: number): Promise<void> => {
    const endpoint = { suspend_timeout_seconds: seconds };
    for (const { endpoint_id: id } of shards)
      await shop.api('PATCH', `${shop.projectPath}/endpoints/${id}`, { endpoint });
  };
  await setBalances(client, 0);
  await setTimeouts(1);
  await waitUntil(() => shop.platform.postmasters().length === 0, 'all shards are suspended', 120_000);
  await setTimeouts(300);
  await setBalances(client, 0);
  await client.end();
  await shop.ledger.verify();
  for (const name of ['s5', 's4', 's3']) await shop.change(`${name}/undo`);
  await shop.ledger.verify();
});

/**
 * The ways to restore a branch. Each saves the branch's current state, and returns a function that later restores that
 * state.
 */
const RESTORES = {
  'a restore': async () => {
    const { branch } = await settled<{ branch: { id: string } }>('/branches', {});
    const body = { source_branch_id: branch.id, preserve_under_name: 'backup' };
    return () => settled(`/branches/${shop.branchId}/restore`, body);
  },
  'a finalized snapshot': async () => {
    const { snapshot } = await settled<{ snapshot: { id: string } }>(`/branches/${shop.branchId}/snapshot`, undefined);
    return () =>
      settled(`/snapshots/${snapshot.id}/restore`, { finalize_restore: true, target_branch_id: shop.branchId });
  },
};

async function listBranches(): Promise<{ id: string; name: string }[]> {
  return (await shop.api<{ branches: { id: string; name: string }[] }>('GET', `${shop.projectPath}/branches`)).branches;
}

/** Returns the distinct balances that one session reads, in order. Reconnects after an error. */
async function watchBalances(isDone: () => boolean): Promise<string[]> {
  const seen: string[] = [];
  let client: Client | undefined;
  for (let read = 0; !isDone(); read++) {
    try {
      client ??= await shop.connect();
      const tenant = TENANTS[read % TENANTS.length];
      const { rows } = await client.query('SELECT balance FROM accounts WHERE tenant_id = $1', [tenant]);
      if (rows[0].balance !== seen.at(-1)) seen.push(rows[0].balance);
    } catch {
      void client?.end();
      client = undefined;
    }
    await sleep(5);
  }
  await client?.end();
  return seen;
}

for (const [name, prepare] of Object.entries(RESTORES)) {
  const options = name === 'a restore' ? scaled() : slow();
  test(`after ${name}, open sessions never use the replaced shards`, options, async () => {
    const sums = (url: string) => shop.platform.psql('SET strata.scatter = on; SELECT sum(balance) FROM accounts', url);
    const [idle, open] = [await shop.connect(), await shop.connect()];
    await setBalances(idle, 1);
    const restore = await prepare();
    if (isSlowRun) await shop.change('s1/split');
    await setBalances(idle, 2);
    await open.query('BEGIN; UPDATE accounts SET balance = 100 WHERE tenant_id = 1');
    const knownNames = (await listBranches()).map((branch) => branch.name);
    let isRestored = false;
    const [seen] = await Promise.all([watchBalances(() => isRestored), restore().finally(() => (isRestored = true))]);
    assert.match(seen.join(''), /^2?1?$/);
    const backupId = (await listBranches()).find((branch) => !knownNames.includes(branch.name))!.id;
    if (name === 'a restore') await settled('/endpoints', { endpoint: { branch_id: backupId, type: 'read_write' } });
    const backupUrl = (await shop.platform.cli(['connection-string', backupId])).stdout.trim();
    assert.equal(await sums(backupUrl), String(2 * TENANTS.length));
    await assert.rejects(open.query('COMMIT'));
    const add = 'UPDATE accounts SET balance = balance + 10 WHERE tenant_id = $1 RETURNING balance';
    for (const tenant of TENANTS) assert.deepEqual((await idle.query(add, [tenant])).rows, [{ balance: '11' }]);
    assert.equal(await sums(shop.url), String(11 * TENANTS.length));
    assert.equal(await sums(backupUrl), String(2 * TENANTS.length));
    await Promise.all([idle.end(), open.end()]);
  });
}

describe('a sharded branch at its quotas', () => {
  const FULL = { code: '53100', message: /has reached its storage quota/ };

  function limit(quota: object): Promise<unknown> {
    return shop.api('PATCH', shop.projectPath, { project: { settings: { quota } } });
  }

  before(async () => {
    await shop.sql('CREATE TABLE events (tenant_id bigint NOT NULL, id bigserial PRIMARY KEY)');
    await shop.sql('CREATE SEQUENCE counter MAXVALUE 2 CYCLE');
    await limit({ storage_bytes: 1 });
  });

  test('at the storage quota, DROP and TRUNCATE work on all shards', async () => {
    for (const sql of ['TRUNCATE totals', 'DROP TABLE events', 'DROP TABLE receipts', 'DROP TABLE IF EXISTS nothing']) {
      await shop.sql(sql);
    }
    assert.equal(await shop.sql('SET strata.scatter = on; SELECT count(*) FROM totals'), '0');
    assert.equal(await shop.sql("SELECT count(*) FROM pg_class WHERE relname IN ('events', 'receipts')"), '0');
  });

  test("a client's writes fail at the storage quota, even after a DROP in their transaction", async () => {
    const writes = [
      'INSERT INTO journal VALUES (1, 1)',
      "INSERT INTO plans VALUES (2, 'paid')",
      'CREATE TABLE notes (tenant_id bigint NOT NULL)',
      'ALTER TABLE journal ADD note text',
    ];
    for (const sql of writes) {
      await assert.rejects(shop.sql(sql), FULL, sql);
      await assert.rejects(shop.sql(`BEGIN; DROP TABLE totals; ${sql}; COMMIT`), FULL, sql);
    }
    await assert.rejects(shop.sql(`SELECT strata_shards.call('{"action":"decide","name":"x"}')`), /router|ST-S/);
    assert.equal(await shop.sql('SELECT count(*) FROM totals WHERE tenant_id = 1'), '0');
  });

  test('past the allowance of WAL, DROP fails too, and reads work', slow(), async () => {
    const write = "SELECT count(nextval('counter')) FROM generate_series(1, 1400000)";
    await assert.rejects(shop.sql(write), FULL);
    await assert.rejects(shop.sql('DROP TABLE IF EXISTS nothing'), { ...FULL, hint: /restart its endpoint/ });
    assert.equal(await shop.sql('SET strata.scatter = on; SELECT count(*) FROM accounts'), '24');
  });
});
