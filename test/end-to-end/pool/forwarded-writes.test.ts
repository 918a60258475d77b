/**
 * Tests a read-only endpoint whose pool forwards writes to the primary. Clients write as on any endpoint and read their
 * own writes at once, or get an error with a hint.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import postgres from 'postgres';
import { CACHE_TTL_MS } from '../../../src/api/gateway/logins.ts';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { copyIn } from '../../clients/copy-in.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { COPY_DONE, copyData, FLUSH, query } from './client-messages.ts';
import { describeBatch, randomBatch, randomFrom, readable, TEXTS } from './random-pipelines.ts';

const READ_FIRST = /cannot execute .* in a read-only transaction/;
const ROUNDS = Number(process.env['STRATA_TEST_RUNS'] ?? 10);
const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const WRITING = ['SELECT add()', 'SELECT add(), n FROM numbers ORDER BY n'];
const NUMBERS =
  `CREATE TABLE numbers (n int); CREATE FUNCTION add() RETURNS int LANGUAGE sql AS 'INSERT INTO numbers VALUES (9) ` +
  `RETURNING n'`;

describe("a read-only endpoint forwards its pooled clients' writes to the primary", () => {
  let platform: TestPlatform;
  let endpointId: string;
  let uri: string;
  let client: Client;

  before(async () => {
    platform = await TestPlatform.start();
    const endpoint = await platform.cliJson<{ id: string; connection_uri: string }>([
      ...['endpoints', 'create', 'main', '--read-only'],
    ]);
    endpointId = endpoint.id;
    uri = (await platform.cli(['connection-string', endpointId, '--pooled'])).stdout.trim();
    await platform.psql(`CREATE TABLE notes (n int PRIMARY KEY, t text); CREATE SEQUENCE ids;
      CREATE FUNCTION add_note(n int) RETURNS int
        LANGUAGE plpgsql AS 'BEGIN INSERT INTO notes VALUES (n); RETURN n; END'`);
    await platform.psql(NUMBERS);
    await set('on');
    client = await platform.connect(uri);
  });
  after(async () => {
    await client?.end();
    await platform?.destroy();
  });

  async function set(value: string): Promise<void> {
    await platform.cli(['endpoints', 'update', endpointId, `strata.forward_writes=${value}`]);
  }

  const isReader = async (session = client): Promise<boolean> =>
    (await session.query<{ is: boolean }>('SELECT pg_is_in_recovery() AS is')).rows[0]!.is;
  const count = async (where: string, session = client): Promise<number> =>
    (await session.query<{ n: number }>(`SELECT count(*)::int AS n FROM notes WHERE ${where}`)).rows[0]!.n;

  test('every kind of write is forwarded, and is visible to its client at once', async () => {
    for (let n = 1; n <= 30; n++) {
      await client.query(
        n % 3 === 0 ? `INSERT INTO notes VALUES (${n})` : { text: 'INSERT INTO notes VALUES ($1)', values: [n] },
      );
      assert.equal(await count(`n = ${n}`), 1);
    }
    assert(await isReader());
    const statement = { name: 'add', text: 'INSERT INTO notes VALUES ($1) RETURNING n' };
    for (const n of [31, 32]) assert.deepEqual((await client.query({ ...statement, values: [n] })).rows, [{ n }]);
    assert.deepEqual((await client.query('SELECT add_note(33) AS n')).rows, [{ n: 33 }]);
    assert.deepEqual((await client.query({ text: 'SELECT add_note($1) AS n', values: [34] })).rows, [{ n: 34 }]);
    const call = { name: 'call', text: 'SELECT add_note($1) AS n' };
    for (const n of [35, 36]) assert.deepEqual((await client.query({ ...call, values: [n] })).rows, [{ n }]);
    assert.deepEqual((await client.query(`SELECT nextval('ids')::int AS id`)).rows, [{ id: 1 }]);
    assert.equal((await client.query('SELECT * FROM notes WHERE n = 1 FOR UPDATE')).rowCount, 1);
    await client.query('CREATE TABLE others (n int); INSERT INTO others VALUES (7)');
    assert.deepEqual((await client.query('TABLE others')).rows, [{ n: 7 }]);
    await client.query(`DO $$ BEGIN PERFORM add_note(37); END $$`);
    assert.equal(await count('n > 30'), 7);
    assert(await isReader());
  });

  test('COPY FROM STDIN on a replica is forwarded to the primary', async () => {
    await copyIn(client, 'notes', ['100\ta\n', '101\tb\n']);
    assert.equal(await count('n IN (100, 101)'), 2);
  });

  test('errors of the primary reach the client, and the session continues', async () => {
    await assert.rejects(client.query('INSERT INTO notes VALUES (1)'), { code: '23505' });
    await assert.rejects(client.query('SELECT add_note(1)'), { code: '23505' });
    assert.equal(await count('n = 1'), 1);
  });

  test('a transaction that writes first is forwarded; one that reads first fails with a hint', async () => {
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ');
    await client.query('INSERT INTO notes VALUES (200)');
    assert.deepEqual((await client.query('SHOW transaction_isolation')).rows, [
      { transaction_isolation: 'repeatable read' },
    ]);
    await client.query('SELECT add_note(201)');
    await client.query('ROLLBACK');
    assert.equal(await count('n >= 200'), 0);

    await client.query('BEGIN');
    assert.equal(await count('n = 1'), 1);
    await assert.rejects(client.query('INSERT INTO notes VALUES (202)'), {
      message: READ_FIRST,
      hint: /BEGIN READ WRITE/,
    });
    await client.query('ROLLBACK');

    await client.query('BEGIN READ WRITE');
    assert.equal(await isReader(), false);
    assert.equal(await count('n = 1'), 1);
    await client.query('INSERT INTO notes VALUES (203)');
    await client.query('COMMIT');
    assert(await isReader());
    assert.equal(await count('n = 203'), 1);
  });

  test('writes of a session or transaction that is set to read-only are rejected', async () => {
    const careful = await platform.connect(uri);
    await careful.query('SET default_transaction_read_only = on');
    await assert.rejects(careful.query('INSERT INTO notes VALUES (300)'), READ_FIRST);
    await assert.rejects(careful.query('SELECT add_note(300)'), READ_FIRST);
    await careful.query('RESET default_transaction_read_only');
    await careful.query('BEGIN READ ONLY');
    await assert.rejects(careful.query('INSERT INTO notes VALUES (300)'), READ_FIRST);
    await careful.query('ROLLBACK');
    await careful.query('BEGIN; SET TRANSACTION READ ONLY');
    await assert.rejects(careful.query('INSERT INTO notes VALUES (300)'), READ_FIRST);
    await careful.end();
    const options = await platform.connect(`${uri}?options=-c%20default_transaction_read_only%3Don`);
    await assert.rejects(options.query('INSERT INTO notes VALUES (300)'), READ_FIRST);
    await options.end();
    assert.equal(await count('n = 300'), 0);
  });

  test('a read after SET ROLE waits until a lagging replica has the newly created role', async () => {
    const [session, replica] = [await platform.connect(uri), await platform.connectAdmin(endpointId)];
    await replica.query('SELECT pg_wal_replay_pause()');
    await session.query(`CREATE ROLE recent; GRANT recent TO current_user; CREATE SEQUENCE recent_ids START 7;
      GRANT USAGE ON recent_ids TO recent; SELECT nextval('recent_ids'); SET ROLE recent`);
    const read = session.query('SELECT current_user::text, lastval()::int, pg_is_in_recovery()');
    // Give the pool time to attempt the read. The test's result does not depend on this delay.
    await Promise.race([read, sleep(300)]);
    await replica.query('SELECT pg_wal_replay_resume()');
    assert.deepEqual((await read).rows, [{ current_user: 'recent', lastval: 7, pg_is_in_recovery: true }]);
    await Promise.all([session.end(), replica.end()]);
  });

  test('a forwarding replica passes on session settings, and supports temporary tables', async () => {
    const session = await platform.connect(uri);
    await session.query(`SET application_name = 'kept'; SET my.tenant = 'seven'`);
    await session.query(
      `INSERT INTO notes VALUES (400, current_setting('application_name') || current_setting('my.tenant'))`,
    );
    assert.deepEqual((await session.query('SELECT t FROM notes WHERE n = 400')).rows, [{ t: 'keptseven' }]);
    await session.query(`SET my.tenant = 'eight'`);
    const { rows } = await session.query(`INSERT INTO notes VALUES (402, current_setting('my.tenant')) RETURNING t`);
    assert.deepEqual(rows, [{ t: 'eight' }]);
    await session.query('CREATE TEMPORARY TABLE own (n int)');
    assert.equal((await session.query('TABLE own')).rowCount, 0);
    await session.query('DROP TABLE own');
    await session.query('SELECT 1');
    assert(await isReader(session));
    await session.query('PREPARE adding AS INSERT INTO notes VALUES (401)');
    await assert.rejects(session.query('EXECUTE adding'), {
      message: READ_FIRST,
      hint: /pinned to the read replica.*statements of PREPARE/,
    });
    await session.end();
  });

  test('a replica forwards the pipelined writes of the postgres.js driver', async () => {
    const sql = postgres(uri, { max: 1, onnotice: () => {} });
    await Promise.all([500, 501].map((n) => sql`INSERT INTO notes VALUES (${n})`));
    const rows = await Promise.all([
      sql`SELECT count(*)::int AS n FROM notes WHERE n IN (500, 501)`,
      sql`SELECT add_note(${502}) AS n`,
      sql`SELECT count(*)::int AS n FROM notes WHERE n >= 500`,
      sql`SELECT add_note(503) AS n`,
      sql`DELETE FROM notes WHERE n = ${500} RETURNING n`,
      sql`SELECT count(*)::int AS n FROM notes WHERE n >= 500`,
    ]);
    assert.deepEqual(
      rows.map(([row]) => row!['n']),
      [2, 502, 3, 503, 500, 3],
    );
    await sql.end();
  });

  test('a cancel request ends a statement forwarded to the primary', async () => {
    const sql = postgres(uri, { max: 1 });
    const slow = sql`INSERT INTO notes SELECT 600 FROM pg_sleep(600)`.execute();
    const isUnderWay = `SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'INSERT%pg_sleep(600)%'`;
    await waitUntil(async () => (await platform.psql(isUnderWay)) === '1', 'it is under way');
    slow.cancel();
    await assert.rejects(slow, { code: '57014' });
    assert.equal((await sql`SELECT 1 FROM notes WHERE n = 600`).count, 0);
    await sql.end();
  });

  // The pool may reject a write in only two cases: the client has already read in the same transaction, or has already
  // received part of the response.
  test(`random pipelines match the primary or are rejected (seed ${SEED}, ${ROUNDS} rounds)`, async () => {
    await platform.psql('CREATE DATABASE oracle');
    const oracle = Object.assign(new URL(platform.connectionString), { pathname: '/oracle' }).href;
    await platform.psql(NUMBERS, oracle);
    const random = randomFrom(SEED);
    for (let round = 0; round < ROUNDS; round++) {
      const sessions = [await RawSession.connectTo(oracle), await RawSession.connectTo(uri)];
      for (const session of sessions) {
        session.send(encodeMessage('Q', cstring('TRUNCATE numbers')));
        await session.until(1);
      }
      const log: string[] = [];
      for (let batch = 0; batch < 12; batch++) {
        const { messages, readyCount } = randomBatch(random, [...TEXTS, ...WRITING]);
        const cut = random(messages.length + 1);
        const answers: string[][] = [];
        for (const session of sessions) {
          session.send(Buffer.concat(messages.slice(0, cut)));
          if (random(2) === 0) await new Promise((resolve) => setImmediate(resolve));
          session.send(Buffer.concat(messages.slice(cut)));
          const answer = await session.until(readyCount);
          // Skip ParameterStatus messages, which differ between primary and replica.
          answers.push(answer.filter(({ type }) => type !== 'S').map(readable));
        }
        log.push(describeBatch(messages));
        if (answers[1]!.some((answer) => answer.includes('|C25006|')) || answers[0]!.includes('Z E')) break;
        assert.deepEqual(answers[1], answers[0], `round ${round} of seed ${SEED}, after:\n${log.join('\n--\n')}`);
      }
      for (const session of sessions) session.close();
    }
  });

  test('a COPY forwarded to the primary continues when a Flush message follows its command', async () => {
    const session = await RawSession.connectTo(uri);
    session.send(Buffer.concat([query('COPY numbers FROM STDIN'), FLUSH, copyData('1\n'), COPY_DONE]));
    const types = (await session.until(1)).map(({ type }) => type).filter((type) => type !== 'S');
    assert.deepEqual(types, ['G', 'C', 'Z']);
    session.close();
  });

  test('writes are rejected on direct connections, and after forwarding is turned off', async () => {
    const direct = (await platform.cli(['connection-string', endpointId])).stdout.trim();
    await assert.rejects(platform.psql('INSERT INTO notes VALUES (700)', direct), {
      message: READ_FIRST,
      hint: /strata connection-string/,
    });
    await set('off');
    await sleep(CACHE_TTL_MS); // Wait until the pool's cache of the endpoint's settings has expired.
    await assert.rejects(platform.psql('INSERT INTO notes VALUES (700)', uri), READ_FIRST);
    await assert.rejects(set('perhaps'), /strata.forward_writes must be on or off/);
  });
});
