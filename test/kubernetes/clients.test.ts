/** Clients of a release in production mode, whose endpoints have names below a domain. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { testClients } from './client-tests.ts';
import { sql, useProductionRelease } from './release.ts';

const release = useProductionRelease();

test('helm test passes', async () => {
  await release.helm('test', 'strata', '--logs');
});

testClients(release);

test('a connection that names its endpoint has TLS up to Postgres', async () => {
  const { uri, endpointId } = await release.createProject('spliced');
  assert.equal(new URL(uri).hostname, `${endpointId}.db.test`);
  assert.equal(await sql(uri, 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()'), 'true');
});
