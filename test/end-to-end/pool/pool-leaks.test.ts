/**
 * For each kind of session state, checks that the client that set it keeps it, and that the next client on the same
 * server connection does not see it. Each state is set in three ways: by a plain statement, in a function, and in a
 * trigger, which the statement's text does not reveal.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Client, escapeLiteral } from 'pg';
import { cstring, encodeMessage } from '../../../src/postgres/wire.ts';
import { RawSession } from '../../clients/raw-session.ts';
import { PooledPostgres } from './pooled-postgres.ts';

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());
// The connection limit makes all clients share one server connection.
await pooled.admin.query('ALTER ROLE alice CONNECTION LIMIT 1');
await pooled.admin.query('CREATE ROLE guest; GRANT guest TO alice');

interface State {
  readonly set: string;
  /** A query that returns the session state under test as one value. `clean` is its result in a new session. */
  readonly look: string;
  readonly clean: unknown;
  /** True if the session state cannot be cleared, so that the next pooled client gets a new server connection. */
  readonly retires?: true;
}

const STATES: Readonly<Record<string, State>> = {
  'a setting': { set: `SET work_mem = '7MB'`, look: 'SHOW work_mem', clean: '4MB' },
  'a setting that Postgres reports': { set: `SET TimeZone = 'Asia/Tokyo'`, look: 'SHOW TimeZone', clean: undefined },
  'a custom setting': {
    set: `SET app.tenant_id = 'seven'`,
    look: `SELECT current_setting('app.tenant_id', true)`,
    clean: null,
  },
  'a set_config value': {
    set: `DO $$ BEGIN PERFORM set_config('search_path', 'pg_catalog', false); END $$`,
    look: 'SHOW search_path',
    clean: '"$user", public',
  },
  'a statement timeout': {
    set: 'SET statement_timeout = 5000',
    look: 'SHOW statement_timeout',
    clean: '0',
  },
  'a role': { set: 'SET ROLE guest', look: 'SELECT current_user::text', clean: 'alice' },
  'a temporary table': {
    set: 'CREATE TEMP TABLE secrets AS SELECT 1 AS n',
    look: `SELECT count(*)::int FROM pg_class WHERE relname = 'secrets'`,
    clean: 0,
    retires: true,
  },
  'a session-level advisory lock': {
    set: 'DO $$ BEGIN PERFORM pg_advisory_lock(7); END $$',
    look: `SELECT count(*)::int FROM pg_locks WHERE locktype = 'advisory'`,
    clean: 0,
  },
  'a cursor WITH HOLD': {
    set: 'DECLARE held CURSOR WITH HOLD FOR SELECT 1',
    look: 'SELECT count(*)::int FROM pg_cursors WHERE is_holdable',
    clean: 0,
  },
  'a PREPARE statement': {
    set: 'PREPARE secret AS SELECT 7',
    look: `SELECT count(*)::int FROM pg_prepared_statements WHERE name = 'secret'`,
    clean: 0,
  },
  'a LISTEN registration': {
    set: 'LISTEN secrets',
    look: 'SELECT count(*)::int FROM pg_listening_channels()',
    clean: 0,
  },
};

async function connect(): Promise<Client> {
  const client = new Client({ connectionString: pooled.connectionString() });
  client.on('error', () => {});
  await client.connect();
  return client;
}

async function valueOf(client: Client, sql: string): Promise<unknown> {
  const { rows } = await client.query<Record<string, unknown>>(sql);
  return Object.values(rows[0] ?? {})[0];
}

// Keep one client connected. While the pool has a client, the next client waits for a terminated backend to exit
// instead of exceeding the connection limit.
await connect();

const owner = await connect();
await owner.query('CREATE TABLE things (n int)');
const isolated = await valueOf(owner, 'SHOW TimeZone');
await owner.end();

let count = 0;
for (const [name, { set, look, clean = isolated, retires = false }] of Object.entries(STATES)) {
  const body = `BEGIN EXECUTE ${escapeLiteral(set)}; RETURN NULL; END`;
  const id = ++count;
  const ways: Readonly<Record<string, readonly string[]>> = {
    'by a statement': [set],
    'in a function': [`SELECT quietly_${id}()`],
    'in a trigger': [`INSERT INTO things VALUES (${id})`],
    'in a trigger fired by a prepared statement': [`INSERT INTO things VALUES (${id})`],
  };
  for (const [way, statements] of Object.entries(ways)) {
    test(`session state (${name}) set ${way} does not reach the next client`, async () => {
      const one = await connect();
      if (way === 'in a function')
        await one.query(`CREATE FUNCTION quietly_${id}() RETURNS int LANGUAGE plpgsql AS $f$ ${body} $f$`);
      const isTriggered = way.startsWith('in a trigger');
      const isPrepared = way !== 'in a trigger' && isTriggered;
      if (isTriggered) {
        await one.query(
          `CREATE OR REPLACE FUNCTION triggered_${id}() RETURNS trigger LANGUAGE plpgsql AS $f$ ${body} $f$`,
        );
        await one.query(`CREATE TRIGGER quiet AFTER INSERT ON things EXECUTE FUNCTION triggered_${id}()`);
      }
      if (isPrepared) await one.query({ name: 'kept', text: 'SELECT 1' });
      for (const statement of statements) await one.query(statement);
      assert.notEqual(await valueOf(one, look), clean, 'its own client still has it');
      const pid = await valueOf(one, 'SELECT pg_backend_pid()');
      const isPinned = await one
        .query('SHOW strata.pool')
        .then(({ rows }) => rows.some((row: { state: string }) => row.state === 'pinned'));
      const other = await (isPinned ? one.end().then(connect) : connect());
      assert.equal(await valueOf(other, look), clean);
      const isSame = (await valueOf(other, 'SELECT pg_backend_pid()')) === pid;
      assert.equal(isSame, !retires, 'both had the same server connection, unless it was retired');
      if (!isPinned) {
        assert.notEqual(await valueOf(one, look), clean, 'it is taken along');
        await one.end();
      }
      if (isTriggered) await other.query('DROP TRIGGER quiet ON things');
      await other.end();
    });
  }
}

test("if a session reset fails, the next client's statements run once on a new backend", async () => {
  const one = await connect();
  await one.query('CREATE TABLE done (n int, tenant text)');
  await one.query(`CREATE FUNCTION burden() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN
    CREATE TEMP TABLE burden () ON COMMIT DROP;
    SET app.tenant_id = 'seven';
    SET statement_timeout = 1;
    RETURN NULL; END $f$`);
  await one.query('CREATE TRIGGER burden AFTER INSERT ON things EXECUTE FUNCTION burden()');
  await one.query('INSERT INTO things VALUES (0)');
  const parameters = {
    user: 'alice',
    database: 'alice',
    // Send the same `client_encoding` as the pg driver, so that both clients share server connections.
    client_encoding: 'UTF8',
    options: 'endpoint=ep-test-pooler',
  };
  const other = await RawSession.connect({ host: '127.0.0.1', port: pooled.port, password: 'secret', parameters });
  const none = Buffer.alloc(6);
  const statements = [1, 2, 3].map((n) => [
    encodeMessage(
      'P',
      cstring(''),
      cstring(`INSERT INTO done VALUES (${n}, current_setting('app.tenant_id', true))`),
      none.subarray(4),
    ),
    encodeMessage('B', cstring(''), cstring(''), none),
    encodeMessage('E', cstring(''), none.subarray(2)),
    encodeMessage('S'),
  ]);
  other.send(Buffer.concat(statements.flat()));
  await other.until(statements.length);
  other.close();
  const owner = await connect();
  const { rows } = await owner.query(`SELECT n, coalesce(tenant, '') AS tenant FROM done ORDER BY n`);
  assert.deepEqual(
    rows,
    [1, 2, 3].map((n) => ({ n, tenant: '' })),
  );
  await owner.query('DROP TRIGGER burden ON things');
  await Promise.all([one.end(), owner.end()]);
});

test("one client's setseed does not determine the next client's random numbers", async () => {
  const seen = new Set<unknown>();
  for (let round = 0; round < 3; round++) {
    const one = await connect();
    await one.query('SELECT setseed(0.5)');
    await one.end();
    const other = await connect();
    seen.add(await valueOf(other, 'SELECT random()'));
    await other.end();
  }
  assert.equal(seen.size, 3);
});

test("a pooled client's INSERT runs exactly once, even right after another's DEALLOCATE", async () => {
  const owner = await connect();
  await owner.query('CREATE TABLE once (n int)');
  for (let n = 0; n < 10; n++) {
    const [one, other] = [await connect(), await connect()];
    await one.query({ name: 'kept', text: 'SELECT 1' });
    await one.query('DEALLOCATE kept');
    const left = one.end();
    await other.query('INSERT INTO once VALUES ($1)', [n]);
    await Promise.all([left, other.end()]);
  }
  assert.equal(await valueOf(owner, 'SELECT count(*)::int FROM once'), 10);
  await owner.end();
});

test("constants in a prepared statement are parsed with its own client's settings", async () => {
  const owner = await connect();
  await owner.query(`CREATE FUNCTION zone() RETURNS int LANGUAGE plpgsql AS $f$ BEGIN
    PERFORM set_config('TimeZone', 'Asia/Tokyo', false); RETURN 1; END $f$`);
  await owner.end();
  for (const change of [`SET TimeZone = 'Asia/Tokyo'`, 'SELECT zone()', `BEGIN; SET LOCAL TimeZone = 'Asia/Tokyo'`]) {
    for (let round = 0; round < 5; round++) {
      const text = `SELECT extract(epoch from '2024-01-01 00:00'::timestamptz)::int, '${change.length} ${round}'`;
      const read = async (client: Client): Promise<unknown> =>
        Object.values((await client.query<Record<string, unknown>>({ name: 'read', text })).rows[0]!)[0];
      const [one, other] = [await connect(), await connect()];
      const before = await read(other);
      await one.query(change);
      const own = await read(one);
      await one.query('COMMIT');
      assert.deepEqual([before, await read(other)], [1704067200, 1704067200], `${change} of another`);
      assert.equal(own, 1704034800, `its own ${change}`);
      await Promise.all([one.end(), other.end()]);
    }
  }
});

test("a pooled session is reset even if its client redefined the pool's own statements", async () => {
  const one = await connect();
  await one.query(`CREATE FUNCTION replace_reset() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN
    EXECUTE 'DEALLOCATE ALL'; EXECUTE 'PREPARE strata_clear AS SELECT 1'; SET app.tenant_id = 'seven'; RETURN NULL;
      END $f$`);
  await one.query('CREATE TRIGGER replace_reset AFTER INSERT ON things EXECUTE FUNCTION replace_reset()');
  await one.query('INSERT INTO things VALUES (1)');
  await one.end();
  const other = await connect();
  const seen = await valueOf(other, `SELECT coalesce(current_setting('app.tenant_id', true), '')`);
  assert.equal(seen, '');
  await other.query('DROP TRIGGER replace_reset ON things');
  await other.end();
});
