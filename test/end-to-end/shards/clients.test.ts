/**
 * Tests clients of a two-shard branch that cancel, disconnect, wait behind DDL, connect over HTTP and WebSocket, or use
 * binary values.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { after, before, describe, test } from 'node:test';
import * as neon from '@neondatabase/serverless';
import type { Client } from 'pg';
import {
  decodeErrorResponse,
  encodeCancelRequest,
  encodeMessage,
  type WireMessage,
} from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { COPY_DONE, copyData, extended, FLUSH, parse, query, SYNC } from '../pool/client-messages.ts';
import { bindPortal, execute, integer } from './messages.ts';

const KEYS = Array.from({ length: 8 }, (_, index) => index + 1);
const BUSY =
  "FROM pg_stat_activity WHERE datname = current_database() AND usename <> 'strata_admin' AND state <> 'idle'";

const TYPES = `
  CREATE TYPE tone AS ENUM ('calm', 'loud');
  CREATE TYPE label AS (word text, tone tone, tones tone[]);
  CREATE DOMAIN labels AS label[];
  CREATE TYPE label_range AS RANGE (subtype = label);
  CREATE DOMAIN span AS label_range;
  CREATE DOMAIN raw AS bytea;
  ALTER TYPE early ADD ATTRIBUTE tone tone;
  CREATE TYPE nested AS (labels labels, spans span[], ranges label_multirange, early early, raw raw);
  CREATE TABLE samples (tone tone, tones tone[], label label, labels labels, span span, nested nested);
  CALL strata_shards.declare('reference', 'samples');
  ALTER TABLE samples ADD id int PRIMARY KEY, ADD twice int GENERATED ALWAYS AS (id * 2) STORED;
  CREATE TABLE notes (k int NOT NULL, nested nested, tones tone[])`;
const SAMPLES = `
  INSERT INTO samples VALUES (NULL, NULL, NULL, NULL, NULL, NULL, 1), ('calm', '{}', '(,,)', '{}', 'empty', '(,,,,)', 2);
  INSERT INTO samples
  SELECT 'loud', '{{calm,NULL},{loud,calm}}', b, ARRAY[a, NULL, b], label_range(a, NULL),
    (ARRAY[[a], [b]], ARRAY[label_range(a, b)::span], label_multirange(label_range(NULL, a), label_range(b, NULL)),
      (1, 'calm')::early, '\\x00000001')::nested, 3
  FROM (SELECT '(a,calm,{loud})'::label AS a, '(b,loud,{})'::label AS b) AS bounds`;

let platform: TestPlatform;
let url: string;
let client: Client;
/** One superuser connection per shard. */
let admins: Client[];
/** A shard key that the second shard owns. */
let key: number;
let homeKey: number;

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
    CREATE TYPE early AS (n int);
    CREATE TABLE teams (k int PRIMARY KEY); INSERT INTO teams SELECT generate_series(1, 9);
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
    else homeKey = each;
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

// The home shard gives the expected bytes, because its OIDs are those that clients read from the catalogs.
describe('binary values with the OIDs of types that were created after a split', () => {
  let raw: RawSession;

  /** Selects `columns` of the samples on the shard of the key `tenant`. */
  const samples = (tenant: number, columns = 's.*'): string =>
    `SELECT ${columns} FROM samples s, teams WHERE k = ${tenant} ORDER BY id`;
  const binary = (sql: string, ...values: Buffer[]): Buffer[] => [
    parse('', sql),
    bindPortal('', '', values, 1),
    execute(''),
    SYNC,
  ];

  async function exchange(messages: readonly Buffer[]): Promise<WireMessage[]> {
    raw.send(Buffer.concat(messages));
    const responses: WireMessage[] = [];
    for (let left = messages.filter((message) => message === SYNC || message[0] === 0x51).length; left > 0;) {
      const message = (await raw.next())!;
      if (message.type === 'Z') left--;
      responses.push(message);
    }
    return responses;
  }

  /** Returns the payloads of the rows and of the COPY data. */
  async function payloads(...messages: Buffer[]): Promise<Buffer[]> {
    const responses = await exchange(messages);
    const error = responses.find(({ type }) => type === 'E');
    assert.equal(error && decodeErrorResponse(error.payload).message, undefined);
    return responses.filter(({ type }) => type === 'D' || type === 'd').map(({ payload }) => payload);
  }

  function onBothShards(name: string, messages: (tenant: number) => Buffer[]): void {
    test(name, async () => {
      const expected = await payloads(...messages(homeKey));
      assert.notEqual(expected.length, 0);
      assert.deepEqual(await payloads(...messages(key)), expected);
    });
  }

  before(async () => {
    raw = await RawSession.connectTo(url);
    // Creating a large object uses an OID only on the home shard. The OIDs of the types then differ slightly between
    // the shards, so that their ranges overlap.
    await payloads(query('SELECT lo_create(0)'), query(TYPES), query(SAMPLES));
  });
  after(() => raw.close());

  test('types created after a split have different OIDs on the second shard', async () => {
    const oidOn = (tenant: number): Promise<Buffer[]> => payloads(query(samples(tenant, 'pg_typeof(tone)::oid')));
    assert.notDeepEqual(await oidOn(key), await oidOn(homeKey));
  });

  onBothShards('arrays, composites, domains and ranges have the OIDs of the home shard', (tenant) =>
    binary(samples(tenant)),
  );

  onBothShards('anonymous records and row types of tables have the OIDs of the home shard', (tenant) =>
    binary(
      samples(tenant, 's, ARRAY[s], ROW(tone, ROW(), ARRAY[ROW(span, 1)], ARRAY[1], (nested).raw), ARRAY[ROW(tones)]'),
    ),
  );

  onBothShards('OIDs are translated in a value that is larger than a network packet', (tenant) =>
    binary(samples(tenant, 'ARRAY(SELECT ROW(nested, repeat($$x$$, n % 7)) FROM generate_series(1, 2000) n)')),
  );

  onBothShards('OIDs are translated when portals in different formats are read alternately', (tenant) => [
    query('BEGIN'),
    parse('', samples(tenant)),
    bindPortal('binary', '', [], 1),
    bindPortal('text', '', [], 0),
    ...[1, 2, 3].flatMap(() => [execute('binary', 1), SYNC, execute('text', 1)]),
    SYNC,
    query('COMMIT'),
  ]);

  onBothShards('OIDs in binary cursors are translated, in both query protocols', (tenant) => [
    query(`BEGIN; DECLARE c BINARY SCROLL CURSOR FOR ${samples(tenant)}; FETCH ALL c`),
    ...binary('FETCH BACKWARD ALL c'),
    query('COMMIT'),
  ]);

  onBothShards('OIDs are translated in a binary COPY of a query or of a reference table', (tenant) => [
    query(`COPY /* ( é */ (${samples(tenant, `s.*, ')é', '2020-01-01'::date`)}) TO STDOUT (FORMAT binary)`),
    ...binary(`COPY (${samples(tenant)} LIMIT 0) TO STDOUT WITH BINARY`),
    query(`BEGIN; ${samples(tenant)}; COPY BINARY samples TO STDOUT; COPY samples (id, labels) TO STDOUT BINARY`),
    query('COPY samples TO STDOUT; COMMIT'),
  ]);

  test('an error in the query of a binary COPY has its position', async () => {
    const copy = (tenant: number): Buffer[] => [query(`COPY /* é */ (${samples(tenant, 'missing')}) TO STDOUT BINARY`)];
    assert.deepEqual(await exchange(copy(key)), await exchange(copy(homeKey)));
  });

  test('OID translation between shards reflects DDL within a transaction, and its rollback', async () => {
    await payloads(query('SET strata.multi_shard = on; BEGIN; CREATE TYPE added AS (tone tone); SAVEPOINT created'));
    for (const sql of ['SELECT', 'DROP TYPE added; ROLLBACK TO created']) {
      await payloads(query(sql));
      const read = (tenant: number): Promise<Buffer[]> =>
        payloads(...binary(samples(tenant, 'ARRAY[ROW(tone)::added]')));
      assert.deepEqual(await read(key), await read(homeKey));
    }
    await payloads(query('ROLLBACK'));
  });

  test('binary parameters and COPY FROM take the OIDs of the home shard, and a scatter read returns them', async () => {
    const [row] = await payloads(...binary(`${samples(homeKey, 'nested, tones')} DESC LIMIT 1`));
    const tonesAt = 6 + row!.readInt32BE(2);
    const [header] = await payloads(query('COPY (SELECT WHERE false) TO STDOUT BINARY'));
    for (const tenant of [homeKey, key]) {
      const insert = `INSERT INTO notes VALUES (${tenant}, $1, $2) RETURNING nested, tones`;
      assert.deepEqual(await payloads(...binary(insert, row!.subarray(6, tonesAt), row!.subarray(tonesAt + 4))), [row]);
      const tuple = [integer(2, 3), integer(4, 4), integer(4, tenant), row!.subarray(2)];
      const data = Buffer.concat([header!.subarray(0, -2), ...tuple]);
      await payloads(query('COPY notes FROM STDIN BINARY'), encodeMessage('d', data), COPY_DONE);
    }
    const all = await payloads(query('SET strata.scatter = on'), ...binary('SELECT nested, tones FROM notes'));
    assert.deepEqual(all, [row, row, row, row]);
  });
});

test('a read-only endpoint reads all shards, and writes none', async () => {
  await client.query(`UPDATE items SET x = 5 WHERE k = ${key}`);
  const created = await platform.cliJson<{ connection_uri: string }>(['endpoints', 'create', '--read-only']);
  const reader = await platform.connect(created.connection_uri);
  assert.deepEqual(await rows(`SELECT x FROM items WHERE k = ${key}`, reader), [[5]]);
  await reader.query('SET strata.scatter = on; SET strata.multi_shard = on; SET strata.consistent_reads = off');
  assert.deepEqual(await rows('SELECT count(*) FROM items', reader), [[`${KEYS.length}`]]);
  await reader.query(KEYS.map((each) => `SELECT FROM items WHERE k = ${each}`).join(';'));
  for (const text of [`DELETE FROM items WHERE k = ${key}`, 'INSERT INTO kinds VALUES (1)', 'DROP VIEW things'])
    await assert.rejects(reader.query(text), { code: '25006' });
  await assert.rejects(reader.query('BEGIN READ WRITE'), /during recovery/);
  assert.deepEqual(await rows('SELECT 1', reader), [[1]]);
  await reader.end();
});
