/**
 * Tests client connections to a Helm release in production mode, where each endpoint has a host name under a domain.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ShardChange } from '../../src/api/v2/shards.ts';
import { testClients } from './client-tests.ts';
import { sql, useProductionRelease } from './release.ts';

const release = useProductionRelease();

test('helm test passes', async () => {
  await release.helm('test', 'strata', '--logs');
});

testClients(release);

test("a connection to an endpoint's host name uses TLS all the way to Postgres", async () => {
  const { uri, endpointId } = await release.createProject('spliced');
  assert.equal(new URL(uri).hostname, `${endpointId}.db.test`);
  assert.equal(await sql(uri, 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()'), 'true');
});

test('a split starts the new shard on another node, and the proxies route to both shards', async () => {
  await release.suspendAll();
  const main = await release.createProject('sharded');
  await sql(main.uri, 'CREATE TABLE orders (tenant_id int NOT NULL); INSERT INTO orders SELECT generate_series(1, 8)');
  const path = `/projects/${main.projectId}/branches/${main.branchId}/shards`;
  await release.api('POST', path, { key: 'tenant_id' });
  const uri = await release.cli('connection-string', '--project', main.projectId, '--pooled');
  assert.equal(await sql(uri, 'SELECT count(*) FROM orders WHERE tenant_id = 1'), '1');
  const homeNode = (await release.podOf(main)).spec.nodeName;
  await release.settle();
  const hasSpareElsewhere = (await release.spares()).some(({ spec }) => spec.nodeName !== homeNode);

  const { shards } = await release.api<ShardChange>('POST', `${path}/s1/split`, {});
  const added = await release.podOf({ endpointId: shards[1]!.endpoint_id! });
  if (hasSpareElsewhere) assert.notEqual(added.spec.nodeName, homeNode);
  await sql(uri, 'ALTER TABLE orders ADD total int');
  for (let tenant = 1; tenant <= 8; tenant++) await sql(uri, `INSERT INTO orders VALUES (${tenant}, 10)`);
  assert.equal(await sql(uri, 'SET strata.scatter = on; SELECT count(*), sum(total) FROM orders'), '16|80');
});
