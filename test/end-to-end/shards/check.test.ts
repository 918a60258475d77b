/**
 * Tests `strata shards check`, which reports whether the statements that an application ran could be routed to shards.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { ShardCheck } from '../../../src/sharding/check.ts';
import { TestPlatform } from '../../harness/platform.ts';

const CHECK = ['shards', 'check', '--key', 'tenant_id', '--sharded', 'tenants=id', '--reference', 'plans'];

let platform: TestPlatform;
before(async () => {
  platform = await TestPlatform.start();
});
after(() => platform.destroy());

async function run(...statements: string[]): Promise<void> {
  const client = await platform.connect((await platform.cli(['connection-string'])).stdout.trim());
  for (const statement of statements) await client.query(statement);
  await client.end();
}

test('shards check reports the share of routable statements, and why others are not', async () => {
  await run(`
    CREATE TABLE plans (id int PRIMARY KEY); CREATE TABLE tenants (id bigint PRIMARY KEY, plan int
      REFERENCES plans INITIALLY DEFERRED);
    INSERT INTO plans VALUES (1);
    CREATE TABLE orders (tenant_id bigint NOT NULL REFERENCES tenants, id bigint PRIMARY KEY)`);
  await assert.rejects(platform.cli(CHECK), /does not record statements: run .* --preload pg_stat_statements/);
  await assert.rejects(platform.cli([...CHECK, '--sharded', 'orders']), /invalid --sharded "orders": use TABLE=COLUMN/);
  assert.match(
    (await platform.cli([...CHECK, '--statement', 'TABLE plans'])).stdout,
    /\(100%\)\n\n1 call: TABLE plans\n {2}Runs on: any shard/,
  );

  const [project] = await platform.cliJson<{ id: string }[]>(['projects', 'list']);
  await platform.cli(['projects', 'update', project!.id, '--preload', 'pg_stat_statements']);
  await run(
    ...[1, 2, 3].flatMap((id) => [
      'BEGIN',
      `INSERT INTO tenants VALUES (${id}, 1)`,
      `SELECT * FROM orders JOIN tenants t ON t.id = tenant_id WHERE t.id = ${id}`,
      'SAVEPOINT s1',
      'RELEASE SAVEPOINT s1',
      'COMMIT',
    ]),
    'SELECT * FROM orders WHERE id = 1',
    'SELECT * FROM orders WHERE id = 2',
  );
  const { stdout } = await platform.cli(CHECK);
  assert.match(
    stdout,
    /^Tables: 2 sharded, 1 reference\n\n1 problem in the schema:\n {2}public\.orders: index orders_pkey/,
  );
  assert.match(
    stdout,
    /Routable with the default settings: 6 of 8 calls \(75%\)\nRoutable with strata.scatter.* on: [78] of 8/,
  );
  assert.match(
    stdout,
    /2 calls: SELECT \* FROM orders WHERE id = \$1\n {2}ST-S001: table public\.orders is not restricted/,
  );

  // The queries that the first `shards check` ran must not be counted by the second.
  const check = await platform.cliJson<ShardCheck>(CHECK);
  assert.deepEqual([check.routable_calls, check.calls], [6, 8]);
});
