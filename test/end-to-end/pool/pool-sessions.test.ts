/**
 * Tests that a pooled client keeps its session state, whichever way it set that state, and that no other client sees
 * the state. Each test script runs twice for comparison: through a pool with one server connection, and on direct
 * connections. After every statement, a second client inspects its own session. In the pool, that client reuses the
 * first client's server connection.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, type QueryConfig, type QueryResult } from 'pg';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start({ fsync: 'off' });
after(async () => pooled[Symbol.asyncDispose]());
const { admin, postgres } = pooled;
const version = postgres.installation.pgVersion;
await admin.query('CREATE DATABASE direct OWNER alice');
await admin.query('ALTER DATABASE alice CONNECTION LIMIT 1');
await admin.query(`CREATE ROLE guest; GRANT guest TO alice; ALTER ROLE alice SET app.of_role = 'role'`);
for (const database of ['alice', 'direct']) {
  const superuser = await postgres.connect(database);
  await superuser.query(`
    CREATE EXTENSION dblink; CREATE EXTENSION pg_trgm;
    CREATE FUNCTION as_superuser(sql text, OUT result text) SECURITY DEFINER LANGUAGE plpgsql
      AS 'BEGIN EXECUTE sql INTO result; END';
    CREATE FUNCTION scoped() RETURNS int SECURITY DEFINER SET app.scoped = 'inside' LANGUAGE sql AS 'SELECT 1';
    SET ROLE alice;
    CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END';
    CREATE PROCEDURE half_done() LANGUAGE plpgsql
      AS $$ BEGIN SET app.tenant = 'committed'; COMMIT; SET app.tenant = 'failed'; PERFORM 1/0; END $$;
    CREATE FUNCTION midnight() RETURNS int LANGUAGE plpgsql
      AS $$ BEGIN RETURN extract(epoch FROM '1970-01-02'::timestamptz); END $$;
    CREATE SCHEMA coarse CREATE TABLE prices (amount numeric(9, 0));
    CREATE SCHEMA fine CREATE TABLE prices (amount numeric(9, 2));
    SET check_function_bodies = off;
    CREATE FUNCTION price() RETURNS text LANGUAGE plpgsql
      AS 'DECLARE amount prices.amount%TYPE = 1.25; BEGIN RETURN amount; END';
    CREATE VIEW setter AS SELECT set_config('app.' || 'tenant', 'view', false);
    CREATE TABLE defaults (value text DEFAULT set_config('app.tenant', 'default', false));
    CREATE TABLE orders (id int GENERATED ALWAYS AS IDENTITY);
    CREATE SEQUENCE plain START 100; CREATE SEQUENCE cached CACHE 10;`);
  await superuser.end();
}

const STARTUP = '-c work_mem=5MB -c app.of_startup=startup';

async function connect(isPooled = true): Promise<Client> {
  const client = new Client({
    ...{ user: 'alice', password: 'secret' },
    ...(isPooled
      ? { host: '127.0.0.1', port: pooled.port, database: 'alice', options: `endpoint=ep-test-pooler ${STARTUP}` }
      : { host: postgres.socketDir, port: 5432, database: 'direct', options: STARTUP }),
  });
  client.on('error', () => {});
  await client.connect();
  return client;
}

// Keep one idle client connected for the whole file, so that the pool is not closed between tests. While the pool
// exists, it waits for a terminated backend to exit before it opens a new one. Otherwise a new backend could exceed the
// connection limit.
await connect();

type Step = string | QueryConfig;

async function outcomeOf(client: Client, step: Step): Promise<unknown> {
  try {
    return [await client.query(step)].flat().map(({ rows }: QueryResult) => rows as unknown);
  } catch (error) {
    return (error as Error).message;
  }
}

const NAMES = `app.tenant app.local app.scoped app.of_startup app.of_role role work_mem search_path TimeZone DateStyle
  statement_timeout transaction_timeout default_transaction_isolation default_transaction_read_only client_encoding
  temp_buffers exit_on_error log_min_duration_statement`.split(/\s+/);
const SETTINGS = `SELECT current_user, ${NAMES.map((name) => `current_setting('${name}', true) AS "${name}"`).join()}`;
const STATEMENTS = 'SELECT name, statement, from_sql FROM pg_prepared_statements ORDER BY name';

const SCRIPTS: Readonly<Record<string, readonly Step[]>> = {
  'settings that functions, views, defaults and procedures change': [
    `SET app.tenant = 'first'`,
    `SELECT run('SET app.tenant = function')`,
    'SELECT * FROM setter',
    'INSERT INTO defaults DEFAULT VALUES',
    'CALL half_done()',
    { text: 'SELECT set_config($1, $2, false)', values: ['App.Tenant', 'bound ü'] },
    `SELECT run('RESET ALL')`,
  ],
  'empty and undefined custom settings': [
    `SHOW app.local`,
    `BEGIN; SET LOCAL app.local = 7; COMMIT`,
    `SHOW app.local`,
    `SELECT set_config('app.tenant', 'lost', false), 1/(random() * 0)::int`,
    'SELECT scoped()',
    `SET app.tenant = ''`,
    'DISCARD ALL',
  ],
  'settings changed in savepoints and rolled-back transactions': [
    `BEGIN; SET work_mem = '6MB'; SAVEPOINT s; SET work_mem = '7MB'; SET app.tenant = 1; ROLLBACK TO s; COMMIT`,
    `BEGIN; SET work_mem = '8MB'; ROLLBACK`,
    'SET transaction_read_only = on',
    'INSERT INTO defaults VALUES (NULL)',
  ],
  'settings from the startup message and the role': [
    `SET work_mem = '1GB'; SET app.of_startup = 'own'; SET app.of_role = ''`,
    'RESET work_mem; RESET app.of_startup',
    'DISCARD ALL',
  ],
  'settings with units, fractions and effects on the pool': [
    `SET statement_timeout = '2min'; SET TIME ZONE INTERVAL '-08:30'; SET DateStyle = German; SET search_path = ''`,
    `SET transaction_timeout = '5min'`,
    'SET cpu_tuple_cost = 0.0123454999',
    `EXPLAIN SELECT FROM pg_catalog.generate_series(1, 1000000000)`,
    'SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY, DEFERRABLE',
    `SET app.tenant = 'ü'; SET client_encoding = LATIN1`,
    `SELECT pg_catalog.ascii(pg_catalog.current_setting('app.tenant'))`,
  ],
  'a role, and settings that it may not change or read': [
    `SELECT as_superuser($$SELECT set_config('log_min_duration_statement', '1h', false)$$)`,
    `SELECT as_superuser($$SELECT set_config('dynamic_library_path', '$libdir:/secret', false) IS NULL$$)`,
    `SELECT run('SET ROLE guest')`,
    'SHOW dynamic_library_path',
    `SELECT as_superuser('SHOW dynamic_library_path')`,
    'RESET ALL',
    'SET SESSION AUTHORIZATION alice',
    'SET ROLE guest',
    'RESET SESSION AUTHORIZATION',
  ],
  'a setting that the shim changes too': ['SET exit_on_error = on', 'LISTEN news; UNLISTEN news', 'RESET ALL'],
  'a setting that an extension changes': ['SELECT set_limit(0.75)', 'SELECT show_limit()'],
  'currval, lastval and cached sequence values': [
    'INSERT INTO orders DEFAULT VALUES',
    `SELECT lastval(), currval('orders_id_seq')`,
    `SELECT nextval('cached'), nextval('plain'), nextval('cached')`,
    `SELECT lastval(), currval('plain')`,
    `SELECT setval('plain', 500)`,
    `SELECT lastval(), currval('plain'), nextval('cached')`,
    `BEGIN; SELECT nextval('plain'); ROLLBACK`,
    'SELECT lastval()',
    'ALTER SEQUENCE cached RESTART 50',
    `SELECT nextval('cached')`,
    'DISCARD SEQUENCES',
    'SELECT lastval()',
  ],
  'protocol-level prepared statements': [
    { name: 'mine', text: 'SELECT 1' },
    { name: 'same', text: 'SELECT 1' },
    STATEMENTS,
    { name: 'typed', text: 'UPDATE defaults SET value = $1 WHERE $2', values: ['x', false] },
    `SELECT to_jsonb(s) - '{prepare_time,generic_plans,custom_plans}'::text[], prepare_time > now() - interval '1h'
      AS is_recent
      FROM pg_prepared_statements s WHERE prepare_time <= clock_timestamp() ORDER BY name`,
    `SELECT run('DEALLOCATE ALL')`,
    STATEMENTS,
    { name: 'mine', text: 'SELECT 1' },
  ],
  'state left by dropped temporary tables': ['BEGIN; CREATE TEMP TABLE t ON COMMIT DROP AS SELECT 1; COMMIT'],
};

/** The queries that the second client runs after each step. */
const INSPECTION = [
  SETTINGS,
  STATEMENTS,
  'SELECT lastval()',
  `BEGIN; SET LOCAL temp_buffers = '64MB'; SELECT pg_my_temp_schema(); COMMIT`,
];

for (const [name, script] of Object.entries(SCRIPTS)) {
  test(`a pooled session equals a direct one: ${name}`, async () => {
    const play = async (isPooled: boolean): Promise<unknown[]> => {
      const [one, other] = [await connect(isPooled), await connect(isPooled)];
      const outcomes: unknown[] = [];
      for (const step of script) {
        outcomes.push(step, await outcomeOf(one, step));
        for (const query of INSPECTION) outcomes.push(await outcomeOf(other, query));
        outcomes.push(await outcomeOf(one, SETTINGS));
      }
      await Promise.all([one.end(), other.end()]);
      return outcomes;
    };
    assert.deepEqual(await play(true), await play(false));
  });
}

test("a function does not keep literals parsed with the previous client's settings", async () => {
  const [one, other] = [await connect(), await connect()];
  const read = 'SELECT midnight()';
  const expected = await outcomeOf(other, read);
  for (const [change, end] of [
    [`BEGIN; SET LOCAL TimeZone = 'Asia/Tokyo'; DISCARD PLANS`, 'COMMIT'],
    [`SET TimeZone = 'Asia/Tokyo'`, 'SELECT 1'],
  ] as const) {
    await one.query(change);
    if (end !== 'COMMIT') assert.deepEqual(await outcomeOf(other, read), expected);
    assert.deepEqual(await outcomeOf(one, read), [[{ midnight: 54_000 }]]);
    await one.query(end);
    assert.deepEqual(await outcomeOf(other, read), expected);
  }
  await Promise.all([one.end(), other.end()]);
});

test("a function does not keep the variable types of the previous client's search path", async () => {
  const [one, other] = [await connect(), await connect()];
  await other.query('SET search_path = fine');
  for (const [change, end] of [
    ['BEGIN; SET LOCAL search_path = coarse', 'COMMIT'],
    ['SET search_path = coarse', 'SELECT 1'],
  ] as const) {
    await one.query(change);
    assert.deepEqual(await outcomeOf(one, 'SELECT public.price()'), [[{ price: '1' }]]);
    await one.query(end);
    assert.deepEqual(await outcomeOf(other, 'SELECT public.price()'), [[{ price: '1.25' }]]);
  }
  await Promise.all([one.end(), other.end()]);
});

test("a function does not reuse the types it resolved under another pooled client's role", async () => {
  await admin.query('CREATE ROLE coarse ROLE alice; CREATE ROLE fine ROLE alice');
  const [one, other] = [await connect(), await connect()];
  await one.query('GRANT USAGE ON SCHEMA coarse, fine TO PUBLIC');
  await other.query('SET ROLE fine');
  for (const [change, end] of [
    ['BEGIN; SET LOCAL ROLE coarse', 'COMMIT'],
    ['SET ROLE coarse', 'SELECT 1'],
  ] as const) {
    await one.query(change);
    assert.deepEqual(await outcomeOf(one, 'SELECT price()'), [[{ price: '1' }]]);
    await one.query(end);
    assert.deepEqual(await outcomeOf(other, 'SELECT price()'), [[{ price: '1.25' }]]);
  }
  await Promise.all([one.end(), other.end()]);
});

test("a client does not inherit the previous client's foreign server connections", async () => {
  await admin.query(`ALTER ROLE guest LOGIN PASSWORD 'secret'`);
  const superuser = await postgres.connect('alice');
  await superuser.query(`
    CREATE EXTENSION postgres_fdw;
    CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '${postgres.socketDir}', port '5432',
      dbname 'postgres');
    CREATE USER MAPPING FOR alice SERVER remote OPTIONS (user 'guest', password 'secret');
    CREATE FOREIGN TABLE remote (amname name) SERVER remote OPTIONS (schema_name 'pg_catalog', table_name 'pg_am');
    GRANT SELECT ON remote TO alice`);
  await superuser.end();
  const [one, other] = [await connect(), await connect()];
  const connections = 'SELECT FROM postgres_fdw_get_connections()';
  for (let round = 0; round < 2; round++) {
    await one.query('TABLE remote');
    assert.equal((await one.query(connections)).rowCount, 1);
    assert.equal((await other.query(connections)).rowCount, 0);
  }
  await Promise.all([one.end(), other.end()]);
});

async function pinsOf(client: Client): Promise<string> {
  const { rows } = await client.query<{ pinned_by: string | null }>('SHOW strata.pool');
  return rows.map((row) => row.pinned_by).join('');
}

test('a pooled client is pinned only while it has session state that cannot be moved', async () => {
  const client = await connect();
  await client.query(`SET search_path = ''; SET client_min_messages = debug5`);
  for (const [begin, end, reason] of [
    ['SELECT pg_advisory_lock(1)', 'SELECT pg_advisory_unlock_all()', /advisory/],
    ['PREPARE one AS SELECT 1', 'DEALLOCATE one', /PREPARE/],
    ['LISTEN news', 'UNLISTEN *', /LISTEN/],
    ['DECLARE held CURSOR WITH HOLD FOR SELECT 1', 'CLOSE held', /WITH HOLD/],
    [`SELECT set_config('app.large', repeat('x', 70000), false)`, 'RESET app.large', /64 kB/],
    [`CREATE COLLATION pg_temp.own FROM "C"`, 'DISCARD TEMP', /temporary/],
    [
      `SELECT public.as_superuser($$SELECT pg_create_physical_replication_slot('own', false, true)$$)`,
      `SELECT public.as_superuser($$SELECT pg_drop_replication_slot('own')$$)`,
      /slots/,
    ],
  ] as const) {
    await client.query('SELECT public.run($1)', [begin]);
    assert.match(await pinsOf(client), reason);
    await client.query('SELECT public.run($1)', [end]);
    assert.equal(await pinsOf(client), '', end);
  }
  await client.end();
});

test('session state that survives a rollback pins a pooled client to its backend', async () => {
  for (const [statement, reason] of [
    ['SELECT pg_advisory_lock(1)', /advisory/],
    ['PREPARE one AS SELECT 1', /PREPARE/],
    ['SELECT setseed(0.5)', /seed/],
    ['SET LOCAL seed = 0.5', /seed/],
    [`SELECT as_superuser($$SELECT run('LOAD ''auto_explain''')$$)`, /LOAD/],
    ['SELECT dblink_get_connections()', /dblink/],
    ['LISTEN news; CREATE TEMP TABLE t ()', /^$/],
  ] as const) {
    const client = await connect();
    await client.query(`BEGIN; SELECT run($run$${statement}$run$); ROLLBACK`);
    assert.match(await pinsOf(client), reason);
    await client.end();
  }
});

function connectRaw(): Promise<RawSession> {
  const options = `endpoint=ep-test-pooler ${STARTUP}`;
  const parameters = { user: 'alice', database: 'alice', client_encoding: 'UTF8', options };
  return RawSession.connect({ host: '127.0.0.1', port: pooled.port, password: 'secret', parameters });
}

function int32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeInt32BE(value);
  return bytes;
}

const query = (text: string): Buffer => encodeMessage('Q', cstring(text));
const parse = (name: string, text: string): Buffer => encodeMessage('P', cstring(name), cstring(text), Buffer.alloc(2));
const execute = (name: string): Buffer =>
  Buffer.concat([encodeMessage('B', cstring(''), cstring(name), Buffer.alloc(6)), encodeMessage('E', Buffer.alloc(5))]);
const SYNC = encodeMessage('S');

/** Sends the messages, and returns the only column of each result row. */
async function exchange(session: RawSession, readyCount: number, ...messages: Buffer[]): Promise<string[]> {
  session.send(Buffer.concat(messages));
  const answers = await session.until(readyCount);
  assert.equal(answers.find(({ type }) => type === 'E' || type === '~')?.payload.toString(), undefined);
  return answers.filter(({ type }) => type === 'D').map(({ payload }) => payload.toString('utf8', 6));
}

test('a setting changed by a fast-path call follows its pooled client to other backends', async () => {
  const [one, other] = [await connectRaw(), await connectRaw()];
  const SET_CONFIG = 2078;
  const values = ['app.tenant', 'fast', 'f'].flatMap((value) => [int32(value.length), Buffer.from(value)]);
  await exchange(one, 1, encodeMessage('F', int32(SET_CONFIG), int32(3), ...values, Buffer.alloc(2)));
  assert.deepEqual(await exchange(other, 1, query(`SELECT current_setting('app.tenant', true) IS NULL`)), ['t']);
  assert.deepEqual(await exchange(one, 1, query('SHOW app.tenant')), ['fast']);
  for (const session of [one, other]) session.close();
});

test('a statement prepared after a pipelined SET LOCAL is not shared with other clients', async () => {
  const [one, other] = [await connectRaw(), await connectRaw()];
  const read = parse('read', `SELECT extract(epoch from '1970-01-02'::timestamptz)::int`);
  const inTokyo = query(`BEGIN; SELECT run('SET LOCAL TimeZone = "Asia/Tokyo"')`);
  const expected = await exchange(other, 1, read, execute('read'), SYNC);
  assert.deepEqual(await exchange(one, 3, inTokyo, read, execute('read'), SYNC, query('COMMIT')), ['', '54000']);
  assert.deepEqual(await exchange(other, 1, execute('read'), SYNC), expected);
  assert.deepEqual(await exchange(one, 3, inTokyo, execute('read'), SYNC, query('COMMIT')), ['', '54000']);
  for (const session of [one, other]) session.close();
});

test('pg_prepared_statements can be read in the middle of a pipeline', async () => {
  const session = await connectRaw();
  const list = parse('list', `SELECT string_agg(name, ',' ORDER BY name) FROM pg_prepared_statements`);
  const later = parse('later', `SELECT 1 /* ${'x'.repeat(30_000)} */`);
  assert.deepEqual(await exchange(session, 1, list, execute('list'), later, execute('list'), SYNC), [
    'list',
    'later,list',
  ]);
  session.close();
});

test("a pooled client cannot send the pool's control messages to the shim", async () => {
  const session = await connectRaw();
  await exchange(session, 1, query('BEGIN'));
  session.send(encodeMessage('~', 'R', Buffer.alloc(4)));
  assert.match(String((await session.next())?.payload), /08P01/);
  session.close();
});

test('a session whose role was dropped ends with an error, and never runs as another role', async () => {
  await admin.query('CREATE ROLE passing; GRANT passing TO alice');
  const [one, other] = [await connect(), await connect()];
  await one.query('SET ROLE passing');
  await other.query('SELECT 1');
  await admin.query('DROP ROLE passing; ALTER DATABASE alice CONNECTION LIMIT -1');
  await assert.rejects(one.query('INSERT INTO orders DEFAULT VALUES'), { message: /role "passing" does not exist/ });
  await other.end();
});

test('each client gets the settings made by a login event trigger', { skip: version < 17 }, async () => {
  await admin.query('CREATE DATABASE greeting');
  const superuser = await postgres.connect('greeting');
  await superuser.query(`
    CREATE FUNCTION greet() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN SET app.tenant = 'login'; END $$;
    CREATE EVENT TRIGGER greet ON login EXECUTE FUNCTION greet()`);
  for (let round = 0; round < 3; round++) {
    const client = new Client(pooled.connectionString('alice', 'secret', 'greeting'));
    await client.connect();
    assert.deepEqual((await client.query('SHOW app.tenant')).rows, [{ 'app.tenant': 'login' }]);
    await client.query('RESET ALL');
    await client.end();
  }
});
