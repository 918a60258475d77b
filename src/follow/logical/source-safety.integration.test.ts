/** Tests that following does not harm the source, and that nothing is left out silently. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow, slowIf } from '../../../test/extent.ts';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';
import { GATE, stopAtGate } from '../../../test/harness/follow/gate.ts';

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create();
});
after(() => pair?.[Symbol.asyncDispose]());

test('a table without a replica identity gets streamed inserts, and is copied again for other changes', async () => {
  await using followed = await pair.database(
    'keyless',
    `CREATE TABLE keyed (id int PRIMARY KEY); CREATE TABLE plain (id int);
     CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE);
     CREATE TABLE nothing (id int PRIMARY KEY); ALTER TABLE nothing REPLICA IDENTITY NOTHING;
     CREATE TABLE parted (id int) PARTITION BY LIST (id); CREATE TABLE part_bare PARTITION OF parted DEFAULT;
     CREATE TABLE part_keyed PARTITION OF parted (PRIMARY KEY (id)) FOR VALUES IN (1);
     CREATE TABLE heir () INHERITS (keyed)`,
  );
  const tables = ['keyed', 'plain', 'deferred', 'nothing', 'parted', 'heir'];
  followed.start();
  await followed.settle();
  for (const table of tables) await followed.inSource(`INSERT INTO ${table} VALUES (3)`);
  await followed.settle();
  await followed.assertSame();
  for (const table of tables)
    await followed.inSource(`UPDATE ${table} SET id = id + 1; INSERT INTO ${table} VALUES (1)`);
  await followed.settle();
  assert.equal(followed.progress!.scheduledTables!.length, 5);
  await followed.assertSame();
  assert.deepEqual([followed.log, followed.errors], [[], []]);
});

test('following makes no statement in the source fail, whether or not Strata is running', async () => {
  const swap = (table: string): string => `UPDATE ${table} SET id = 3 - id`;
  const migrations = {
    dropped: `ALTER TABLE t DROP CONSTRAINT t_pkey; UPDATE t SET v = 'new'; DELETE FROM t WHERE id = 1`,
    replaced: `ALTER TABLE t DROP CONSTRAINT t_pkey; ${swap('t')}; ALTER TABLE t ADD PRIMARY KEY (id)`,
    toggled: `ALTER TABLE t REPLICA IDENTITY NOTHING; UPDATE t SET id = id + 2; ALTER TABLE t REPLICA IDENTITY DEFAULT`,
    unlogged: `TRUNCATE t; ALTER TABLE t SET UNLOGGED; INSERT INTO t VALUES (7); ALTER TABLE t SET LOGGED`,
    narrow: `ALTER TABLE n SET UNLOGGED; DELETE FROM n; ALTER TABLE n SET LOGGED`,
    borrowed: `ALTER TABLE t RENAME TO old; CREATE TABLE t (LIKE old); INSERT INTO t VALUES (9); DROP TABLE t;
      ALTER TABLE old RENAME TO t`,
  };
  const cases = ['up', 'down'].map((when) => Object.entries(migrations).map(([name, sql]) => [`${name}_${when}`, sql]));
  const setups = cases.flat().map(
    ([schema]) => `CREATE SCHEMA ${schema}; SET search_path = ${schema}; CREATE TABLE t (id int PRIMARY KEY, v text);
      INSERT INTO t VALUES (1, 'a'), (2, 'b'); CREATE TABLE n AS SELECT 1`,
  );
  await using followed = await pair.database('harmless', setups.join(';'));
  followed.scheduleMs = 100;
  followed.start();
  await followed.settle();
  for (const [schema, sql] of cases[0]!) await followed.inSource(`SET search_path = ${schema}; ${sql}`);
  await followed.stop();
  for (const [schema, sql] of cases[1]!) await followed.inSource(`SET search_path = ${schema}; ${sql}`);
  followed.start();
  await followed.settle();
  await followed.assertSame();
  assert.deepEqual([followed.errors, await followed.inSource('TABLE pg_publication')], [[], '']);
});

test('the slot advances while only other databases are written (Debezium DBZ-892)', async () => {
  await using followed = await pair.database('idle', 'CREATE TABLE t (id int PRIMARY KEY)');
  followed.start();
  await followed.settle();
  const lsn = await pair.source.sql(
    'CREATE TABLE noise AS SELECT generate_series(1, 9999); SELECT pg_current_wal_lsn()',
  );
  await followed.until('the slot releases the WAL', async () => {
    await pair.source.sql('CHECKPOINT', 'postgres');
    return (await followed.inSource(`SELECT restart_lsn > '${lsn}' FROM pg_replication_slots`)) === 't';
  });
});

test('the first copy releases its locks for DDL, and resumes without recopying tables (pgstream 1056)', async () => {
  await using followed = await pair.database(
    'yields',
    `CREATE TABLE early (id int PRIMARY KEY); INSERT INTO early VALUES (1);
     CREATE TABLE late (id int PRIMARY KEY CHECK (${GATE})); INSERT INTO late VALUES (7)`,
  );
  const gate = await stopAtGate(followed, 7, () => followed.start());
  await followed.until('progress is reported', () => followed.progress?.copy?.table === 'public.late');
  await followed.until('the other table is copied', () => followed.progress!.copy!.doneBytes > 0);
  assert(followed.progress!.copy!.totalBytes > 0);
  const version = await followed.inTarget(`SELECT pg_relation_filenode('early')`);
  await followed.inSource('ALTER TABLE late ADD v int DEFAULT 1; INSERT INTO early VALUES (2); UPDATE late SET v = 2');
  await followed.stop();
  await gate.end();
  assert.equal(followed.isCopied, false);
  followed.start();
  await followed.settle();
  assert.equal(await followed.inTarget(`SELECT pg_relation_filenode('early')`), version);
  await followed.assertSame();
});

test('changes reach the right table when schemas swap their names', slow(), async () => {
  await using followed = await pair.database(
    'swaps',
    'CREATE SCHEMA a; CREATE SCHEMA b; CREATE TABLE a.t (id int PRIMARY KEY); CREATE TABLE b.t (id int PRIMARY KEY)',
  );
  const swap = 'ALTER SCHEMA a RENAME TO x; ALTER SCHEMA b RENAME TO a; ALTER SCHEMA x RENAME TO b';
  followed.start();
  await followed.settle();
  await followed.inSource(`${swap}; INSERT INTO a.t VALUES (1); ${swap}`);
  await followed.settle();
  await followed.assertSame();
  const writer = await followed.connectSource();
  await writer.query('BEGIN; INSERT INTO a.t VALUES (2)');
  await followed.inSource(swap);
  const waiting = /waiting for open transactions in the source to end: process \d+/;
  await followed.until('the status names the writer', () => waiting.test(followed.progress!.notes!.join()));
  await writer.query('COMMIT');
  await followed.settle();
  await followed.assertSame();
});

for (const [name, earlier, schema, later] of [
  ['renamed back', 'ALTER SCHEMA app RENAME TO tmp', 'tmp', 'ALTER SCHEMA tmp RENAME TO app'],
  ['excluded', 'SELECT', 'app', 'ALTER SCHEMA app RENAME TO archive; ALTER SCHEMA next RENAME TO app'],
] as const) {
  test(
    `an open transaction's row is neither lost nor misplaced when its schema is ${name}`,
    slowIf(name === 'excluded'),
    async () => {
      await using followed = await pair.database(
        `open_${schema}`,
        `CREATE SCHEMA app; CREATE TABLE app.t (id int PRIMARY KEY);
       CREATE SCHEMA next; CREATE TABLE next.t (id int PRIMARY KEY)`,
      );
      followed.exclusions = { schemas: ['archive'], tables: [], extensions: [] };
      followed.start();
      await followed.settle();
      await followed.stop();
      await followed.inSource(earlier);
      const writer = await followed.connectSource();
      await writer.query(`BEGIN; INSERT INTO ${schema}.t VALUES (1)`);
      await followed.inSource(later);
      const lsn = Number(await followed.inSource(`SELECT pg_current_wal_lsn() - '0/0'`));
      followed.start();
      const waiting = `SELECT count(*) FROM pg_stat_activity WHERE query ~ 'a prepared tr[a]nsaction'`;
      let waitCount = 0;
      await followed.until('it waits for the writer, or passes it', async () => {
        if ((await followed.inSource(waiting)) !== '0') waitCount++;
        return waitCount > 5 || followed.progress!.appliedLsn! >= lsn;
      });
      await writer.query('COMMIT');
      await followed.settle();
      assert.equal(await followed.inTarget('TABLE app.t'), await followed.inSource('TABLE app.t'));
    },
  );
}

test('a row that is too large for the stream stops following', slow(), async () => {
  await using followed = await pair.database('huge', 'CREATE TABLE t (v bytea)');
  followed.exclusions = { schemas: [], tables: [{ schema: 'public', name: 't' }], extensions: [] };
  followed.start();
  await followed.settle();
  await followed.inSource(`INSERT INTO t VALUES (convert_to(repeat(repeat('x', 1024), 512 * 1024), 'SQL_ASCII'))`);
  await followed.until('it fails or halts', () => followed.errors.length > 0 || followed.halt !== undefined);
  assert.deepEqual([followed.errors, followed.halt?.reason], [[], 'unsupported']);
  assert.match(followed.halt!.message, /exceeds 1 GB/);
});

test('following reports unreadable large objects, and copies them once the role is granted access', async () => {
  await using followed = await pair.database('objects', `SELECT lo_from_bytea(70001, 'own')`);
  await followed.inSource(
    `SELECT lo_from_bytea(70002, 'public'), lo_from_bytea(70003, 'private'); GRANT SELECT ON LARGE OBJECT 70002 TO PUBLIC`,
    'postgres',
  );
  followed.scheduleMs = 100;
  followed.start();
  await followed.settle();
  const objects = 'SELECT oid FROM pg_largeobject_metadata ORDER BY oid';
  assert.equal(await followed.inTarget(objects), '70001\n70002');
  assert.match(followed.progress!.notes!.join(), /cannot read the large objects.*: postgres$/);
  await followed.inSource('GRANT SELECT ON LARGE OBJECT 70003 TO app', 'postgres');
  await followed.until('the note ends', () => followed.progress!.notes!.length === 0);
  assert.equal(await followed.inTarget(objects), '70001\n70002\n70003');
  assert.deepEqual(followed.errors, []);
});

test("a followed branch never shows a migration's rows without the migration's schema changes", async () => {
  await using followed = await pair.database('atomic', `CREATE TABLE versions (id int PRIMARY KEY)`);
  followed.start();
  await followed.settle();
  const gate = await stopAtGate(followed, 7, () =>
    followed.inSource(`CREATE TABLE n (id int PRIMARY KEY CHECK (${GATE})); INSERT INTO n VALUES (7);
    INSERT INTO versions VALUES (1)`),
  );
  const state = `SELECT count(*), to_regclass('n') IS NOT NULL FROM versions`;
  assert.equal(await followed.inTarget(state), '0|false');
  await gate.end();
  await followed.settle();
  assert.equal(await followed.inTarget(state), '1|true');
});

test('row-level security stops the copy instead of hiding rows', async () => {
  await using followed = await pair.database(
    'secured',
    `CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2); CREATE POLICY one ON t USING (id = 1);
     ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
  );
  followed.start();
  await followed.until('it fails', () => followed.errors.length > 0);
  assert.match(followed.errors[0]!, /row-level security hides rows of public.t.*BYPASSRLS/);
  assert.equal(followed.isCopied, false);
  await followed.inSource('ALTER ROLE app BYPASSRLS', 'postgres');
  await followed.settle();
  await followed.assertSame();
});

test('following needs no privileges on excluded objects, and lists all that it leaves out (pgstream 437)', async () => {
  await using followed = await pair.database(
    'excluded',
    `CREATE EXTENSION hstore; CREATE TABLE uses_hstore (id int PRIMARY KEY, h hstore); CREATE SCHEMA "In.ventory";
     CREATE TABLE "In.ventory".items (id int PRIMARY KEY, user_id int); CREATE UNLOGGED TABLE cache (id int);
     CREATE TABLE logs (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE logs_1 PARTITION OF logs DEFAULT;
     CREATE VIEW recent AS TABLE logs; CREATE PUBLICATION own`,
  );
  await followed.inSource(
    `CREATE SCHEMA auth; CREATE TABLE auth.users (id int PRIMARY KEY); CREATE TABLE foreign_owned (id int PRIMARY KEY);
     GRANT SELECT ON foreign_owned TO app; ALTER TABLE "In.ventory".items ADD FOREIGN KEY (user_id) REFERENCES auth.users;
     CREATE FUNCTION in_c(int) RETURNS int LANGUAGE internal AS 'int4abs'; CREATE FOREIGN DATA WRAPPER w;
     CREATE SERVER s FOREIGN DATA WRAPPER w; CREATE USER MAPPING FOR app SERVER s OPTIONS (password 'hunter2');
     GRANT USAGE ON FOREIGN SERVER s TO app`,
    'postgres',
  );
  followed.start();
  await followed.until('it fails', () => followed.errors.length > 0);
  assert.match(followed.errors[0]!, /cannot read auth.users/);
  followed.exclusions = { schemas: ['auth'], tables: [{ schema: 'public', name: 'logs' }], extensions: ['hstore'] };
  await followed.settle();
  await followed.inSource('INSERT INTO "In.ventory".items VALUES (1); INSERT INTO logs VALUES (1)');
  await followed.inSource('INSERT INTO auth.users VALUES (1); INSERT INTO foreign_owned VALUES (2)', 'postgres');
  await followed.settle();
  const names = `SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE oid > 16383 AND relkind IN ('r', 'p', 'v')`;
  assert.equal(
    await followed.inTarget(`${names}; SELECT id FROM "In.ventory".items; TABLE foreign_owned`),
    'cache foreign_owned items state\n1\n2',
  );
  const { notes } = followed.progress!;
  const expected = [
    /left out: public.uses_hstore$/m,
    /unlogged.*public.cache/,
    /user mappings.*: s$/m,
    /publications.*: own$/m,
  ];
  for (const pattern of [...expected, /could not create function in_c/]) assert.match(notes!.join('\n'), pattern);
  assert.equal(await followed.inTarget(`SELECT count(*) FROM strata_follow.state WHERE value ~ 'hunter2'`), '0');
});

test('a source without free connections is reported, and a pending schema change arrives later', async () => {
  await using followed = await pair.database('crowded', 'CREATE TABLE t (id int PRIMARY KEY)');
  followed.start();
  await followed.settle();
  const admin = await followed.connectSource('postgres');
  await admin.query('ALTER DATABASE crowded CONNECTION LIMIT 2; ALTER TABLE t ADD v int');
  await followed.until('it fails', () => followed.errors.length > 0);
  assert.match(followed.errors[0]!, /could not connect to the source: too many connections/);
  await admin.query('ALTER DATABASE crowded CONNECTION LIMIT -1');
  await followed.settle();
  await followed.assertSame();
});

test('following closes its replication stream if the source would make it a synchronous standby', async () => {
  await using followed = await pair.database('synchronous', 'CREATE TABLE t (id int PRIMARY KEY)');
  followed.start();
  await followed.settle();
  const configure = async (clause: string): Promise<void> => {
    for (const sql of [`ALTER SYSTEM ${clause}`, 'SELECT pg_reload_conf()']) await followed.inSource(sql, 'postgres');
  };
  await configure(`SET synchronous_standby_names = '*'`);
  await followed.until('it fails again', () => followed.errors.length > 1);
  await followed.until('the stream ends', async () => (await followed.inSource('TABLE pg_stat_replication')) === '');
  assert.match(followed.errors.at(-1)!, /commits could wait for Strata: list the synchronous standbys by name/);
  await configure('RESET synchronous_standby_names');
  await followed.settle();
});

test('a slot that is missing on a standby is reported as lost only after the standby is promoted', async () => {
  await using followed = await pair.database('standby', 'CREATE TABLE t (id int PRIMARY KEY)');
  followed.start();
  await followed.settle();
  await followed[Symbol.asyncDispose](); // Stops, and drops the slot.
  await pair.source.postgres.stop();
  pair.source.postgres.write('standby.signal', '');
  await pair.source.start();
  followed.errors.length = 0;
  followed.start();
  await followed.until('it fails or halts', () => followed.errors.length > 0 || followed.halt !== undefined);
  const halt = followed.halt;
  await followed.inSource('SELECT pg_promote()', 'postgres');
  assert.equal(halt, undefined);
  await followed.until('it halts', () => followed.halt?.reason === 'slot-lost');
});

test('a slot that is dropped, advanced or invalidated is reported as lost', async () => {
  await using followed = await pair.database('lost', 'CREATE TABLE t (id int PRIMARY KEY)');
  followed.start();
  await followed.settle();
  const haltAfter = async (...statements: string[]): Promise<string> => {
    await followed.stop();
    await followed.until(
      'the slot is idle',
      async () => (await followed.inSource('SELECT active FROM pg_replication_slots')) === 'f',
    );
    for (const sql of statements) await followed.inSource(sql, 'postgres');
    followed.halt = undefined;
    followed.start();
    await followed.until('it halts', () => followed.halt !== undefined);
    return `${followed.halt!.reason}: ${followed.halt!.message}`;
  };
  const advance = `SELECT pg_replication_slot_advance('${followed.slot}', pg_current_wal_lsn())`;
  assert.match(await haltAfter('INSERT INTO t VALUES (1)', advance), /slot-lost: .* was advanced/);
  const switches = [2, 3].flatMap((id) => [`INSERT INTO t VALUES (${id})`, 'SELECT pg_switch_wal()', 'CHECKPOINT']);
  const limit = ['ALTER SYSTEM SET max_slot_wal_keep_size = 0', 'SELECT pg_reload_conf()'];
  assert.match(await haltAfter(...limit, ...switches), /slot-lost: the source has invalidated/);
  assert.match(
    await haltAfter(`SELECT pg_drop_replication_slot('${followed.slot}')`),
    /slot-lost: .* no longer exists/,
  );
});
