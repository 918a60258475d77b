/** Tests databases with the `strata_shards` schemas of earlier releases, before and after their shards are upgraded. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { revisionOf, uninstall } from '../../../src/sharding/database/install.ts';
import { slow } from '../../extent.ts';
import { deposit } from './accounts.ts';
import { ShardedAccounts } from './sharded-accounts.ts';

const CREATE_NOTES = 'CREATE TABLE notes (id bigserial PRIMARY KEY, tenant_id bigint NOT NULL)';
/** This project has revision 1 of the schema. */
const shop = new ShardedAccounts();
/** This project has revision 3, that of release 0.5.0. */
const later = new ShardedAccounts();

async function onShard<T>(of: ShardedAccounts, index: number, work: (admin: Client) => Promise<T>): Promise<T> {
  const admin = await of.platform.connectAdmin((await of.shards())[index]!.endpoint_id!);
  return work(admin).finally(() => admin.end());
}

async function assertCleanDump({ platform, projectId }: ShardedAccounts): Promise<void> {
  const { stdout } = await platform.cli(['dump', '--project', projectId, '--', '--schema-only']);
  assert.doesNotMatch(stdout, /strata_(?:guard|shards)/);
}

describe('the schemas of earlier releases', slow(), () => {
  before(async () => {
    await shop.start();
    await shop.sql(`
    CREATE TABLE notes (tenant_id bigint NOT NULL, id bigserial, command text);
    CREATE TABLE outbox (n int); CREATE EXTENSION citext;
    CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.command; RETURN NULL; END';
    CALL strata_shards.declare('unsharded', 'outbox'); CALL strata_shards.declare('function', 'run');
    CREATE TRIGGER run AFTER INSERT ON notes FOR EACH ROW EXECUTE FUNCTION run()`);
    await onShard(shop, 0, async (admin) => {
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

    await later.startBeside(shop);
    await later.sql('SELECT');
    await onShard(later, 0, async (admin) => {
      await admin.query('BEGIN; SET search_path = pg_catalog');
      const { rows } = await admin.query('SELECT id, content, tables FROM strata_shards.schema');
      await uninstall(admin);
      await admin.query(readFileSync(new URL('released-schema-3.sql', import.meta.url), 'utf8'));
      const described = (await admin.query('SELECT strata_shards.describe() AS value')).rows[0].value;
      const content = { ...rows[0].content, catalog: described.catalog };
      const tables = rows[0].tables.map((table: object) => ({ ...table, lookups: undefined }));
      await admin.query('SELECT strata_shards.publish($1)', [
        JSON.stringify({ ...rows[0], content, tables, oids: {} }),
      ]);
      await admin.query('COMMIT');
    });
    await later.change('s1/split');
  });
  after(() => shop.destroy());

  const insert = (command: string) =>
    shop.sql(`INSERT INTO notes (tenant_id, command) VALUES (1, '${command}') RETURNING id`);

  async function useEverything(round: number): Promise<void> {
    await shop.sql(`ALTER TABLE plans ADD column_${round} int DEFAULT 1; INSERT INTO plans VALUES (${10 + round})`);
    for (const tenant of [1, 6]) await shop.sql(deposit(tenant, 1, `token ${round} ${tenant}`).join(';'));
    await shop.ledger.verify();
  }

  async function useLedger(round: number): Promise<void> {
    await later.sql(`ALTER TABLE accounts ADD column_${round} int`);
    for (const tenant of [1, 6]) await later.sql(deposit(tenant, 1, `token ${round} ${tenant}`).join(';'));
    await later.ledger.verify();
  }

  test("the router works with shards that have an older release's strata_shards schema", async () => {
    assert.equal(await onShard(shop, 1, revisionOf), 1);
    await useEverything(1);
    await insert('SELECT FROM accounts');
  });

  test('shards of release 0.5.0 keep working, but reject a primary key without the shard key', async () => {
    assert.equal(await onShard(later, 1, revisionOf), 3);
    await useLedger(1);
    await assert.rejects(later.sql(CREATE_NOTES), /ST-S015/);
  });

  describe('after a restart', () => {
    before(async () => {
      await shop.platform.stop();
      await shop.platform.start();
    });

    test('shards of an earlier release have the shard key checks, and all their rows', async () => {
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
      await assertCleanDump(shop);
    });

    test('shards of release 0.5.0 enforce a primary key without the shard key', async () => {
      await useLedger(2);
      assert.deepEqual([await onShard(later, 0, revisionOf), await onShard(later, 1, revisionOf)], [5, 5]);
      await later.sql(CREATE_NOTES);
      for (const tenant of [1, 6]) {
        await later.sql(`INSERT INTO notes (tenant_id) VALUES (${tenant})`);
        await assert.rejects(later.sql(`INSERT INTO notes VALUES (77, ${tenant})`), /ST-S019/);
      }
      await assertCleanDump(later);
    });
  });
});
