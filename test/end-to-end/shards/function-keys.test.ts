/**
 * Tests that queries in functions and triggers may use only the shard key of the calling statement or row, on one shard
 * as on two.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { copyIn } from '../../clients/copy-in.ts';
import { slowIf } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

/**
 * Two shard keys. After one split, key 6 is on the home shard, and key 1 on the other shard. The tests compute the
 * other key as `7 - key`.
 */
const KEYS = [6, 1];
/**
 * The test's schema. Its trigger function `run` executes the SQL in the setting `test.sql`, with the trigger's row as
 * $1.
 */
const SCHEMA = `
  CREATE TABLE tags (id int PRIMARY KEY);
  CREATE TABLE accounts (dropped int, k int PRIMARY KEY, balance int);
  ALTER TABLE accounts DROP dropped;
  CREATE INDEX ON accounts (balance) WHERE balance > 0;
  CREATE TABLE events (k int NOT NULL, day int) PARTITION BY LIST (day);
  CREATE TABLE events_0 (day int, k int NOT NULL);
  ALTER TABLE events ATTACH PARTITION events_0 DEFAULT;
  CREATE VIEW balances AS SELECT k, sum(balance) AS total FROM accounts GROUP BY k;
  CREATE TABLE notes (k int NOT NULL REFERENCES accounts);
  CREATE TABLE early (k int NOT NULL);
  CREATE TABLE late (k int NOT NULL);
  CREATE TABLE labels (k int NOT NULL, tag int REFERENCES tags ON DELETE CASCADE);
  CREATE TABLE marks (k int NOT NULL, tag int REFERENCES tags ON DELETE SET NULL);
  CREATE TABLE batches (k int NOT NULL);
  CREATE TABLE loads (k int NOT NULL);
  CREATE TABLE outbox (n int);
  CREATE SEQUENCE numbers;
  INSERT INTO tags VALUES (1), (6), (11), (16);
  INSERT INTO accounts VALUES (1, 10), (6, 60);
  INSERT INTO labels VALUES (1, 1), (6, 6);
  INSERT INTO marks VALUES (1, 11), (6, 16);

  CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN EXECUTE current_setting('test.sql') USING coalesce(NEW, OLD); RETURN NEW; END $$;
  CREATE TRIGGER run AFTER INSERT ON notes FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER DELETE ON labels FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run BEFORE UPDATE ON marks FOR EACH ROW EXECUTE FUNCTION run();
  CREATE CONSTRAINT TRIGGER run AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER INSERT OR TRUNCATE ON batches EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER INSERT ON loads REFERENCING NEW TABLE AS added EXECUTE FUNCTION run();
  CREATE FUNCTION rekey() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.k := 7 - NEW.k; RETURN NEW; END';
  CREATE TRIGGER rekey BEFORE INSERT ON early FOR EACH ROW EXECUTE FUNCTION rekey();
  CREATE FUNCTION cached(wanted int) RETURNS int STABLE LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan
    AS 'BEGIN RETURN (SELECT balance FROM accounts WHERE k = wanted); END';
  CREATE FUNCTION scalar(int) RETURNS int STABLE PARALLEL SAFE LANGUAGE sql
    AS 'SELECT balance FROM accounts WHERE k = $1';
  CREATE FUNCTION inlined(int) RETURNS SETOF int STABLE LANGUAGE sql AS 'SELECT balance FROM accounts WHERE k = $1';
  CREATE FUNCTION by_balance(int) RETURNS int STABLE LANGUAGE sql AS 'SELECT k FROM accounts WHERE balance = $1';
  CREATE FUNCTION empty(wanted int) RETURNS int LANGUAGE plpgsql AS $$
    DECLARE own CURSOR FOR SELECT FROM accounts WHERE k = wanted FOR UPDATE;
    BEGIN FOR account IN own LOOP UPDATE accounts SET balance = 0 WHERE CURRENT OF own; END LOOP; RETURN 0; END $$`;
const FUNCTIONS = 'run,rekey,cached,scalar,inlined,by_balance,empty';

/** Statements that are restricted to one shard key value. The test replaces KEY with that value. */
const BOUND = [
  'SELECT FROM accounts WHERE k = KEY',
  'SELECT FROM accounts WHERE KEY = k AND balance > 5',
  'SELECT FROM accounts WHERE k = (SELECT KEY::bigint)',
  'SELECT max(balance) FROM accounts WHERE k = KEY',
  'SELECT FROM events WHERE k = KEY',
  'SELECT FROM balances WHERE k = KEY',
  'SELECT FROM accounts a LEFT JOIN events e ON e.k = a.k WHERE a.k = KEY',
  'SELECT (SELECT count(*) FROM events e WHERE e.k = a.k) FROM accounts a WHERE a.k = KEY',
  'UPDATE accounts SET balance = balance WHERE k = KEY',
  'DELETE FROM events WHERE k = KEY',
];
const UNBOUND = [
  'SELECT count(*) FROM accounts',
  'SELECT FROM events',
  'SELECT FROM accounts WHERE balance = 7',
  'SELECT FROM accounts WHERE k = $1.k OR balance = 60',
  'SELECT FROM accounts WHERE k <= $1.k',
  'SELECT FROM accounts WHERE k = balance',
  'SELECT count(*) FROM accounts a, labels WHERE a.k = $1.k',
];

let platform: TestPlatform;
let url: string;

const sql = (text: string, inTrigger = 'SELECT') => platform.psql(`SET test.sql = $$${inTrigger}$$; ${text}`, url);
const rejection = (code: string) => ({ code: '0A000', message: new RegExp(`^${code}: a`) });

async function copy(table: string, key: number, inTrigger: string): Promise<void> {
  const client = await platform.connect(url);
  try {
    await client.query(`SET test.sql = $$${inTrigger}$$; BEGIN`);
    await copyIn(client, table, [`${key}\n`]);
    await client.query('COMMIT');
  } finally {
    await client.end();
  }
}

/**
 * Test cases in which a trigger fires within a statement or transaction that spans several shard keys. Each case fires
 * the trigger function `run` for a row with the shard key `key`. The trigger then executes the SQL in `inTrigger`.
 */
const FOR_SEVERAL_KEYS: Record<string, (key: number, inTrigger: string) => Promise<unknown>> = {
  COPY: (key, inTrigger) => copy('notes', key, inTrigger),
  'deferred after COPY': (key, inTrigger) => copy('late', key, inTrigger),
  cascade: (key, inTrigger) => sql(`BEGIN; DELETE FROM tags WHERE id = ${key}`, inTrigger),
  'within a cascade': (key, inTrigger) => sql(`BEGIN; DELETE FROM tags WHERE id = ${key + 10}`, inTrigger),
  deferred: (key, inTrigger) =>
    sql(`SET strata.multi_shard = on; SELECT FROM notes WHERE k = 2; INSERT INTO late VALUES (${key})`, inTrigger),
};

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(SCHEMA);
  await platform.cli(`shards init --key k --reference tags --unsharded outbox --function ${FUNCTIONS}`.split(' '));
  url = (await platform.cli(['connection-string'])).stdout.trim();
});
after(() => platform.destroy());

for (const layout of ['one shard', 'two shards']) {
  // In the default suite, guards.test.ts has the cases of one shard.
  const extent = slowIf(layout === 'one shard');
  test(`${layout}: a trigger's queries must use the same shard key as the firing statement`, extent, async () => {
    if (layout === 'two shards') await platform.cli(['shards', 'split']);
    for (const key of KEYS) {
      const insert = (inTrigger: string) => sql(`INSERT INTO notes VALUES (${key})`, inTrigger);
      for (const query of BOUND) {
        await insert(query.replace('KEY', () => '$1.k'));
        await assert.rejects(insert(query.replace('KEY', () => '(7 - $1.k)')), rejection('ST-S002'), query);
      }
      for (const query of UNBOUND) await assert.rejects(insert(query), rejection('ST-S001'), query);
      await insert('SELECT FROM accounts WHERE k = (SELECT NULL::int)');
    }
  });

  test(`${layout}: a function's shard key is checked at each call, even with a cached plan`, extent, async () => {
    for (const key of KEYS) {
      for (const call of ['cached', 'scalar', 'inlined']) {
        const read = (wanted: number) => sql(`SELECT f FROM accounts, ${call}(${wanted}) f WHERE k = ${key}`);
        assert.equal(await read(key), String(10 * key));
        await assert.rejects(read(7 - key), rejection('ST-S002'), call);
      }
      const own = `FROM accounts WHERE k = ${key}`;
      assert.equal(await sql(`BEGIN; SELECT empty(k) ${own}; SELECT balance ${own}`), '0\n0');
      await assert.rejects(sql(`SELECT by_balance(balance) ${own}`), rejection('ST-S001'));
      assert.equal(await sql(`SET strata.require_key = off; SELECT by_balance(balance) ${own}`), String(key));
    }
  });

  test(
    `${layout}: without ID columns, a function can call setval and see an earlier statement's currval`,
    extent,
    async () => {
      const insert = (inTrigger: string) => `SET LOCAL test.sql = $q$${inTrigger}$q$; INSERT INTO notes VALUES (1)`;
      await sql(`BEGIN; SET LOCAL strata.require_key = off;
      ${insert("SELECT setval('numbers', 7)")}; ${insert("SELECT currval('numbers')")}`);
    },
  );

  test(`${layout}: a row trigger's queries must use the shard key of the triggering row`, extent, async () => {
    for (const key of KEYS) {
      for (const [name, fire] of Object.entries(FOR_SEVERAL_KEYS)) {
        await fire(key, 'INSERT INTO events SELECT k FROM accounts WHERE k = $1.k');
        for (const [code, statement] of [
          ['ST-S002', 'INSERT INTO events VALUES (7 - $1.k)'],
          ['ST-S002', 'SELECT FROM accounts WHERE k = 7 - $1.k'],
          ['ST-S001', 'SELECT FROM accounts'],
          ['ST-S006', 'INSERT INTO outbox VALUES (1)'],
        ] as const) {
          await assert.rejects(fire(key, statement), rejection(code), `${name}: ${statement}`);
        }
      }
      await assert.rejects(copy('early', key, 'SELECT'), rejection('ST-S002'));
    }
  });

  test(`${layout}: an all-shard statement trigger can read only its transition tables`, extent, async () => {
    for (const [code, statement] of [
      ['ST-S002', 'INSERT INTO events VALUES (6)'],
      ['ST-S001', 'SELECT count(*) FROM accounts'],
      ['ST-S006', 'INSERT INTO outbox VALUES (1)'],
    ] as const) {
      await assert.rejects(copy('batches', 6, statement), rejection(code), statement);
      await assert.rejects(sql('TRUNCATE batches', statement), rejection(code), statement);
    }
    await sql('TRUNCATE batches, events');
    await copy('loads', 1, 'INSERT INTO events TABLE added');
    assert.equal(await sql('SET strata.scatter = on; SELECT k FROM events'), '1');
  });
}

test('a function can turn strata.require_key off, and then query without a shard key', async () => {
  await sql('ALTER FUNCTION by_balance SET strata.require_key = off');
  assert.equal(await sql('SELECT by_balance(balance) FROM accounts WHERE k = 1'), '1');
});

test('a function that queries a sharded table is rejected in a parallel worker', async () => {
  const settings = `SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0;
    SET parallel_leader_participation = off`;
  await assert.rejects(sql(`${settings}; SELECT FROM labels WHERE k = 1 AND scalar(7 - tag) > 0`), /ST-S009: a/);
});

test('the first ID column makes setval fail in the sessions that were open before it', async () => {
  const client = await platform.connect(url);
  const setval = (key: number) => client.query(`INSERT INTO notes VALUES (${key})`);
  await client.query(`SET strata.require_key = off; SET test.sql = $$SELECT setval('numbers', 7)$$`);
  for (const key of KEYS) await setval(key);
  await sql('CREATE TABLE numbered (k int NOT NULL, id bigserial PRIMARY KEY)');
  for (const key of KEYS) await assert.rejects(setval(key), rejection('ST-S014'));
  await client.end();
});
