import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());

async function connect(connectionString = pooled.connectionString()): Promise<Client> {
  const client = new Client({ connectionString });
  client.on('error', () => {});
  await client.connect();
  return client;
}

test('the pool accepts only the correct password, with and without TLS', async () => {
  const client = await connect();
  assert.deepEqual((await client.query('SELECT current_user, session_user')).rows, [
    { current_user: 'alice', session_user: 'alice' },
  ]);
  await client.end();
  const encrypted = new Client({ connectionString: pooled.connectionString(), ssl: { rejectUnauthorized: false } });
  await encrypted.connect();
  await encrypted.end();
  await assert.rejects(connect(pooled.connectionString('alice', 'wrong')), { code: '28P01' });
  await assert.rejects(connect(pooled.connectionString('nobody', 'secret')), { code: '28P01' });
  await assert.rejects(connect(pooled.connectionString('postgres', 'secret')), /is reserved for the platform/);
});

test("a login that Postgres rejects fails with Postgres's own error", async () => {
  const { admin } = pooled;
  await admin.query(`CREATE ROLE bob PASSWORD 'secret' NOLOGIN`);
  await assert.rejects(connect(pooled.connectionString('bob')), /role "bob" is not permitted to log in/);
  await admin.query('ALTER ROLE bob LOGIN');
  await assert.rejects(connect(pooled.connectionString('bob', 'secret', 'none')), { code: '3D000' });
  await admin.query(`ALTER ROLE bob VALID UNTIL '2000-01-01'`);
  await assert.rejects(connect(pooled.connectionString('bob')), { code: '28P01' });
  await admin.query(`SET password_encryption = 'md5'; ALTER ROLE bob VALID UNTIL 'infinity' PASSWORD 'secret'`);
  await assert.rejects(connect(pooled.connectionString('bob')), { code: '28P01' });
});

test("one client's settings never reach another client", async () => {
  const [one, other] = [await connect(), await connect()];
  await one.query(`SET work_mem = '7MB'`);
  assert.equal((await other.query<{ work_mem: string }>('SHOW work_mem')).rows[0]!.work_mem, '4MB');
  assert.equal((await one.query<{ work_mem: string }>('SHOW work_mem')).rows[0]!.work_mem, '7MB');
  await one.end();
  await other.end();
});

test('pipelined statements get their responses in order, also around an error', async () => {
  const client = await connect();
  const results = await Promise.allSettled([
    client.query('SELECT 1 AS n'),
    client.query({ name: 'two', text: 'SELECT $1::int AS n', values: [2] }),
    client.query('SELECT nothing'),
    client.query({ name: 'two', text: 'SELECT $1::int AS n', values: [3] }),
  ]);
  assert.deepEqual(
    results.map((result) => (result.status === 'fulfilled' ? result.value.rows : (result.reason as Error).message)),
    [[{ n: 1 }], [{ n: 2 }], 'column "nothing" does not exist', [{ n: 3 }]],
  );
  await client.end();
});

test('a client that disconnects in a transaction is rolled back, and its backend is reused', async () => {
  const [one, other] = [await connect(), await connect()];
  await other.query('CREATE TABLE left_behind (n int)');
  await one.query('BEGIN');
  await one.query('INSERT INTO left_behind VALUES (1)');
  (one as unknown as { connection: { stream: { destroy(): void } } }).connection.stream.destroy();
  await other.query('BEGIN');
  await other.query('LOCK TABLE left_behind');
  assert.equal((await other.query('SELECT FROM left_behind')).rowCount, 0);
  await other.query('COMMIT');
  await other.end();
});

test("pg_cancel_backend with a pooled client's process ID works only for the same role", async () => {
  const [slow, other] = [await connect(), await connect()];
  await pooled.admin.query(`RESET password_encryption; CREATE ROLE eve LOGIN PASSWORD 'secret'`);
  const eve = await connect(pooled.connectionString('eve'));
  const { processID: id } = slow as unknown as { processID: number };
  const ask = async (client: Client, values?: readonly unknown[]): Promise<unknown> => {
    const text = `SELECT pg_cancel_backend(${values === undefined ? id : '$1'})`;
    return (await client.query<{ pg_cancel_backend: unknown }>(text, values?.slice())).rows[0]!.pg_cancel_backend;
  };
  for (const values of [undefined, [id]]) {
    const sleeping = assert.rejects(slow.query('SELECT pg_sleep(600)'), { code: '57014' });
    const sleeps = `SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'`;
    while ((await pooled.admin.query(sleeps)).rowCount === 0);
    await ask(eve, values);
    assert.equal((await pooled.admin.query(sleeps)).rowCount, 1);
    assert.equal(await ask(other, values), true);
    await sleeping;
  }
  // Repeat pg_cancel_backend until it finds no backend for the client `slow`. The pool releases that client's backend
  // only after Postgres has closed the connection that carried the cancel request.
  while (await ask(other));
  await Promise.all([slow, other, eve].map((client) => client.end()));
});
