/** Tests a sharded branch at its quotas. The tests build on each other. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { ShardedAccounts } from './sharded-accounts.ts';

const FULL = { code: '53100', message: /has reached its storage quota/ };

const shop = new ShardedAccounts();

function limit(quota: object): Promise<unknown> {
  return shop.api('PATCH', shop.projectPath, { project: { settings: { quota } } });
}

before(async () => {
  await shop.start();
  await shop.change('s1/split');
  await shop.sql('CREATE TABLE events (tenant_id bigint NOT NULL, id bigserial PRIMARY KEY)');
  await shop.sql('CREATE SEQUENCE counter MAXVALUE 2 CYCLE');
  await limit({ storage_bytes: 1 });
});
after(() => shop.destroy());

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

test('past the allowance of WAL, DROP fails too, and reads work', async () => {
  const write = "SELECT count(nextval('counter')) FROM generate_series(1, 1400000)";
  await assert.rejects(shop.sql(write), FULL);
  await assert.rejects(shop.sql('DROP TABLE IF EXISTS nothing'), { ...FULL, hint: /restart its endpoint/ });
  assert.equal(await shop.sql('SET strata.scatter = on; SELECT count(*) FROM accounts'), '24');
});
