/**
 * Clients of a pool with two server connections get the same responses as on direct connections. The clients take
 * turns, so a seed always gives the same interleaving. `STRATA_TEST_RUNS` is the number of random rounds.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { connect } from 'node:net';
import { after, test, type TestContext } from 'node:test';
import { encodeCancelRequest, encodeMessage } from '../../../src/postgres/wire.ts';
import { Statement } from '../../../src/proxy/pool/statements.ts';
import type { RawSession } from '../../clients/raw-session.ts';
import { waitUntil } from '../../harness/platform.ts';
import {
  bind,
  close,
  COPY_DONE,
  copyData,
  describe,
  EXECUTE,
  extended,
  FLUSH,
  parse,
  query,
  SYNC,
} from './client-messages.ts';
import { PooledPostgres } from './pooled-postgres.ts';
import { describeBatch, randomFrom } from './random-pipelines.ts';
import { PINS, RandomSteps, SCHEMA } from './random-sessions.ts';
import { TwinSession } from './twin-session.ts';

const ROUNDS = Number(process.env['STRATA_TEST_RUNS'] ?? 4);
const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STEPS = 200;
const SERVERS = 2;
const CLIENTS = 4;
const CHANGED = 'E 0A000 cached plan must not change result type';

const pooled = await PooledPostgres.start({ autovacuum: 'off' }, { serverCount: SERVERS });
after(async () => pooled[Symbol.asyncDispose]());
await pooled.admin.query('CREATE DATABASE oracle OWNER alice');
await pooled.admin.query('CREATE ROLE guest; GRANT guest TO alice');

/** Recreates the schema, and connects `count` new clients. */
async function begin(context: TestContext, count: number): Promise<TwinSession[]> {
  const busy = `SELECT FROM pg_stat_activity WHERE usename = 'alice' AND (datname = 'oracle' OR state <> 'idle')`;
  await waitUntil(async () => (await pooled.admin.query(busy)).rowCount === 0, 'earlier sessions have ended');
  const clients: TwinSession[] = [];
  while (clients.length < count) clients.push(await TwinSession.connect(pooled));
  context.after(() => clients.forEach((client) => client.close()));
  const responses = await clients[0]!.query(
    `SET LOCAL lock_timeout = 0; SET LOCAL client_min_messages = error; ${SCHEMA}`,
  );
  assert.equal(responses.at(-2), 'C GRANT|');
  return clients;
}

/**
 * Runs the messages once on each of the two server connections. `other` occupies the connection that must not be used.
 */
async function onBothServers(client: TwinSession, other: TwinSession, messages: Buffer[]): Promise<string[][]> {
  const responses: string[][] = [];
  const serverOf = async ({ pooled: session }: TwinSession): Promise<string> => {
    session.send(query('BEGIN; SELECT pg_backend_pid()'));
    return (await session.until(1)).find(({ type }) => type === 'D')!.payload.toString('latin1');
  };
  const commit = async ({ pooled: session }: TwinSession): Promise<void> => {
    session.send(query('COMMIT'));
    await session.until(1);
  };
  const third = await TwinSession.connect(pooled);
  assert.notEqual(await serverOf(other), await serverOf(third));
  await commit(third);
  responses.push(await client.run(messages));
  await serverOf(third);
  await commit(other);
  responses.push(await client.run(messages));
  await commit(third);
  third.close();
  return responses;
}

for (let round = 0; round < ROUNDS; round++) {
  test(`random sessions get the same responses as direct connections (seed ${SEED + round})`, async (context) => {
    const steps = new RandomSteps(randomFrom(SEED + round));
    const clients = await begin(context, CLIENTS);
    const log: string[] = [];
    let pinned: TwinSession | undefined;
    for (let step = 0; step < STEPS; step++) {
      const holders = clients.filter((client) => client.status !== 'I' || client === pinned);
      const client = steps.pick(holders.length < SERVERS ? clients : holders);
      let messages = steps.next(client.status !== 'I');
      if (client.status === 'I' && client === pinned && steps.random(6) === 0) {
        [messages, pinned] = [[query('DISCARD ALL')], undefined];
      } else if (pinned === undefined && steps.random(40) === 0) {
        [messages, pinned] = [[query(steps.indirect(steps.pick(PINS)))], client];
      }
      log.push(`-- client ${clients.indexOf(client)}\n${describeBatch(messages)}`);
      await client.run(messages, steps.random(2) * steps.random(Buffer.concat(messages).length)).catch((error) => {
        throw new Error(`step ${step} differs, after:\n${log.join('\n')}`, { cause: error });
      });
    }
  });
}

test('a prepared statement whose result type has changed fails on every server connection', async (context) => {
  const [old, late, other] = (await begin(context, 3)) as [TwinSession, TwinSession, TwinSession];
  const text = 'SELECT * FROM things WHERE id = 1';
  await old.run([parse('all', text), parse('', text), SYNC]);
  await onBothServers(old, other, [bind('all'), EXECUTE, SYNC]);
  await other.query('ALTER TABLE things DROP a');
  await late.run([parse('all', text), SYNC]);
  for (const [client, name] of [
    [late, 'all'],
    [old, 'all'],
    [old, ''],
    [late, 'all'],
  ] as const) {
    const all = await onBothServers(client, other, [bind(name), EXECUTE, SYNC, describe(name), SYNC]);
    for (const responses of all) assert.equal(responses.includes(CHANGED), client === old);
  }
  old.pooled.send(Buffer.concat([bind('all'), SYNC]));
  assert.match((await old.pooled.until(1))[0]!.payload.toString(), /\0RRevalidateCachedQuery\0/);
});

test('a binary parameter keeps its inferred type on every server connection', async (context) => {
  const [client, other] = (await begin(context, 2)) as [TwinSession, TwinSession];
  await client.run([parse('find', 'SELECT id FROM things WHERE b = $1'), SYNC]);
  await other.query('ALTER TABLE things ALTER b TYPE real');
  const all = await onBothServers(client, other, [bind('find', Buffer.from([0, 0, 0, 21])), EXECUTE, SYNC]);
  for (const responses of all) assert(responses.includes('C SELECT 1|'));
});

test('the pool prepares a statement again if a new table shadows the one it referred to', async (context) => {
  const [old, late, other] = (await begin(context, 3)) as [TwinSession, TwinSession, TwinSession];
  const run = [bind('count'), EXECUTE, SYNC];
  for (const client of [old, late]) await client.query('SET search_path = other, public');
  await old.run([parse('count', 'SELECT count(*) FROM loaded'), SYNC]);
  await onBothServers(old, other, run);
  await other.query('CREATE TABLE other.loaded AS SELECT 1 AS n');
  await late.run([parse('count', 'SELECT count(*) FROM loaded'), SYNC]);
  await onBothServers(late, other, run);
});

test("a pooled client cannot use or close another client's prepared statement", async (context) => {
  const [owner, other] = (await begin(context, 2)) as [TwinSession, TwinSession];
  await owner.run([parse('mine', 'SELECT $1::int'), SYNC, bind('mine'), SYNC]);
  // Guess the server-side name of the prepared statement of the session `owner`, so that the other client can try to
  // use it. The pool runs in this process and numbers these names consecutively. So create one more `Statement`, and
  // subtract one from the number in its name.
  const name = new Statement(Buffer.alloc(3)).name.replace(/\d+$/, (next) => String(Number(next) - 1));
  other.pooled.send(Buffer.concat([close(name), bind(name, '1'), EXECUTE, SYNC]));
  assert.equal(typesOf(await other.pooled.until(1)), '3EZ');
  await owner.run([query('BEGIN'), bind('mine', '1'), EXECUTE, SYNC, query('COMMIT')]);
});

test('DEALLOCATE drops a protocol-level prepared statement only when Postgres executes it', async (context) => {
  const [client, other] = await begin(context, 2);
  const name = 'n'.repeat(70);
  await other!.run([parse('mine', 'SELECT 1'), SYNC]);
  await client!.run([parse(name, 'SELECT 1'), SYNC, query(`DEALLOCATE ${name}`), query(`DEALLOCATE ${name}`)]);
  for (const messages of [
    [query('DEALLOCATE mine')],
    [query('BEGIN; SELECT 1/0'), query('DEALLOCATE mine'), query('ROLLBACK')],
    [query('SELECT 1; /* comment */ DEALLOCATE PREPARE "mine"; DEALLOCATE mine')],
    [parse('', 'DEALLOCATE mine'), SYNC],
    [...extended('SELECT 1/0'), ...extended('DEALLOCATE mine'), SYNC],
    [...extended('DEALLOCATE mine'), parse('mine', 'SELECT 2'), SYNC],
    [...extended('DEALLOCATE mine'), close('mine'), SYNC],
    [query(`DO 'BEGIN DEALLOCATE mine; END'`), parse('mine', 'SELECT 3'), SYNC],
  ]) {
    await client!.run([close('mine'), parse('mine', 'SELECT 1'), SYNC, ...messages, bind('mine'), EXECUTE, SYNC]);
    await other!.run([bind('mine'), EXECUTE, SYNC]);
  }
});

test("SQL cannot use another client's prepared statement by guessing its server name", async (context) => {
  const [client, other] = await begin(context, 2);
  await other!.run([parse('theirs', `SELECT 'not by counting'`), SYNC]);
  const name = `strata_${Number(new Statement(Buffer.alloc(3)).name.split('_').at(-1)) - 1}`;
  for (const command of ['EXECUTE', 'EXPLAIN EXECUTE', 'DEALLOCATE']) await client!.query(`${command} ${name}`);
  await client!.query(`PREPARE ${name} AS SELECT 1`);
});

test('a COPY that fails within a CopyData message reports the error at once', async (context) => {
  const [client, other] = (await begin(context, 2)) as [TwinSession, TwinSession];
  const copy = 'COPY loaded FROM STDIN';
  const second = copyData('2\n'.repeat(1000));
  for (const start of [[query(copy)], [...extended(copy), SYNC]]) {
    client.pooled.send(Buffer.concat([...start, copyData('bad\n'), SYNC, second.subarray(0, 100)]));
    assert.match(typesOf(await client.pooled.until(start.length === 1 ? 2 : 1)), /GEZ+$/);
    await other.query('SELECT 1');
    client.pooled.send(Buffer.concat([second.subarray(100), COPY_DONE]));
    await client.query('SELECT 2');
    await onBothServers(client, other, [query('SELECT count(*) FROM loaded')]);
  }
});

test('a cancelled COPY, and a query during COPY, leave the pool intact', async (context) => {
  const [client, other, rude] = (await begin(context, 3)) as [TwinSession, TwinSession, TwinSession];
  const start = Buffer.concat([...extended('COPY loaded FROM STDIN'), SYNC, copyData('1\n')]);
  client.pooled.send(start);
  await skipUntil(client.pooled, 'G');
  const { cancelKey } = client.pooled;
  const request = connect(pooled.port, '127.0.0.1').resume();
  await once(request.end(encodeCancelRequest(cancelKey.readUInt32BE(0), cancelKey.subarray(4))), 'close');
  client.pooled.send(Buffer.concat([copyData('2\n'), copyData('3\n'), COPY_DONE, SYNC]));
  assert.match((await client.pooled.until(1))[0]!.payload.toString(), /\0C57014\0/);
  client.pooled.send(query('SELECT 1'));
  // Skip ahead to this query's CommandComplete, because an extra ReadyForQuery can precede it. That happens if Postgres
  // received the cancel request before the Sync that was sent with the COPY command.
  await skipUntil(client.pooled, 'C');
  await client.pooled.until(1);
  rude.pooled.send(start);
  await skipUntil(rude.pooled, 'G');
  rude.pooled.send(query('SELECT 1'));
  assert.match(typesOf(await rude.pooled.until(1)), /^E+$/, 'the session ends');
  await onBothServers(client, other, [query('SELECT count(*) FROM loaded')]);
});

test('a client that disconnects before its Sync commits nothing', async (context) => {
  const [observer, other] = (await begin(context, 2)) as [TwinSession, TwinSession];
  const copy = [...extended('COPY loaded FROM STDIN'), SYNC, copyData('1\n')];
  for (const [messages, last] of [
    [[...extended('INSERT INTO loaded VALUES (1)'), FLUSH], 'C'],
    [[...copy, COPY_DONE, FLUSH], 'C'],
    [copy, 'G'],
    [[query('COPY loaded FROM STDIN'), copyData('1\n2\n').subarray(0, 7)], 'G'],
  ] as const) {
    const client = await TwinSession.connect(pooled);
    client.pooled.send(Buffer.concat(messages));
    await skipUntil(client.pooled, last);
    client.close();
    await observer.query('BEGIN; SET LOCAL lock_timeout = 0; LOCK loaded; SELECT count(*) FROM loaded; COMMIT');
  }
  await onBothServers(observer, other, [query('SELECT 1')]);
});

test('a truncated Bind ends only its own session', async (context) => {
  const [client, other] = (await begin(context, 2)) as [TwinSession, TwinSession];
  client.pooled.send(Buffer.concat([parse('', 'SELECT pg_cancel_backend($1)'), encodeMessage('B', '\0\0'), SYNC]));
  assert.match((await client.pooled.until(1)).find(({ type }) => type === 'E')!.payload.toString(), /\0C08P01\0/);
  await other.query('SELECT 1');
});

function typesOf(messages: readonly { readonly type: string }[]): string {
  return messages.map(({ type }) => type).join('');
}

async function skipUntil(session: RawSession, type: string): Promise<void> {
  for (;;) {
    const message = await session.next();
    assert(message !== undefined, `the session ended before a message of type ${type}`);
    if (message.type === type) return;
  }
}
