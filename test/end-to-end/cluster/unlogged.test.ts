/** Keeps the rows of unlogged tables when an endpoint of a cluster changes its host or its timeline. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noMinio } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestCluster } from '../../harness/cluster.ts';

test('unlogged rows survive a wake on another host, a fast-forward and an upgrade', slow(noMinio), async (context) => {
  const cluster = await TestCluster.start({ agents: 2 });
  context.after(() => cluster.destroy());
  const cli = async (command: string): Promise<string> => (await cluster.cli(command.split(' '))).stdout;
  const uri = await cluster.connectionString();
  const sum = () => cluster.sql(uri, 'SELECT sum(id) FROM carts');
  await cluster.sql(uri, 'CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY); INSERT INTO carts DEFAULT VALUES');
  const [{ id }] = JSON.parse(await cli('endpoints list --output json')) as [{ id: string }];
  const first = (await cluster.agentOf(id))!;
  await cluster.stop(first);
  await cluster.sql(uri, 'INSERT INTO carts DEFAULT VALUES');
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
