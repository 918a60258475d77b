/** Tests what happens to a server connection when its pooled client disconnects. */
import type { Socket } from 'node:net';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { RawSession } from '../../clients/raw-session.ts';
import { waitUntil } from '../../harness/platform.ts';
import { extended, query } from './client-messages.ts';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());

async function connect(): Promise<{ client: Client; socket: Socket }> {
  const client = new Client({ connectionString: pooled.connectionString() });
  client.on('error', () => {});
  await client.connect();
  return { client, socket: (client as unknown as { connection: { stream: Socket } }).connection.stream };
}

async function count(sql: string): Promise<number> {
  return (await pooled.admin.query<{ count: number }>(`SELECT count(*)::int FROM ${sql}`)).rows[0]!.count;
}

test('a server connection is freed if its client disconnects without reading the response', async () => {
  const busy = `pg_stat_activity WHERE usename = 'alice' AND state = 'active'`;
  const { client, socket } = await connect();
  client.query(`SELECT repeat('x', 1000000) FROM generate_series(1, 1000)`).catch(() => {});
  socket.once('data', () => socket.pause());
  await waitUntil(async () => (await count(`${busy} AND wait_event = 'ClientWrite'`)) === 1, 'Postgres is held up');
  socket.destroy();
  await waitUntil(async () => (await count(busy)) === 0, 'Postgres has gone on');
});

test("a client's advisory locks are released when it disconnects", async () => {
  const { client } = await connect();
  await client.query('SELECT pg_advisory_lock(7)');
  await client.end();
  await waitUntil(async () => (await count(`pg_locks WHERE locktype = 'advisory'`)) === 0, 'nothing is locked', 5_000);
});

test('the pool frees a backend if its new client disconnects before sending Sync', async () => {
  const parameters = { user: 'alice', application_name: 'unfinished', options: 'endpoint=ep-test-pooler' };
  const address = { host: '127.0.0.1', port: pooled.port, password: 'secret', parameters };
  const [first, second] = [await RawSession.connect(address), await RawSession.connect(address)];
  first.send(query('SELECT 1'));
  await first.until(1);
  second.send(Buffer.concat(extended('SELECT pg_advisory_xact_lock(8)')));
  const locks = `pg_locks WHERE locktype = 'advisory' AND objid = 8`;
  await waitUntil(async () => (await count(locks)) === 1, 'the client has its lock');
  second.close();
  await waitUntil(async () => (await count(locks)) === 0, 'the lock is released');
  first.close();
});
