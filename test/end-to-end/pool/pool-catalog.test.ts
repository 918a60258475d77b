/**
 * Tests that the pool's idle server connections block no change to a Postgres role or database, and that a new pooled
 * client sees each change at once.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { waitUntil } from '../../harness/platform.ts';
import { MAJOR, PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start({
  ...(MAJOR >= 16 && { scram_iterations: '1' }),
  max_prepared_transactions: '1',
});
after(async () => pooled[Symbol.asyncDispose]());
const { admin } = pooled;

async function connect(user: string, database = 'alice', password = 'secret', isPooled = true): Promise<Client> {
  const direct = { host: pooled.postgres.socketDir, user, password, database };
  const client = new Client(
    isPooled ? { connectionString: pooled.connectionString(user, password, database) } : direct,
  );
  client.on('error', () => {});
  await client.connect();
  return client;
}

async function valueOf(client: Client, sql: string): Promise<unknown> {
  return (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows[0]![0];
}

/** Connects a new client. Returns the result of the query, or the SQLSTATE if the login fails. */
async function visit(sql: string, ...login: Parameters<typeof connect>): Promise<unknown> {
  try {
    const client = await connect(...login);
    return await valueOf(client, sql).finally(() => client.end());
  } catch (error) {
    return (error as { code?: string }).code ?? error;
  }
}

function sessionsOf(user: string): Promise<unknown> {
  return valueOf(admin, `SELECT count(*)::int FROM pg_stat_activity WHERE usename = '${user}'`);
}

test('idle server connections do not block copying, renaming or dropping their database', async () => {
  await admin.query('ALTER ROLE alice CREATEDB');
  await admin.query('CREATE DATABASE first OWNER alice');
  const [operator, idle] = [await connect('alice'), await connect('alice', 'first')];
  await idle.query('CREATE TABLE kept (n int); SET work_mem = 77');
  await operator.query('CREATE DATABASE second TEMPLATE first');
  assert.equal(await valueOf(idle, 'SHOW work_mem'), '77kB', 'the client goes on');
  assert.equal(await visit('SELECT count(*)::int FROM kept', 'alice', 'second'), 0);
  await admin.query('DROP DATABASE second');
  assert.equal(await visit('SELECT 1', 'alice', 'second'), '3D000');
  await admin.query('ALTER DATABASE first RENAME TO second');
  assert.equal(await visit('SELECT 1', 'alice', 'first'), '3D000');
  assert.equal(await visit('SELECT 1', 'alice', 'template1'), 1);
  await operator.query('CREATE DATABASE first');
  assert.equal(await visit(`SELECT to_regclass('kept')`, 'alice', 'first'), null);
  await assert.rejects(idle.query('SELECT 1'), { code: '3D000', message: /dropped or renamed/ });
  await operator.end();
});

test('a pooled client pinned to a backend keeps its database in use, like a direct session', async () => {
  await admin.query('CREATE DATABASE used OWNER alice');
  const [pinned, idle] = [await connect('alice', 'used'), await connect('alice', 'used')];
  await pinned.query('CREATE TEMP TABLE mine ()');
  await idle.query('SELECT 1');
  const other = await pooled.postgres.connect('postgres', 'postgres');
  const refused = assert.rejects(other.query('DROP DATABASE used'), { code: /^(57014|55006)$/ });
  const sessions = `SELECT count(*)::int FROM pg_stat_activity WHERE datname = 'used' AND usename = 'alice'`;
  await waitUntil(async () => (await valueOf(admin, sessions)) === 1, 'only the pinned session is left');
  await pinned.query('TABLE mine');
  await admin.query(`SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query = 'DROP DATABASE used'`);
  await refused;
  await Promise.all([pinned, idle, other].map((client) => client.end()));
});

test('after each catalog change, a new pooled client behaves like a new direct connection', async () => {
  const look = `SELECT concat_ws(' ', session_user, current_user, current_setting('work_mem'))`;
  await admin.query(`CREATE ROLE bob LOGIN PASSWORD 'secret'; CREATE ROLE team`);
  await admin.query('CREATE DATABASE shop');
  const stayer = await connect('bob', 'shop');
  const seen = new Set<unknown>();
  for (const change of [
    `ALTER ROLE bob SET work_mem = '5MB'`,
    `ALTER ROLE bob IN DATABASE shop SET work_mem = '6MB'`,
    'ALTER ROLE bob IN DATABASE shop RESET ALL; ALTER ROLE bob RESET ALL',
    `DO $$ BEGIN ALTER DATABASE shop SET work_mem = '7MB'; END $$`,
    `ALTER ROLE bob PASSWORD 'other'`,
    `ALTER ROLE bob PASSWORD 'secret'`,
    `ALTER ROLE bob VALID UNTIL '2000-01-01'`,
    `ALTER ROLE bob VALID UNTIL 'infinity'`,
    `BEGIN; ALTER ROLE bob NOLOGIN; PREPARE TRANSACTION 'later'`,
    `COMMIT PREPARED 'later'`,
    'ALTER ROLE bob LOGIN',
    'REVOKE CONNECT ON DATABASE shop FROM PUBLIC',
    'GRANT CONNECT ON DATABASE shop TO team; GRANT team TO bob',
    'ALTER ROLE bob SET role = team',
    'REVOKE team FROM bob; GRANT CONNECT ON DATABASE shop TO PUBLIC',
    'ALTER DATABASE shop ALLOW_CONNECTIONS false',
    'ALTER DATABASE shop ALLOW_CONNECTIONS true',
    'ALTER ROLE bob CONNECTION LIMIT 0',
    'ALTER ROLE bob CONNECTION LIMIT -1',
    'ALTER DATABASE shop CONNECTION LIMIT 0',
    'ALTER DATABASE shop CONNECTION LIMIT -1',
    'ALTER ROLE bob RENAME TO robert',
    `CREATE ROLE bob LOGIN PASSWORD 'secret'`,
    'DROP ROLE bob',
    `CREATE ROLE bob LOGIN PASSWORD 'secret'`,
  ]) {
    await admin.query(change);
    const actual = await visit(look, 'bob', 'shop');
    assert.equal(actual, await visit(look, 'bob', 'shop', 'secret', false), change);
    seen.add(actual);
  }
  assert(['28P01', '28000', '42501', '55000', '53300', 'bob team 7MB'].every((result) => seen.has(result)));
  await stayer.end();
});

test('a new pooled client can start with -c role=… only while it is a member of that role', async () => {
  await admin.query('CREATE ROLE staff; GRANT staff TO alice');
  const create = (): Client => new Client({ connectionString: `${pooled.connectionString()}%20-c%20role%3Dstaff` });
  for (const client of [create(), create()]) {
    await client.connect();
    assert.equal(await valueOf(client, 'SELECT current_user'), 'staff');
    await client.end();
  }
  await admin.query('REVOKE staff FROM alice');
  await assert.rejects(create().connect(), { code: '42501' });
});

test('after a password change, an old pooled client works only on its old backends', async () => {
  await admin.query(`CREATE ROLE carol LOGIN PASSWORD 'secret'`);
  const [old, busy] = [await connect('carol'), await connect('carol')];
  await busy.query('BEGIN');
  await admin.query(`ALTER ROLE carol PASSWORD 'new'`);
  const waiting = old.query('SELECT 1');
  await waitUntil(() => pooled.log.includes('password authentication failed for user "carol"'), 'a login has failed');
  await busy.query('COMMIT');
  await waiting;
  await admin.query(`SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'carol'`);
  assert.equal(await visit('SELECT 1', 'carol', 'alice', 'new'), 1);
  await assert.rejects(old.query('SELECT 1'), { code: '28P01' });
  await busy.end();
});

test("idle backends with outdated role settings do not use up the role's connection limit", async () => {
  await admin.query(`CREATE ROLE dave LOGIN PASSWORD 'secret' CONNECTION LIMIT 1`);
  const stayer = await connect('dave');
  await admin.query(`ALTER ROLE dave SET work_mem = '5MB'`);
  assert.equal(await visit('SHOW work_mem', 'dave'), '5MB');
  await stayer.query('SELECT 1');
  await stayer.end();
  await admin.query('ALTER ROLE dave NOLOGIN');
  await waitUntil(async () => (await sessionsOf('dave')) === 0, 'no session is left');
});

const noLoginTriggers = MAJOR < 17 && 'login triggers need Postgres 17';

test('a login trigger runs once for each pooled client', { skip: noLoginTriggers }, async () => {
  await admin.query('CREATE DATABASE guarded');
  assert.equal(await visit('SELECT 1', 'alice', 'guarded'), 1);
  const owner = await pooled.postgres.connect('guarded', 'postgres');
  await owner.query(`CREATE SEQUENCE logins; GRANT ALL ON logins TO alice;
    CREATE FUNCTION greet() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
      IF set_config('app.login', nextval('logins')::text, false) = '3' THEN RAISE 'closed'; END IF;
    END $$;
    CREATE EVENT TRIGGER greet ON login EXECUTE FUNCTION greet()`);
  const first = await connect('alice', 'guarded');
  const seen = [];
  for (let count = 0; count < 3; count++) seen.push(await visit('SHOW app.login', 'alice', 'guarded'));
  assert.deepEqual([await valueOf(first, 'SHOW app.login'), ...seen], ['1', '2', 'P0001', '4']);
  await Promise.all([first.end(), owner.end()]);
});
