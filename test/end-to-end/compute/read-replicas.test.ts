/**
 * Tests a read-only endpoint with several computes. Clients are balanced across them, computes are added under load,
 * and scaling in breaks no connection. Without any replica, clients can fall back to the primary.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { checkServerIdentity, type PeerCertificate } from 'node:tls';
import { Client } from 'pg';
import { assertCancelsOverTls } from '../../clients/tls-cancel.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

let platform: TestPlatform;
let endpointId: string;
let uri: string;

before(async () => {
  platform = await TestPlatform.start();
  const endpoint = await platform.cliJson<{ id: string; connection_uri: string }>([
    ...['endpoints', 'create', 'main', '--read-only'],
  ]);
  [endpointId, uri] = [endpoint.id, endpoint.connection_uri];
});
after(async () => {
  await platform?.destroy();
});

const set = (...words: string[]) => platform.cli(['endpoints', 'update', endpointId, ...words]);
/**
 * Connects like libpq's `sslmode=verify-full`: whichever compute responds, its certificate must be valid for the
 * endpoint's address.
 */
async function connectVerified(): Promise<Client> {
  const url = Object.assign(new URL(uri), { search: '' });
  const ssl = {
    ca: readFileSync(join(platform.dataDir, 'tls/cert.pem')),
    checkServerIdentity: (_name: string, shown: PeerCertificate) => checkServerIdentity(url.hostname, shown),
  };
  const client = new Client({ connectionString: url.href, ssl }).on('error', () => {});
  await client.connect();
  return client;
}
/** Identifies a client's compute by its postmaster's start time. */
const computeOf = async (client: Client): Promise<string> =>
  (await client.query<{ is: string }>('SELECT pg_postmaster_start_time()::text AS is')).rows[0]!.is;
const readers = async (): Promise<number> =>
  Number(
    await platform.psql(
      `SELECT count(*) FROM neon_local_pg.compute_nodes WHERE kind = 'read_only' AND state = 'active'`,
    ),
  );

test('replicas are added under load, share the clients, and are removed when idle', async () => {
  await set('--replicas', '1-2');
  const clients = await Promise.all(Array.from({ length: 42 }, () => platform.connect(uri)));
  assert.equal(new Set(await Promise.all(clients.map(computeOf))).size, 1);
  await waitUntil(async () => (await readers()) === 2, 'another compute is there', 90_000);
  const late = await Promise.all(Array.from({ length: 4 }, connectVerified));
  const computes = await Promise.all(late.map(computeOf));
  assert.equal(new Set(computes).size, 2);
  // Check that a cancel request works even if it arrives at the wrong compute. New connections alternate between the
  // two computes, so cancelling twice per session covers both.
  for (const client of [late[0]!, late[0]!, late[1]!, late[1]!]) await assertCancelsOverTls(client);
  for (let n = 0; n < 2; n++)
    await platform.psql('SELECT 1', `${uri}?options=endpoint%3D${endpointId}&sslmode=require`);
  const { stdout: shown } = await platform.cli(['endpoints', 'show', endpointId]);
  assert.match(shown, /computes +2 of 1-2/);
  const { stdout: list } = await platform.cli(['endpoints', 'list']);
  assert.match(list, new RegExp(`replica of ${endpointId}`));

  const pooled = await platform.connect(
    (await platform.cli(['connection-string', endpointId, '--pooled'])).stdout.trim(),
  );
  const first = await computeOf(pooled);
  for (let n = 0; n < 5; n++) assert.equal(await computeOf(pooled), first, 'a pooled client stays where it is');

  await set('strata.replicas=default');
  await new Promise((resolve) => setTimeout(resolve, 10_000));
  assert.deepEqual(await Promise.all(late.map(computeOf)), computes, 'nobody loses a connection');
  await Promise.all([...late, pooled].map((client) => client.end()));
  await waitUntil(async () => (await readers()) === 1, 'one is left', 60_000);
  await Promise.all(clients.map(computeOf));
  await Promise.all(clients.map((client) => client.end()));
});

test('with fall_back_to_primary, clients reach the primary while no replica can start', async () => {
  const isStandby = async (client: Client): Promise<boolean> =>
    (await client.query<{ is: boolean }>('SELECT pg_is_in_recovery() AS is')).rows[0]!.is;
  const pooledUri = (await platform.cli(['connection-string', endpointId, '--pooled'])).stdout.trim();
  await assert.rejects(set('strata.fall_back_to_primary=yes'), /must be on or off, not yes/);
  // Start the replica first. With the setting, a client would not wait long for it.
  await platform.psql('SELECT', uri);
  await set('strata.fall_back_to_primary=on');
  assert.equal(await platform.psql('SELECT pg_is_in_recovery()', uri), 't');
  await platform.cli(['endpoints', 'suspend', endpointId]);

  // Keep the replica from starting: a hot standby accepts no connections if it starts while an open transaction has 70
  // subtransactions.
  const obstacle = await platform.connect();
  await obstacle.query('CREATE TABLE marks (n int)');
  await obstacle.query(`BEGIN; ${'SAVEPOINT one; INSERT INTO marks VALUES (1); '.repeat(70)}`);
  await platform.psql('CHECKPOINT');
  const [direct, pooled] = [await connectVerified(), await platform.connect(pooledUri)];
  assert.deepEqual([await isStandby(direct), await isStandby(pooled)], [false, false]);
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  const metrics = await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers });
  assert.match(await metrics.text(), /^strata_replica_fallbacks_total\S* [1-9]/m);

  await obstacle.query('COMMIT');
  await obstacle.query('CHECKPOINT');
  for (const each of [uri, pooledUri]) {
    await waitUntil(
      async () => (await platform.psql('SELECT pg_is_in_recovery()', each)) === 't',
      'it has clients again',
    );
  }
  // Check that a session that is still on the primary can be cancelled. The cancel request opens a new connection,
  // which now goes to the read replica.
  await assertCancelsOverTls(direct);
  const { rows } = await pooled.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
  await platform.psql(`SELECT pg_terminate_backend(${rows[0]!.pid}, 10000)`);
  assert.deepEqual([await isStandby(direct), await isStandby(pooled)], [false, false], 'nobody is moved');
  await Promise.all([obstacle, direct, pooled].map((client) => client.end()));
});
