/** Keeps the rows of unlogged tables when an endpoint of a cluster changes its host or its timeline. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LEASE_MS } from '../../../src/consensus/lease.ts';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { waitUntil } from '../../harness/platform.ts';

test('unlogged rows survive a wake on another host, a fast-forward and an upgrade', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start({ agents: 2 });
  context.after(() => cluster.destroy());
  const cli = async (command: string): Promise<string> => (await cluster.cli(command.split(' '))).stdout;
  const uri = await cluster.connectionString();
  const sum = () => cluster.sql(uri, 'SELECT sum(id) FROM carts');
  await cluster.sql(uri, 'CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY); INSERT INTO carts DEFAULT VALUES');
  const [{ id }] = JSON.parse(await cli('endpoints list --output json')) as [{ id: string }];
  const first = (await cluster.agentOf(id))!;
  // The client arrives while the first agent is still storing the rows.
  await cluster.sql(uri, "CREATE UNLOGGED TABLE pads AS SELECT repeat('x', 1000) FROM generate_series(1, 50000)");
  const stopped = cluster.stop(first);
  await waitUntil(async () => (await cluster.agentOf(id)) !== first, 'the agent is stopping');
  await cluster.sql(uri, 'INSERT INTO carts DEFAULT VALUES; DROP TABLE pads');
  await stopped;
  assert.notEqual(await cluster.agentOf(id), first);
  assert.equal(await sum(), '3');

  await cluster.start(first);
  await cli('branches create dev');
  await cluster.sql(await cluster.connectionString('dev'), 'CREATE TABLE added ()');
  await cli('branches merge dev --fast-forward');
  assert.equal(await sum(), '3');
  await cli('branches upgrade main --to 18 --yes');
  assert.equal(await sum(), '3');

  await cli(`endpoints delete ${id} --yes`);
  await cli('endpoints create main');
  assert.equal(await cluster.sql(await cluster.connectionString(), 'SELECT sum(id) FROM carts'), '3');
});

test('without a quorum, a suspend is rejected, and a stopping agent keeps the rows', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start({ agents: 2 });
  context.after(() => cluster.destroy());
  const uri = await cluster.connectionString();
  await cluster.sql(uri, 'CREATE UNLOGGED TABLE carts AS SELECT 7 AS n');
  const [{ id }] = JSON.parse((await cluster.cli(['endpoints', 'list', '--output', 'json'])).stdout) as [
    { id: string },
  ];
  const agent = (await cluster.agentOf(id))!;
  const safekeepers = ['safekeeper-1', 'safekeeper-2', 'safekeeper-3'];
  for (const name of safekeepers) await cluster.kill(name);
  const lapsesAtMs = performance.now() + LEASE_MS;
  await waitUntil(() => performance.now() > lapsesAtMs, 'the lease has lapsed');
  await assert.rejects(cluster.cli(['endpoints', 'suspend', id]), /storage cannot accept its unlogged tables/);
  assert.equal(cluster.postmasterCount(id), 1);

  await cluster.stop(agent);
  await cluster.kill('control');
  await Promise.all(safekeepers.map((name) => cluster.start(name)));
  await cluster.start('control', { STRATA_TEST_MISSED_HEARTBEATS: '12' });
  const wayOut = new RegExp(`only ${agent} on .* is down: start that agent, or .*strata cluster remove ${agent}`);
  await assert.rejects(cluster.sql(uri, 'TABLE carts'), wayOut);
  await assert.rejects(cluster.cli(['cluster', 'remove', agent]), /its removal empties them[^]*--accept-loss/);
  await cluster.start(agent);
  // The start of a replica seals the WAL, which must not outdate the rows.
  const created = await cluster.cli(['endpoints', 'create', 'main', '--read-only', '--output', 'json']);
  await cluster.sql(await cluster.connectionString((JSON.parse(created.stdout) as { id: string }).id), 'SELECT 1');
  assert.equal(await cluster.sql(uri, 'TABLE carts'), '7');

  await cluster.kill(agent);
  await waitUntil(async () => (await cluster.agentOf(id)) !== agent, 'the agent is down');
  assert.equal(await cluster.sql(uri, 'SELECT count(*) FROM carts'), '0');
});

test('the removal of an agent abandons the rows that it holds', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start({ agents: 2 });
  context.after(() => cluster.destroy());
  const uri = await cluster.connectionString();
  await cluster.sql(uri, 'CREATE UNLOGGED TABLE carts AS SELECT 7 AS n');
  const agent = (await cluster.nodes()).find((node) => node.endpoint_ids?.length === 1)!.name;
  const safekeepers = ['safekeeper-1', 'safekeeper-2', 'safekeeper-3'];
  for (const name of safekeepers) await cluster.kill(name);
  await cluster.stop(agent);
  await Promise.all(safekeepers.map((name) => cluster.start(name)));
  await cluster.cli(['cluster', 'remove', agent, '--accept-loss']);
  assert.equal(await cluster.sql(uri, 'SELECT count(*) FROM carts'), '0');
});
