/** Tests clients of a two-shard branch that cancel, disconnect, wait behind DDL, or connect over HTTP and WebSocket. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { after, before, test } from 'node:test';
import * as neon from '@neondatabase/serverless';
import type { Client } from 'pg';
import { decodeErrorResponse, encodeCancelRequest } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { COPY_DONE, copyData, extended, FLUSH, query } from '../pool/client-messages.ts';

const KEYS = Array.from({ length: 8 }, (_, index) => index + 1);
const BUSY =
  "FROM pg_stat_activity WHERE datname = current_database() AND usename <> 'strata_admin' AND state <> 'idle'";

let platform: TestPlatform;
let url: string;
let client: Client;
/** One superuser connection per shard. */
let admins: Client[];
/** A shard key that the second shard owns. */
let key: number;

const rows = async (text: string, session = client): Promise<unknown[][]> =>
  (await session.query({ text, rowMode: 'array' })).rows;

async function countBusy(condition = 'true'): Promise<number> {
  const found = await Promise.all(admins.map((admin) => rows(`SELECT ${BUSY} AND ${condition}`, admin)));
  return found.flat().length;
}

const untilWaiting = (type: 'Lock' | 'Timeout'): Promise<void> =>
  waitUntil(async () => (await countBusy(`wait_event_type = '${type}'`)) > 0, `a statement waits (${type})`);

/** Cancels the running statement, and returns its SQLSTATE and the transaction status. */
async function cancel(session: RawSession): Promise<string> {
  const { hostname, port } = new URL(url);
  const socket = connect(Number(port), hostname).resume();
  socket.write(encodeCancelRequest(session.cancelKey.readUInt32BE(0), session.cancelKey.subarray(4)));
  await once(socket, 'close');
  const [error, ready] = (await session.until(1)).slice(-2);
  return `${decodeErrorResponse(error!.payload).code} ${ready!.payload.toString()}`;
}

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(`
    CREATE TABLE items (k bigint PRIMARY KEY, x int);
    CREATE TABLE kinds (id bigint PRIMARY KEY);
    CREATE VIEW things AS SELECT id FROM kinds;
    INSERT INTO items SELECT k, 0 FROM generate_series(1, ${KEYS.length}) k`);
  await platform.cli('shards init --key k --reference kinds'.split(' '));
  await platform.cli(['shards', 'split']);
  url = (await platform.cli(['connection-string'])).stdout.trim();
  client = await platform.connect(url);
  for (const each of KEYS) {
    await rows(`SELECT FROM items WHERE k = ${each}`);
    if ((await rows('SHOW strata.route'))[0]![1] === 's2') key = each;
  }
  const { shards } = await platform.cliJson<{ shards: { endpoint_id: string }[] }>(['shards', 'list']);
  admins = await Promise.all(shards.map((shard) => platform.connectAdmin(shard.endpoint_id)));
  await client.query('SET strata.scatter = on');
});
after(async () => {
  await Promise.all([client, ...(admins ?? [])].map((each) => each?.end()));
  await platform.destroy();
});

test('a cancel request ends a statement that runs on a shard', async () => {
  const session = await RawSession.connectTo(url);
  const sleep = `SELECT pg_sleep(600) FROM items WHERE k = ${key}`;
  for (const [text, expected] of [
    [sleep, '57014 I'],
    [`BEGIN; ${sleep}`, '57014 E'],
  ] as const) {
    session.send(query(text));
    await untilWaiting('Timeout');
    assert.equal(await cancel(session), expected);
  }
  session.send(query('ROLLBACK'));
  assert.equal((await session.until(1)).at(-1)!.payload.toString(), 'I');
  session.close();
});

test('a cancel request ends a lock wait of DDL, a reference table write or a scatter read', async () => {
  const session = await RawSession.connectTo(url);
  for (const [holder, waiter] of [
    [`UPDATE items SET x = 1 WHERE k = ${key}`, 'ALTER TABLE items ADD never int'],
    ['INSERT INTO kinds VALUES (1)', 'INSERT INTO kinds VALUES (2)'],
    ['LOCK items', 'SET strata.scatter = on; SELECT count(*) FROM items'],
  ]) {
    await client.query(`BEGIN; ${holder}`);
    session.send(query(waiter!));
    await untilWaiting('Lock');
    assert.equal(await cancel(session), '57014 I');
    await client.query('ROLLBACK');
    assert.equal(await countBusy(), 0);
  }
  session.close();
});

test('cancelling a statement that waits for a pool connection fails its transaction', async () => {
  const password = 'a long enough password';
  await client.query(`CREATE ROLE single LOGIN PASSWORD '${password}' CONNECTION LIMIT 1`);
  const limited = Object.assign(new URL(url), { username: 'single', password }).href;
  const [holder, waiter] = [await platform.connect(limited), await RawSession.connectTo(limited)];
  await holder.query('BEGIN; SELECT 1');
  waiter.send(query('BEGIN; SELECT 1'));
  const isWaiting = async () => (await rows('SHOW strata.pool')).some(([state]) => state === 'waiting');
  await waitUntil(isWaiting, 'the client waits');
  assert.equal(await cancel(waiter), '57014 E');
  await holder.end();
  waiter.send(Buffer.concat([query('SELECT 1'), query('ROLLBACK')]));
  const responses = await waiter.until(2);
  assert.equal(decodeErrorResponse(responses[0]!.payload).code, '25P02');
  assert.equal(responses.at(-1)!.payload.toString(), 'I');
  waiter.close();
});

test('a client that disconnects at any stage has no effect, and leaves no transaction behind', async () => {
  const update = `UPDATE items SET x = 9 WHERE k = ${key}`;
  const stages: [messages: Buffer[], lastResponse: string][] = [
    [[query('BEGIN')], 'Z'],
    [[query(`BEGIN; ${update}`)], 'Z'],
    [[query(`BEGIN; ${update}; SELECT 1 / 0`)], 'Z'],
    [[...extended(update), FLUSH, query('COMMIT').subarray(0, 7)], 'C'],
    [[query(`DECLARE c CURSOR WITH HOLD FOR SELECT FROM items WHERE k = ${key}`)], 'Z'],
    [[query('BEGIN; INSERT INTO kinds VALUES (9); ALTER TABLE items ADD never int')], 'Z'],
    [[query('COPY items FROM STDIN'), copyData('100\t9\n101\t9\n102\t')], 'G'],
    [[query(`BEGIN; ${update}; SELECT generate_series(1, 1e12) FROM items WHERE k = ${key}`)], 'D'],
  ];
  for (const [messages, lastResponse] of stages) {
    const session = await RawSession.connectTo(url);
    session.send(Buffer.concat(messages));
    while ((await session.next())!.type !== lastResponse);
    session.close();
    await waitUntil(async () => (await countBusy()) === 0, `the shards are idle after ${messages[0]!.toString()}`);
  }
  assert.deepEqual(
    await rows('SELECT * FROM items ORDER BY k'),
    KEYS.map((each) => [`${each}`, 0]),
  );
  assert.deepEqual(await rows('TABLE kinds'), []);
});

test('a statement blocked by DDL fails only if that DDL changes how it must be routed', async () => {
  const other = await platform.connect(url);
  const behind = async (definition: string, text: string): Promise<unknown> => {
    await client.query(`BEGIN; ${definition}`);
    const result = rows(text, other).catch(({ code }: { code: string }) => code);
    await untilWaiting('Lock');
    await client.query('COMMIT');
    return result;
  };
  const [items, things] = [`SELECT * FROM items WHERE k = ${key}`, `SELECT * FROM things WHERE id = ${key}`];
  assert.deepEqual(await behind('ALTER TABLE items ADD y int DEFAULT 1', items), [[`${key}`, 0, 1]]);
  await other.query('BEGIN');
  assert.deepEqual(await behind('ALTER TABLE items DROP y', items), [[`${key}`, 0]]);
  await other.query('COMMIT');
  assert.equal(await behind('CREATE OR REPLACE VIEW things AS SELECT k AS id FROM items', things), '40001');
  assert.deepEqual(await rows(things, other), [[`${key}`]]);
  await other.end();
});

test('a COPY fails with 40001 if its table becomes sharded while it waits for a lock', async () => {
  await client.query("CREATE TABLE late (id bigint NOT NULL); CALL strata_shards.declare('unsharded', 'late')");
  await client.query("BEGIN; CALL strata_shards.declare('sharded', 'late', 'id')");
  const session = await RawSession.connectTo(url);
  session.send(Buffer.concat([query('COPY late FROM STDIN'), copyData(`${key}\n`), COPY_DONE]));
  await untilWaiting('Lock');
  await client.query('COMMIT');
  assert.equal(decodeErrorResponse((await session.until(1)).at(-2)!.payload).code, '40001');
  session.close();
});

test('SQL over HTTP and over a WebSocket is routed to the right shard', async () => {
  neon.neonConfig.fetchEndpoint = (host, port) => `http://${host}:${port}/sql`;
  neon.neonConfig.wsProxy = (host, port) => `${host}:${port}/v2`;
  neon.neonConfig.useSecureWebSocket = false;
  const sql = neon.neon(url);
  const socket = new neon.Client(url);
  await socket.connect();
  for (const each of KEYS) {
    await sql`UPDATE items SET x = 1 WHERE k = ${each}`;
    const batch = [sql`UPDATE items SET x = x + 1 WHERE k = ${each}`, sql`SELECT x FROM items WHERE k = ${each}`];
    assert.deepEqual(await sql.transaction(batch, { isolationLevel: 'Serializable' }), [[], [{ x: 2 }]]);
    assert.deepEqual((await socket.query('SELECT x FROM items WHERE k = $1', [each])).rows, [{ x: 2 }]);
  }
  await assert.rejects(sql`SELECT * FROM items`, { code: '0A000', message: /^ST-S001/ });
  await assert.rejects(sql.transaction(KEYS.map((each) => sql`DELETE FROM items WHERE k = ${each}`)), /ST-S016/);
  await socket.end();
  assert.deepEqual(await rows('SELECT sum(x) FROM items'), [[`${2 * KEYS.length}`]]);
});

test('a read-only endpoint reads all shards, and writes none', async () => {
  await client.query(`UPDATE items SET x = 5 WHERE k = ${key}`);
  const created = await platform.cliJson<{ connection_uri: string }>(['endpoints', 'create', '--read-only']);
  const reader = await platform.connect(created.connection_uri);
  assert.deepEqual(await rows(`SELECT x FROM items WHERE k = ${key}`, reader), [[5]]);
  await reader.query('SET strata.scatter = on; SET strata.multi_shard = on');
  assert.deepEqual(await rows('SELECT count(*) FROM items', reader), [[`${KEYS.length}`]]);
  await reader.query(KEYS.map((each) => `SELECT FROM items WHERE k = ${each}`).join(';'));
  for (const text of [`DELETE FROM items WHERE k = ${key}`, 'INSERT INTO kinds VALUES (1)', 'DROP VIEW things'])
    await assert.rejects(reader.query(text), { code: '25006' });
  await assert.rejects(reader.query('BEGIN READ WRITE'), /during recovery/);
  assert.deepEqual(await rows('SELECT 1', reader), [[1]]);
  await reader.end();
});
