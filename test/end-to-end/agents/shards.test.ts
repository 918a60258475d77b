/** An agent's SQL on a sharded branch, where its session passes through the router. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';
import { Agent } from './agent.ts';

test('an MCP client reads a sharded branch, and writes to its own child of it', async (context) => {
  const platform = await TestPlatform.start();
  context.after(() => platform.destroy());
  await platform.psql(`CREATE TABLE orders (tenant_id bigint PRIMARY KEY, total int);
    INSERT INTO orders SELECT n, n FROM generate_series(1, 12) n`);
  await platform.cli(['shards', 'init', '--key', 'tenant_id']);
  await platform.cli(['shards', 'split']);
  await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey);
  const branchId = 'work';
  await agent.call('create_branch', { branchName: branchId });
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
});
