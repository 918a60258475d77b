/**
 * Stress-tests the isolation of pooled sessions while backends switch between clients at random. One group of clients
 * sets every kind of session state, from inside a trigger. A second group inspects its own sessions. Each client of
 * that group must see the same state as a direct connection that ran the same statements. `STRATA_TEST_RUNS` sets how
 * many switches the test waits for.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, test } from 'node:test';
import { Client } from 'pg';
import { PooledPostgres } from './pooled-postgres.ts';

const SWITCHES = Number(process.env['STRATA_TEST_RUNS'] ?? 1_000);
const WITNESSES = 5;
const OTHERS = 4;
/** Number of server connections. Must be less than the number of clients. */
const SERVERS = 5;

const LEFT = [
  `SET work_mem = '7MB'`,
  `SET app.tenant_id = 'of another'`,
  `SET search_path = pg_catalog`,
  `SET TimeZone = 'Asia/Tokyo'`,
  `SET statement_timeout = 60000`,
  `SET default_transaction_read_only = on`,
  'SET ROLE guest',
  'SELECT pg_try_advisory_lock(7)',
  'DECLARE held CURSOR WITH HOLD FOR SELECT 1',
  'LISTEN secrets',
  'PREPARE secret AS SELECT 7',
];

/**
 * A statement that leaves a temporary table in the session. The test's clients run it only rarely, because it is slow:
 * the pool must close that server connection and open a new one.
 */
const LEFT_SELDOM = 'CREATE TEMP TABLE secrets AS SELECT 1 AS n';

const LOOK = `SELECT current_user::text, session_user::text, current_setting('work_mem'),
  current_setting('app.tenant_id', true),
  current_setting('search_path'), current_setting('TimeZone'), current_setting('statement_timeout'),
    current_setting('default_transaction_read_only'),
  (SELECT count(*) FROM pg_class WHERE relnamespace = pg_my_temp_schema()), (SELECT count(*) FROM pg_locks
    WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
  (SELECT count(*) FROM pg_cursors WHERE is_holdable), (SELECT count(*) FROM pg_prepared_statements WHERE from_sql),
  (SELECT count(*) FROM pg_listening_channels()), pg_backend_pid()`;

const OWN = [
  () => `SET work_mem = '${1 + randomInt(5)}MB'`,
  () => `SET app.tenant_id = 'number ${randomInt(1000)}'`,
  () => `SET TimeZone = 'Europe/Oslo'`,
  () => 'RESET work_mem',
  () => 'RESET ALL',
];

const pooled = await PooledPostgres.start();
after(async () => pooled[Symbol.asyncDispose]());
const url = new URL(pooled.connectionString());

async function connect(config: object = { connectionString: url.href }): Promise<Client> {
  const client = new Client(config);
  client.on('error', () => {});
  await client.connect();
  return client;
}

async function look(client: Client, isPrepared: boolean): Promise<unknown[]> {
  const name = isPrepared ? { name: 'look' } : {};
  return (await client.query<unknown[]>({ ...name, text: LOOK, rowMode: 'array' })).rows[0]!;
}

test(`no session state leaks while backends switch pooled clients ${SWITCHES} times`, async () => {
  await pooled.admin.query(
    `ALTER ROLE alice CONNECTION LIMIT ${WITNESSES + SERVERS}; CREATE ROLE guest; GRANT guest TO alice`,
  );
  const owner = await connect();
  await owner.query('CREATE TABLE things (statement text); GRANT ALL ON things TO guest');
  await owner.query(
    'CREATE FUNCTION quietly() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN EXECUTE NEW.statement; ' +
      'RETURN NULL; END $f$',
  );
  await owner.query('CREATE TRIGGER quiet AFTER INSERT ON things FOR EACH ROW EXECUTE FUNCTION quietly()');
  await owner.end();

  let switches = 0;
  const lastOf = new Map<unknown, number>();
  const served = (pid: unknown, client: number): void => {
    if (lastOf.get(pid) !== client) switches++;
    lastOf.set(pid, client);
  };
  let isOver = false;
  // Open the direct connections first, because the pool would use up the role's connection limit.
  const alice = { host: pooled.postgres.socketDir, user: 'alice', password: 'secret', database: 'alice' };
  const directs = await Promise.all(Array.from({ length: WITNESSES }, () => connect(alice)));
  const witness = async (direct: Client, id: number): Promise<void> => {
    const through = await connect();
    const done: string[] = [];
    while (!isOver) {
      if (randomInt(8) === 0) {
        const own = OWN[randomInt(OWN.length)]!();
        done.push(own);
        await Promise.all([through.query(own), direct.query(own)]);
      }
      const isPrepared = randomInt(2) === 0;
      const [seen, expected] = await Promise.all([look(through, isPrepared), look(direct, false)]);
      served(seen.pop(), id);
      expected.pop();
      assert.deepEqual(seen, expected, `after ${switches} handovers, and ${done.slice(-5).join('; ')}`);
    }
    await through.end();
    await direct.end();
  };
  const other = async (id: number): Promise<void> => {
    let client = await connect();
    while (!isOver) {
      const statement = randomInt(200) === 0 ? LEFT_SELDOM : LEFT[randomInt(LEFT.length)];
      // Ignore errors, because session state that this client set earlier may make the statement fail.
      await client.query(`INSERT INTO public.things VALUES ($1)`, [statement]).catch(() => {});
      const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
      served(rows[0]!.pid, id);
      // A pinned client releases its server connection only when it discards its state or disconnects.
      if (randomInt(3) === 0) await client.query('DISCARD ALL');
      else if (randomInt(20) === 0) client = await client.end().then(() => connect());
      isOver ||= switches >= SWITCHES;
    }
    await client.end();
  };
  const all = [...directs.map(witness), ...Array.from({ length: OTHERS }, (_, index) => other(WITNESSES + index))];
  try {
    await Promise.all(all);
  } finally {
    isOver = true;
    await Promise.allSettled(all);
  }
});
