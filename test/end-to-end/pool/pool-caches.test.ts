/**
 * Tests that one pooled client's settings do not affect the next client through the backend's caches or timers. The
 * pool has one server connection. A new direct connection gives the expected results.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, escapeLiteral, type QueryConfig } from 'pg';
import { RawSession } from '../../clients/raw-session.ts';
import { extended, query, SYNC } from './client-messages.ts';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start({ fsync: 'off' }, { serverCount: 1 });
after(async () => pooled[Symbol.asyncDispose]());
const { postgres } = pooled;
const admin = await postgres.connect('alice');
await admin.query(String.raw`CREATE EXTENSION isn; CREATE ROLE fine ROLE alice;
  GRANT SET ON PARAMETER plpgsql.variable_conflict, app.tenant TO alice;
  SET ROLE alice; SET check_function_bodies = off;
  CREATE TABLE prices (amount numeric(9, 0)); INSERT INTO prices VALUES (1);
  CREATE SCHEMA fine CREATE TABLE prices (amount numeric(9, 2)); GRANT USAGE ON SCHEMA fine TO fine;
  CREATE FUNCTION tenant() RETURNS text IMMUTABLE RETURN coalesce(current_setting('app.tenant', true), '');
  CREATE FUNCTION who() RETURNS text IMMUTABLE RETURN current_user;
  CREATE DOMAIN hex AS text CHECK (VALUE = decode('41', 'hex')::text)`);

type Step = string | QueryConfig;

async function connect(): Promise<Client> {
  const client = new Client(pooled.connectionString());
  client.on('error', () => {});
  await client.connect();
  return client;
}

/** Runs the steps and ends the session. Returns the last value, or the SQLSTATE of the first error. */
async function play(client: Client, steps: readonly Step[]): Promise<unknown> {
  let last: unknown;
  try {
    for (const step of steps) {
      for (const { rows } of [await client.query<Record<string, unknown>>(step)].flat())
        last = Object.values(rows[0] ?? {}).at(-1) ?? last;
    }
    return last;
  } catch (error) {
    return `error ${(error as { code: string }).code}`;
  } finally {
    await client.end();
  }
}

const playPooled = async (steps: readonly Step[]): Promise<unknown> => play(await connect(), steps);

async function playDirect(steps: readonly Step[]): Promise<unknown> {
  const client = new Client({ host: postgres.socketDir, user: 'alice', password: 'secret', port: 5432 });
  await client.connect();
  return play(client, steps);
}

/** Each case is a setting, a non-default value, and a function body that depends on the setting. */
const CASES: readonly (readonly [name: string, value: string, body: string])[] = [
  ['bytea_output', 'escape', `BEGIN RETURN decode('41ff', 'hex')::text; END`],
  ['bytea_output', 'escape', `BEGIN RETURN 'A'::hex; EXCEPTION WHEN check_violation THEN RETURN 'rejected'; END`],
  ['extra_float_digits', '-10', 'BEGIN RETURN (1 / 3::float8)::text; END'],
  ['quote_all_identifiers', 'on', `BEGIN RETURN quote_ident('a'); END`],
  ['TimeZone', 'Asia/Tokyo', `BEGIN RETURN extract(epoch FROM '1970-01-02'::timestamptz); END`],
  ['DateStyle', 'ISO, DMY', `BEGIN RETURN '01/02/2000'::date; END`],
  ['array_nulls', 'off', `BEGIN RETURN ('{NULL}'::text[])[1] IS NULL; END`],
  ['standard_conforming_strings', 'off', String.raw`BEGIN RETURN length('\\'); END`],
  [
    'plpgsql.variable_conflict',
    'use_variable',
    `DECLARE amount int = 7; BEGIN RETURN (SELECT amount FROM prices);
      EXCEPTION WHEN ambiguous_column THEN RETURN 'ambiguous'; END`,
  ],
  ['search_path', 'fine', 'DECLARE amount prices.amount%TYPE = 1.25; BEGIN RETURN amount; END'],
  ['role', 'fine', 'DECLARE amount prices.amount%TYPE = 1.25; BEGIN RETURN amount; END'],
  ['role', 'fine', 'BEGIN RETURN public.who(); END'],
  ['app.tenant', 'seven', 'BEGIN RETURN tenant(); END'],
];

for (const [index, [name, value, body]] of CASES.entries()) {
  // Skip the `standard_conforming_strings` case from Postgres 19 on, which cannot turn that setting off.
  const skip = name === 'standard_conforming_strings' && postgres.installation.pgVersion >= 19;
  test(`a function's cached plan ignores another client's value of ${name} (case ${index})`, { skip }, async () => {
    const call = `public.case_${index}()`;
    const assignment = `${name} = '${value}'`;
    await admin.query(`CREATE FUNCTION ${call} RETURNS text LANGUAGE plpgsql AS ${escapeLiteral(body)}`);
    const ways: Step[][] = [
      [`SET ${assignment}`, `SELECT ${call}`],
      [`SET ${assignment}`, { name: 'prepared', text: `SELECT ${call}` }],
      [`BEGIN; SET LOCAL ${assignment}; SELECT ${call}; ROLLBACK`],
      [`SELECT set_config('${name}', '${value}', false)`, `SELECT ${call}`, 'DISCARD ALL'],
      [
        `DO $$ BEGIN SET LOCAL ${assignment}; PERFORM set_config('app.result', ${call}, false); END $$`,
        'SHOW app.result',
      ],
    ];
    // Skip `search_path`, because a function's own search path is the same for all clients.
    if (name !== 'search_path') {
      await admin.query(`CREATE FUNCTION with_${index}() RETURNS text SET ${assignment} RETURN ${call}`);
      ways.push([`SELECT with_${index}()`]);
    }
    const plain = [{ name: 'prepared', text: `SELECT ${call}` }];
    const [expectedPlain, expected] = [await playDirect(plain), await playDirect(ways[0]!)];
    assert.notEqual(expected, expectedPlain);
    assert.equal(await playPooled(plain), expectedPlain);
    for (const way of ways) {
      assert.equal(await playPooled(way), expected, JSON.stringify(way));
      assert.equal(await playPooled(plain), expectedPlain, `after ${JSON.stringify(way)}`);
    }
  });
}

test('a prepared statement does not keep the custom setting of another client', async () => {
  const read = { name: 'read', text: 'SELECT tenant()' };
  const [one, other] = [await connect(), await connect()];
  for (let round = 0; round < 3; round++) {
    for (const [tenant, client] of [one, other].entries()) {
      await client.query(`BEGIN; SET LOCAL app.tenant = ${tenant}`);
      assert.deepEqual((await client.query(read)).rows, [{ tenant: String(tenant) }]);
      await client.query('COMMIT');
    }
  }
  await Promise.all([one.end(), other.end()]);
});

test('the expressions of indexes and domains do not keep the settings of another client', async () => {
  await admin.query(`CREATE TABLE names (name text); CREATE TABLE rooms (name text);
    CREATE UNIQUE INDEX ON names (name) WHERE name = decode('41', 'hex')::text;
    CREATE FUNCTION room() RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN public.tenant(); END';
    CREATE UNIQUE INDEX ON rooms ((name = room()));
    CREATE DOMAIN own AS text CHECK (VALUE = room());
    CREATE TABLE owned (name own)`);
  for (const [setting, statement] of [
    ["bytea_output = 'escape'", "INSERT INTO names VALUES ('A'), ('A')"],
    ["app.tenant = 'A'", "INSERT INTO rooms VALUES ('A'), ('B')"],
    ["app.tenant = 'A'", "SELECT domain_in('A', 'own'::regtype, -1) IS NULL"],
    ["app.tenant = 'A'", "INSERT INTO owned VALUES ('A')"],
  ]) {
    const plain = [`BEGIN; ${statement}; SELECT 'done'; ROLLBACK`];
    const changed = [`SET ${setting}`, ...plain];
    assert.notEqual(await playDirect(changed), await playDirect(plain));
    for (const steps of [changed, plain, changed]) assert.equal(await playPooled(steps), await playDirect(steps));
  }
});

test('after pg_reload_conf, a new pooled client reuses no query plan with old settings', async () => {
  await admin.query(`CREATE FUNCTION shown() RETURNS text LANGUAGE plpgsql
    AS $$ BEGIN RETURN decode('41', 'hex')::text; END $$`);
  const steps = [{ name: 'shown', text: 'SELECT shown()' }];
  for (const [value, expected] of Object.entries({ escape: 'A', hex: String.raw`\x41` })) {
    await playPooled(steps);
    await pooled.admin.query(`ALTER SYSTEM SET bytea_output = ${value}`);
    await pooled.admin.query('SELECT pg_reload_conf()');
    while ((await playPooled(['SHOW bytea_output'])) !== value) await sleep(10);
    assert.equal(await playPooled(steps), expected);
  }
});

test('a client that sends Execute, Query, Sync leaves no transaction open in the pool', async () => {
  await admin.query('CREATE TABLE visits (n int)');
  const parameters = { user: 'alice', database: 'alice', options: 'endpoint=ep-test-pooler' };
  const session = await RawSession.connect({ host: '127.0.0.1', port: pooled.port, password: 'secret', parameters });
  const other = await connect();
  session.send(Buffer.concat([...extended('INSERT INTO visits VALUES (1)'), query('SELECT'), SYNC]));
  const ends: string[] = [];
  while (ends.length < 2) {
    const { type } = (await session.next())!;
    if (type === 'Z' || type === 'E') ends.push(type);
  }
  // Check that the response matches the outcome: the client must get an error if and only if the INSERT was not
  // committed. The outcome depends on the version. Postgres 18 and 19 do not commit the INSERT if a Query message
  // precedes the Sync.
  const isCommitted = ends[1] === 'Z';
  assert.ok(isCommitted || postgres.installation.pgVersion >= 18);
  await admin.query("BEGIN; SET LOCAL lock_timeout = '30s'; LOCK visits; COMMIT");
  assert.equal(await play(other, ['SELECT count(*)::int FROM visits']), Number(isCommitted));
  session.close();
});

test('differing timeouts, application_name or custom settings do not prevent plan reuse', async () => {
  // The function returns the time at which it was planned, because the literal 'now' is evaluated only then.
  await admin.query(`CREATE FUNCTION first() RETURNS timestamptz LANGUAGE plpgsql SET search_path = public
      AS $$ BEGIN RETURN 'now'::timestamptz; END $$`);
  const planTimes: unknown[] = [];
  for (const n of [1, 2, 3, 4, 5, 6]) {
    const settings = `SET app.tenant = ${n}; SET statement_timeout = '${n}h'; SET application_name = 'app${n}'`;
    planTimes.push(await playPooled([settings, 'SELECT first()::text']));
  }
  // All clients must see the same planning time, which shows that they shared one plan. Ignore the first client,
  // because its backend can still have query plans from an earlier test.
  assert.equal(new Set(planTimes.slice(1)).size, 1);
});

test("a pooled client's call of isn_weak(true) does not affect another client", async () => {
  const [one, other] = [await connect(), await connect()];
  await one.query('SELECT isn_weak(true)');
  assert.equal(await play(one, ['SELECT isn_weak()']), true);
  assert.equal(await play(other, ['SELECT isn_weak()']), false);
});

test("a client's timeout never ends the next client's session or statement", async () => {
  const { rows } = await admin.query<{ name: string }>(
    `SELECT name FROM pg_settings WHERE name ~ 'timeout|interval' AND context = 'user' AND unit = 'ms'`,
  );
  assert.ok(rows.some(({ name }) => name === 'idle_session_timeout'));
  const other = await connect();
  for (const { name } of rows) {
    const one = await connect();
    // Ignore an error from SET, because on a slow machine the timeout can expire at once.
    await one.query(`SET ${name} = 50`).catch(() => {});
    await other.query('BEGIN; SELECT pg_sleep(0.1)');
    await sleep(100);
    assert.equal((await other.query('COMMIT')).command, 'COMMIT', name);
    await one.end();
  }
  await other.end();
});

test('idle_session_timeout does not end a backend that other clients can use', async () => {
  const [one, other] = [await connect(), await connect()];
  const { rows } = await other.query('SELECT pg_backend_pid()');
  await one.query('SET idle_session_timeout = 1');
  await sleep(200);
  assert.deepEqual((await other.query('SELECT pg_backend_pid()')).rows, rows);
  await Promise.all([one.end(), other.end()]);
});

test('idle_session_timeout ends the session of a pooled client pinned to its backend', async () => {
  const client = await connect();
  const ended = once(client, 'error');
  await client.query('SET idle_session_timeout = 100; SELECT pg_advisory_lock(1)');
  assert.equal(((await ended) as { code: string }[])[0]!.code, '57P05');
});
