/**
 * Tests what functions, triggers and foreign keys may do on a shard. A branch with one shard must reject the same
 * statements as a branch with two.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { copyIn } from '../../clients/copy-in.ts';
import { TestPlatform } from '../../harness/platform.ts';

/** After one split, key 6 is on the home shard, and key 1 on the other. */
const KEYS = [6, 1];
/**
 * The test's schema. Its trigger function `run` executes the SQL in the setting `test.sql`, with the trigger's row as
 * $1.
 */
const SCHEMA = `
  CREATE TABLE teams (id int PRIMARY KEY, code text UNIQUE, uses int);
  CREATE TABLE tags (id int PRIMARY KEY);
  CREATE TABLE notes (k int NOT NULL, body text, code text REFERENCES teams (code) ON UPDATE CASCADE);
  CREATE TABLE files (k int NOT NULL DEFAULT 0 REFERENCES teams ON DELETE SET DEFAULT);
  CREATE TABLE labels (k int NOT NULL, tag int REFERENCES tags ON DELETE CASCADE);
  CREATE TABLE early (k int NOT NULL);
  CREATE TABLE late (k int NOT NULL);
  CREATE TABLE events (k int NOT NULL) PARTITION BY HASH (k);
  CREATE TABLE events_0 PARTITION OF events FOR VALUES WITH (MODULUS 1, REMAINDER 0);
  CREATE TABLE outbox (n int, tag int REFERENCES tags);
  CREATE TABLE queue (n int) PARTITION BY LIST (n);
  CREATE TABLE queue_0 PARTITION OF queue DEFAULT;
  CREATE VIEW pending AS TABLE outbox;
  CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM outbox;
  INSERT INTO teams VALUES (0, 'zero'), (1, 'one'), (6, 'six');
  INSERT INTO tags VALUES (1), (6);
  INSERT INTO notes VALUES (1, 'first', 'zero'), (6, 'first', 'zero');
  INSERT INTO files VALUES (1), (6);
  INSERT INTO labels VALUES (1, 1), (6, 6);

  CREATE FUNCTION run() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
      IF pg_trigger_depth() = 1 THEN EXECUTE current_setting('test.sql') USING coalesce(NEW, OLD); END IF;
      RETURN NEW;
    END $$;
  CREATE TRIGGER run AFTER INSERT ON notes FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER INSERT ON outbox FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER INSERT ON teams FOR EACH ROW EXECUTE FUNCTION run();
  CREATE TRIGGER run AFTER DELETE ON labels FOR EACH ROW EXECUTE FUNCTION run();
  CREATE CONSTRAINT TRIGGER run AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION run();
  CREATE FUNCTION rekey() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.k := coalesce(7 - NEW.k, 6); RETURN NEW; END';
  CREATE TRIGGER rekey BEFORE INSERT ON early FOR EACH ROW EXECUTE FUNCTION rekey();
  CREATE FUNCTION inlined() RETURNS SETOF outbox STABLE LANGUAGE sql AS 'TABLE outbox';
  CREATE FUNCTION backlog() RETURNS bigint STABLE PARALLEL SAFE LANGUAGE sql AS 'SELECT count(*) FROM outbox';
  CREATE FUNCTION mislabeled() RETURNS bigint IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM notes'`;
const DECLARATION = '--key k --reference teams,tags --unsharded outbox,queue --function run,rekey,inlined,backlog';

/** Statements that a trigger on a sharded table must not run, by error code. */
const BY_KEY = {
  'ST-S002': ['INSERT INTO notes VALUES (7 - $1.k)', 'INSERT INTO events VALUES (7 - $1.k)'],
  'ST-S004': ['UPDATE notes SET k = 7 - k WHERE k = $1.k'],
  'ST-S006': [
    ...['outbox', 'queue'].map((table) => `INSERT INTO ${table} VALUES (1)`),
    ...['outbox', 'queue', 'pending', 'totals'].map((table) => `SELECT FROM ${table}`),
    'DELETE FROM outbox',
    'SELECT lo_create(0)',
  ],
  'ST-S007': ['UPDATE teams SET uses = 1'],
  'ST-S011': ['TRUNCATE outbox', 'TRUNCATE events', 'CREATE TABLE made (k int)', 'REFRESH MATERIALIZED VIEW totals'],
};

let platform: TestPlatform;
let url: string;

const sql = (text: string, inTrigger = 'SELECT') => platform.psql(`SET test.sql = $$${inTrigger}$$; ${text}`, url);
const rejects = (code: string, text: string, inTrigger?: string) =>
  assert.rejects(sql(text, inTrigger), { code: '0A000', message: new RegExp(`^${code}: a`) }, `${text}: ${inTrigger}`);

before(async () => {
  platform = await TestPlatform.start();
  await platform.psql(SCHEMA);
  await platform.cli(['shards', 'init', ...DECLARATION.split(' ')]);
  url = (await platform.cli(['connection-string'])).stdout.trim();
});
after(() => platform.destroy());

for (const layout of ['one shard', 'two shards']) {
  test(`${layout}: a trigger can access only rows with the firing statement's shard key`, async () => {
    if (layout === 'two shards') await platform.cli(['shards', 'split']);
    for (const key of KEYS) {
      for (const [code, statements] of Object.entries(BY_KEY)) {
        for (const statement of statements) await rejects(code, `INSERT INTO notes VALUES (${key})`, statement);
        const several = `SET strata.multi_shard = on; SELECT FROM notes WHERE k = 2; INSERT INTO notes VALUES (${key})`;
        await rejects(code, several, statements[0]);
        await rejects(code, `INSERT INTO late VALUES (${key})`, statements[0]);
        await rejects(code, `BEGIN; INSERT INTO late VALUES (${key}); COMMIT`, statements[0]);
      }
      await rejects('ST-S002', `INSERT INTO early VALUES (${key})`);
    }
    const client = await platform.connect(url);
    await assert.rejects(client.query('INSERT INTO early VALUES ($1)', [null]), /ST-S002: a/);
    await client.end();
    for (const statement of ['DELETE FROM labels', "UPDATE notes SET body = 'all'"]) {
      await rejects('ST-S001', 'INSERT INTO notes VALUES (2)', statement);
      await rejects('ST-S002', 'SET strata.require_key = off; INSERT INTO notes VALUES (2)', statement);
    }
    assert.equal(await sql('SET strata.scatter = on; SELECT k, body FROM notes ORDER BY k'), '1|first\n6|first');
  });

  test(`${layout}: a trigger can use its row's shard key, reference tables and catalogs`, async () => {
    const statement = `WITH added AS (INSERT INTO events SELECT $1.k FROM teams, pg_am WHERE id = 0 AND amname = 'heap')
      UPDATE notes SET body = 'seen' WHERE k = $1.k AND body IS NULL`;
    for (const key of KEYS) {
      const read = `SELECT count(*) FROM notes JOIN events USING (k) WHERE k = ${key} AND body = 'seen'`;
      assert.equal(await sql(`BEGIN; INSERT INTO notes VALUES (${key}); TABLE outbox; ${read}`, statement), '1');
    }
    assert.equal(await sql('BEGIN; INSERT INTO outbox VALUES (1); TABLE queue', 'INSERT INTO queue VALUES (5)'), '5');
  });

  test(`${layout}: a function cannot read a table that only other shards have`, async () => {
    for (const key of KEYS) {
      await rejects('ST-S006', `SELECT FROM notes, inlined() WHERE k = ${key}`);
      await rejects('ST-S006', `BEGIN; DECLARE c CURSOR FOR SELECT backlog() FROM notes WHERE k = ${key}; FETCH c`);
    }
    await rejects('ST-S006', 'ALTER TABLE notes ADD size bigint DEFAULT backlog()');
    await rejects('ST-S009', 'SELECT mislabeled()');
    for (const write of ['INSERT INTO outbox VALUES (1)', 'INSERT INTO teams VALUES (9)']) {
      for (const statement of ['INSERT INTO events VALUES (6)', 'SELECT FROM notes', 'DELETE FROM tags WHERE id = 1'])
        await rejects('ST-S009', write, statement);
    }
  });

  test(`${layout}: a reference table cascade can change only sharded rows, never their keys`, async () => {
    for (const key of KEYS) {
      await rejects('ST-S004', `DELETE FROM teams WHERE id = ${key}`);
      await rejects('ST-S006', `DELETE FROM tags WHERE id = ${key}`, 'INSERT INTO queue VALUES (1)');
      await rejects('ST-S007', `DELETE FROM tags WHERE id = ${key}`, 'UPDATE teams SET uses = 1');
      const deleted = `BEGIN; DELETE FROM tags WHERE id = ${key}; SELECT count(*) FROM events WHERE k = ${key}`;
      assert.equal(await sql(deleted, 'INSERT INTO events VALUES ($1.k)'), '1');
    }
    await rejects('ST-S004', "INSERT INTO teams VALUES (9, 'nine')", 'UPDATE teams SET id = 10 WHERE id = 9');
    const replace = 'WITH d AS (DELETE FROM tags WHERE id = 1 RETURNING *) INSERT INTO tags TABLE d';
    await assert.rejects(sql(replace), /ST-S011: one statement/);
  });

  test(`${layout}: shard key checks cover new and altered tables, and cannot be disabled`, async () => {
    const write = (table: string) => ['INSERT INTO notes VALUES (1)', `INSERT INTO ${table} VALUES (6)`] as const;
    await sql('CREATE TABLE added (k int NOT NULL); CREATE TABLE spare (n bigint NOT NULL)');
    await rejects('ST-S002', ...write('added'));
    await rejects('ST-S006', ...write('spare'));
    await sql(`ALTER TABLE added ALTER k TYPE bigint; ALTER TABLE added DISABLE TRIGGER ALL;
      CALL strata_shards.declare('sharded', 'spare', 'n')`);
    for (const table of ['added', 'spare']) {
      await rejects('ST-S002', ...write(table));
      await sql(`BEGIN; INSERT INTO ${table} VALUES (1)`);
    }
    await sql("CALL strata_shards.declare('unsharded', 'added'); INSERT INTO added VALUES (1), (6)");
    await rejects('ST-S006', ...write('added'));
    await assert.rejects(sql("SELECT set_config('strata.buckets', '', false)"), /cannot be changed/);
    await sql('DROP TABLE added, spare');
  });
}

test('the triggers of COPY cannot put a row on a shard that does not own it', async () => {
  const client = await platform.connect(url);
  await assert.rejects(copyIn(client, 'early', ['1\n']), /ST-S002/);
  await client.query("SET test.sql = 'INSERT INTO outbox VALUES (1)'");
  await assert.rejects(copyIn(client, 'notes (k)', ['6\n']), /ST-S006/);
  await client.end();
});

test('a parallel worker cannot read a table that its shard does not have', async () => {
  const settings = `SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0;
    SET parallel_leader_participation = off`;
  await rejects('ST-S006', `${settings}; SELECT FROM notes WHERE k = 1 AND backlog() + length(body) > 0`);
});

test('strata shards remove drops the checks that confine queries to a shard', async () => {
  await platform.cli(['shards', 'undo']);
  await platform.cli(['shards', 'remove']);
  assert.equal(await platform.psql("SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'strata%'"), '0');
  assert.equal(await platform.psql('INSERT INTO early VALUES (1) RETURNING k'), '6');
});
