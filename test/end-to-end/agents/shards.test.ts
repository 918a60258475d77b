/** An agent's SQL on a sharded branch, where its session passes through the router. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { Agent } from './agent.ts';

test('an MCP client reads a sharded branch, and writes to its own child of it', slow(), async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  await platform.psql(`CREATE TABLE orders (tenant_id bigint PRIMARY KEY, total int);
    INSERT INTO orders SELECT n, n FROM generate_series(1, 12) n`);
  await platform.cli(['shards', 'init', '--key', 'tenant_id']);
  await platform.cli(['shards', 'split']);
  await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey);
  const branchId = 'work';
  await agent.call('create_branch', { branchName: branchId });
  // Tenant 6 is on the home shard, and tenant 1 on the other.
  for (const tenant of [6, 1])
    await agent.call('run_sql', { branchId, sql: `UPDATE orders SET total = 0 WHERE tenant_id = ${tenant}` });
  const at = await agent.call<{ checkpoint: string }>('create_checkpoint', { branchId });
  await agent.call('run_sql_transaction', { branchId, sqlStatements: ['DELETE FROM orders WHERE tenant_id = 1'] });
  const count = 'SELECT count(*) FROM orders WHERE tenant_id = 1';
  assert.deepEqual(await agent.rows(branchId, count), [['0']]);
  const slow = await agent.try('run_sql', { branchId, sql: 'SELECT pg_sleep(600)', timeoutSeconds: 1 });
  assert.equal(slow.data.error?.code, '57014');
  assert.match(JSON.stringify(await agent.call('describe_table_schema', { tableName: 'orders' })), /orders_pkey/);
  assert.deepEqual(await agent.rows('main', count), [['1']]);
  const write = await agent.try('run_sql', { sql: 'DELETE FROM orders WHERE tenant_id = 2' });
  assert.equal(write.data.error?.code, '25006');
  await agent.call('rollback_to_checkpoint', { branchId, ...at });
  assert.deepEqual(await agent.rows(branchId, count), [['1']]);
  const { databases } = await agent.call<RowDifference>('compare_database_rows', { branchId });
  const changes = databases[0]!.tables.map((table) => [table.name, table.updated_rows, table.deleted_rows]);
  assert.deepEqual(changes, [['orders', 2, 0]]);
});
