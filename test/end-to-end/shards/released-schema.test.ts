/**
 * Tests that a database with the `strata_shards` schema of an earlier release gets the checks that confine queries to a
 * shard when its shards start.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import type { Client } from 'pg';
import { revisionOf, uninstall } from '../../../src/sharding/database/install.ts';
import { deposit } from './accounts.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const shop = new ShardedAccounts();

async function onShard<T>(index: number, work: (admin: Client) => Promise<T>): Promise<T> {
  const admin = await shop.platform.connectAdmin((await shop.shards())[index]!.endpoint_id!);
  return work(admin).finally(() => admin.end());
}

before(async () => {
  await shop.start();
  await shop.sql(`
    CREATE TABLE notes (tenant_id bigint NOT NULL, id bigserial, command text);
    CREATE TABLE outbox (n int); CREATE EXTENSION citext;
    CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.command; RETURN NULL; END';
    CALL strata_shards.declare('unsharded', 'outbox'); CALL strata_shards.declare('function', 'run');
    CREATE TRIGGER run AFTER INSERT ON notes FOR EACH ROW EXECUTE FUNCTION run()`);
  await onShard(0, async (admin) => {
    await admin.query('SET search_path = pg_catalog');
    const { rows } = await admin.query(`SELECT id, content, tables, '{}'::json AS oids FROM strata_shards.schema`);
    for (const routine of rows[0].content.catalog.routines) delete routine.isOfExtension;
    await admin.query('BEGIN');
    await uninstall(admin);
    await admin.query(readFileSync(new URL('released-schema.sql', import.meta.url), 'utf8'));
    await admin.query('SELECT strata_shards.publish($1)', [JSON.stringify(rows[0])]);
    await admin.query('COMMIT');
  });
  await shop.change('s1/split');
});
after(() => shop.destroy());

const insert = (command: string) =>
  shop.sql(`INSERT INTO notes (tenant_id, command) VALUES (1, '${command}') RETURNING id`);

async function useEverything(round: number): Promise<void> {
  await shop.sql(`ALTER TABLE plans ADD column_${round} int DEFAULT 1; INSERT INTO plans VALUES (${10 + round})`);
  for (const tenant of [1, 6]) await shop.sql(deposit(tenant, 1, `token ${round} ${tenant}`).join(';'));
  await shop.ledger.verify();
}

test("the router works with shards that have an older release's strata_shards schema", async () => {
  assert.equal(await onShard(1, revisionOf), 1);
  await useEverything(1);
  await insert('SELECT FROM accounts');
});

test('a restart adds the shard key checks to shards of an earlier release, and keeps all rows', async () => {
  await shop.platform.stop();
  await shop.platform.start();
  await assert.rejects(insert('INSERT INTO outbox VALUES (1)'), /ST-S006/);
  await assert.rejects(insert('INSERT INTO journal VALUES (6)'), /ST-S002/);
  await insert('SELECT FROM accounts');
  await assert.rejects(insert('SELECT FROM accounts WHERE tenant_id = 6'), /ST-S002/);
  const keyless = "INSERT INTO notes (tenant_id, command) VALUES (1, 'SELECT FROM accounts')";
  await assert.rejects(shop.sql(`SET strata.require_key = on; ${keyless}`), /ST-S001/);
  assert.equal(await shop.sql('SET strata.scatter = on; SELECT max(tenant_id) FROM notes'), '1');
  await useEverything(2);
  const id = await insert('SELECT');
  await shop.change('s2/undo');
  assert.ok(Number(await insert('SELECT')) > Number(id));
  await shop.ledger.verify();
  assert.doesNotMatch((await shop.platform.cli(['dump', '--', '--schema-only'])).stdout, /strata_(?:guard|shards)/);
});
