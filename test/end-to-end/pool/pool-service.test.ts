/**
 * Tests the pool in front of a stock Postgres when it is full, clients vanish, queries are cancelled and tables change.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect as connectSocket } from 'node:net';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { cstring, encodeCancelRequest, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { waitUntil } from '../../harness/platform.ts';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start({ max_connections: '20' });
after(async () => pooled[Symbol.asyncDispose]());
/** The pool's size: 60% of `max_connections`. */
const SERVERS = 12;

async function connect(): Promise<Client> {
  const client = new Client({ connectionString: pooled.connectionString() });
  client.on('error', () => {});
  await client.connect();
  return client;
}

interface PoolRow {
  readonly state: string;
  readonly role: string;
  readonly database: string;
  readonly client: string | null;
  readonly server_pid: number | null;
  readonly pinned_by: string | null;
  readonly since: Date;
}

async function show(client: Client): Promise<PoolRow[]> {
  return (await client.query<PoolRow>('SHOW strata.pool')).rows;
}

test('SHOW strata.pool lists each pinned client with the reason and time, until it is unpinned', async () => {
  const [client, observer] = [await connect(), await connect()];
  for (const [begin, end, reason] of [
    ['CREATE TEMP TABLE t ()', 'DROP TABLE t', /temporary tables/],
    ['SELECT pg_advisory_lock(1)', 'SELECT pg_advisory_unlock(1)', /advisory locks/],
    ['LISTEN news', 'UNLISTEN news', /LISTEN/],
    ['PREPARE one AS SELECT 1', 'DEALLOCATE one', /PREPARE/],
    [`BEGIN; DECLARE c CURSOR WITH HOLD FOR SELECT 1; COMMIT`, 'CLOSE c', /WITH HOLD/],
  ] as const) {
    await client.query(begin);
    let pinned: PoolRow[] = [];
    const look = async (): Promise<number> =>
      (pinned = (await show(observer)).filter(({ state }) => state === 'pinned')).length;
    await waitUntil(async () => (await look()) === 1, begin);
    assert.match(pinned[0]!.pinned_by!, reason);
    assert.deepEqual([pinned[0]!.role, pinned[0]!.database, pinned[0]!.client], ['alice', 'alice', '127.0.0.1']);
    const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    assert.equal(pinned[0]!.server_pid, rows[0]!.pid);
    assert(Date.now() - pinned[0]!.since.getTime() < 60_000);
    await client.query(end);
    await waitUntil(async () => (await look()) === 0, end);
  }
  await client.end();
  await observer.end();
});

test('killed clients release all server connections, and their transactions are rolled back', async () => {
  const observer = await connect();
  await observer.query('CREATE TABLE begun (n int)');
  const program = `
    import { Client } from 'pg';
    const clients = await Promise.all(Array.from({ length: 200 }, async () => {
      const client = new Client({ connectionString: process.env.URI });
      client.on('error', () => {});
      await client.connect();
      return client;
    }));
    let begun = 0;
    for (const client of clients) {
      client.query('BEGIN; INSERT INTO begun VALUES (1)').then(() => ++begun === ${SERVERS - 1} && console.log('all'),
        () => {});
    }`;
  const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
    env: { ...process.env, URI: pooled.connectionString() },
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  // The observer's open transaction reserves a server connection, so that the child process's clients cannot take them
  // all.
  await observer.query('BEGIN');
  await once(child.stdout, 'data');
  child.kill('SIGKILL');
  await once(child, 'exit');
  // Wait for the transactions of the killed clients to end, by taking a lock that conflicts with theirs.
  await observer.query('LOCK TABLE begun');
  assert.equal((await observer.query('SELECT FROM begun')).rowCount, 0);
  await observer.query('COMMIT');
  await waitUntil(async () => (await show(observer)).every(({ state }) => state === 'free'), 'nobody is served');
  const { rows } = await pooled.admin.query(
    `SELECT FROM pg_stat_activity WHERE usename = 'alice' AND state <> 'idle' AND pid <> pg_backend_pid()`,
  );
  assert.equal(rows.length, 0);
  await observer.end();
});

test('a pool wait timeout reports the number of connections, their holders and a hint', async () => {
  await using full = await PooledPostgres.start({ max_connections: '10' }, { waitMaxMs: 2_000 });
  const connectTo = async (): Promise<Client> => {
    const client = new Client({ connectionString: full.connectionString() });
    client.on('error', () => {});
    await client.connect();
    return client;
  };
  const holders = await Promise.all(Array.from({ length: 6 }, connectTo));
  await holders[0]!.query('SELECT pg_advisory_lock(1)');
  for (const holder of holders.slice(1)) await holder.query('BEGIN');
  const [late, operator] = [await connectTo(), await connectTo()];
  const notices: (string | undefined)[] = [];
  late.on('notice', ({ message }) => notices.push(message));
  const refused = assert.rejects(late.query('SELECT 1'), {
    code: '53300',
    message:
      'no connection to Postgres became free in 2 s: the limit is 6; in use: 6 by alice; pinned to their clients: 1',
    hint: /SHOW strata.pool/,
  });
  const states = (await show(operator)).map(({ state }) => state);
  assert.deepEqual(states, ['pinned', ...Array<string>(5).fill('active'), 'waiting'], 'it is shown at any time');
  await refused;
  assert.match(notices[0]!, /^waiting for a connection to Postgres: the limit is 6; in use: 6 by alice/);
  await holders[1]!.query('COMMIT');
  assert.equal((await operator.query('SELECT 1')).rowCount, 1);
});

test('after a table changes under load, clients get rows or 0A000, and can prepare again', async () => {
  const clients = await Promise.all(Array.from({ length: 16 }, connect));
  const owner = await connect();
  await owner.query('CREATE TABLE changing (n int); INSERT INTO changing VALUES (1)');
  let isOver = false;
  const load = Promise.all(
    clients.map(async (client) => {
      let count = 0;
      for (let version = 0; !isOver || count === 0;) {
        try {
          const { rows } = await client.query({ name: `all ${version}`, text: 'SELECT * FROM changing' });
          assert.equal((rows[0] as { n: number }).n, 1);
          count++;
        } catch (error) {
          if ((error as { code?: string }).code !== '0A000') throw error;
          version++;
        }
      }
      return count;
    }),
  );
  for (let column = 0; column < 30; column++) {
    await owner.query(`ALTER TABLE changing ADD COLUMN c${column} int`);
    await new Promise((resolve) => setImmediate(resolve));
  }
  isOver = true;
  for (const count of await load) assert(count > 0);
  await Promise.all([...clients, owner].map((client) => client.end()));
});

test("cancelling a query that waits for a pool connection spares the client's next query", async () => {
  const holders = await Promise.all(Array.from({ length: SERVERS }, connect));
  for (const holder of holders) await holder.query('BEGIN');
  const client = await connect();
  const waiting = client.query('SELECT 1');
  await waitUntil(async () => (await show(holders[0]!)).some(({ state }) => state === 'waiting'), 'it waits');
  const next = client.query('SELECT 2 AS n');
  const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
  const secret = Buffer.alloc(4);
  secret.writeInt32BE(secretKey);
  const request = connectSocket(pooled.port, '127.0.0.1');
  request.end(encodeCancelRequest(processID, secret));
  await assert.rejects(waiting, { code: '57014' });
  for (const holder of holders) await holder.query('COMMIT');
  assert.deepEqual((await next).rows, [{ n: 2 }]);
  await Promise.all([...holders, client].map((each) => each.end()));
});

test('a cancel request never ends the query of another client', async () => {
  const rounds = Number(process.env['STRATA_TEST_RUNS'] ?? 60);
  const address = {
    host: '127.0.0.1',
    port: pooled.port,
    password: 'secret',
    parameters: { user: 'alice', database: 'alice', options: 'endpoint=ep-test-pooler' },
  };
  const sessions = await Promise.all(Array.from({ length: 30 }, async () => RawSession.connect(address)));
  const cancelled = sessions.slice(0, 10);
  let hits = 0;
  const query = (text: string): Buffer => encodeMessage('Q', cstring(text));
  const run = async (session: RawSession, text: string): Promise<string> => {
    session.send(query(text));
    return (await session.until(1)).map(({ type }) => type).join('');
  };
  let isOver = false;
  const strangers = Promise.all(
    sessions.slice(10).map(async (session) => {
      while (!isOver) assert.match(await run(session, 'SELECT pg_sleep(0.001)'), /^T.*DCZ$/, 'a stranger was hit');
    }),
  );
  await Promise.all(
    cancelled.map(async (session) => {
      for (let round = 0; round < rounds; round++) {
        session.send(query('SELECT pg_sleep(0.01)'));
        const answered = session.until(1);
        await new Promise((resolve) => setTimeout(resolve, round % 16));
        const request = connectSocket(address.port, address.host);
        request.end(encodeCancelRequest(session.cancelKey.readUInt32BE(0), session.cancelKey.subarray(4)));
        request.resume();
        await once(request, 'close');
        if ((await answered).some(({ type }) => type === 'E')) hits++;
        assert.match(await run(session, 'SELECT 1'), /^TDCZ$/, 'the next query was hit');
      }
    }),
  );
  isOver = true;
  await strangers;
  assert(hits > 0 && hits < rounds * cancelled.length, `${hits} hits`);
  for (const session of sessions) session.close();
});
