/**
 * Tests that a logically followed branch gets exactly the source's rows. Issue numbers name failures that users of
 * similar tools have reported.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../../test/extent.ts';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create({ settings: { logical_decoding_work_mem: '64kB' } });
});
after(() => pair?.[Symbol.asyncDispose]());

const LONG = `(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 400) AS i)`;
const VALUES = `(9007199254740993, 35506143.000000000000000001, 0.1::float8 + 0.2, '\\xdeadbeef00', E'it''s\\t"\\\\N\\n',
  '2024-02-01 03:04:05.678+02', '1 mon -2 days 03:00', 1234.5, '{"a":  1}', '{NULL,"NULL"}', '(,)', 'a ', B'101', '<a/>b')`;

/** Each case has a setup, and changes that are streamed. */
const CASES: Readonly<Record<string, readonly [string, string]>> = {
  'unchanged TOAST values (pgcopydb 710, 919)': [
    `CREATE TABLE toasted (id int PRIMARY KEY, n int, body json); CREATE TABLE toasted_full (n int, body text);
     CREATE TABLE toasted_key (k text PRIMARY KEY, n int); ALTER TABLE toasted_key ALTER k SET STORAGE EXTERNAL;
     ALTER TABLE toasted_full REPLICA IDENTITY FULL; INSERT INTO toasted VALUES (1, 0, to_json(${LONG}));
     INSERT INTO toasted_full VALUES (0, ${LONG}); INSERT INTO toasted_key VALUES (left(${LONG}, 2400), 0)`,
    `UPDATE toasted SET n = 1; UPDATE toasted SET id = 2; UPDATE toasted_full SET n = 1; UPDATE toasted_key SET n = 1`,
  ],
  'numbers, bytea and other texts (pgcopydb 127, 232, 241)': [
    `CREATE TYPE pair AS (a int, b int);
     CREATE TABLE kinds (a int8, b numeric, c float8, d bytea, e text, f timestamptz, g interval, h money, i json,
       j text[], k pair, l char(4), m bit(3), n xml); ALTER TABLE kinds REPLICA IDENTITY FULL;
     INSERT INTO kinds VALUES ${VALUES}`,
    `INSERT INTO kinds VALUES ${VALUES}, ${VALUES}; INSERT INTO kinds DEFAULT VALUES;
     DELETE FROM kinds WHERE ctid = '(0,2)'; UPDATE kinds SET c = 'NaN' WHERE ctid = '(0,1)' OR a IS NULL`,
  ],
  'generated and identity columns (pgstream 390, 625)': [
    `CREATE TABLE made (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, other int GENERATED ALWAYS AS IDENTITY,
       n int, twice int GENERATED ALWAYS AS (2 * n) STORED, body text); INSERT INTO made (n, body) VALUES (1, ${LONG})`,
    `INSERT INTO made (n) VALUES (2); UPDATE made SET n = n + 1; UPDATE made SET id = DEFAULT, other = DEFAULT`,
  ],
  'a sequence that no column owns (pgstream 1203)': [
    `CREATE SEQUENCE loose; CREATE SEQUENCE unused START 5; CREATE TABLE numbered (id int8 PRIMARY KEY)`,
    `INSERT INTO numbered SELECT nextval('loose') FROM generate_series(1, 50)`,
  ],
  'triggers exist, and do not fire again (pgstream 1146)': [
    `CREATE TABLE audited (id int PRIMARY KEY); CREATE TABLE audit (id serial PRIMARY KEY, op text);
     CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
       $$BEGIN INSERT INTO audit (op) VALUES (TG_OP); RETURN NULL; END$$;
     CREATE TRIGGER plain AFTER INSERT ON audited FOR EACH ROW EXECUTE FUNCTION note();
     CREATE TRIGGER always AFTER INSERT OR TRUNCATE ON audited EXECUTE FUNCTION note();
     CREATE RULE copy AS ON DELETE TO audited DO ALSO INSERT INTO audit (op) VALUES ('rule');
     ALTER TABLE audited ENABLE ALWAYS TRIGGER always, ENABLE ALWAYS RULE copy`,
    `INSERT INTO audited VALUES (1), (2); TRUNCATE audited; INSERT INTO audited VALUES (3); DELETE FROM audited`,
  ],
  'statements that were rolled back (pgcopydb 932)': [
    `CREATE TABLE short (id int PRIMARY KEY, v varchar(3))`,
    `INSERT INTO short VALUES (1, 'a'); SAVEPOINT s; INSERT INTO short SELECT generate_series(2, 2000); ROLLBACK TO s`,
  ],
  'cascades and TRUNCATE of a referenced table': [
    `CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE kids (id int PRIMARY KEY REFERENCES parents ON DELETE CASCADE);
     INSERT INTO parents VALUES (1), (2); INSERT INTO kids VALUES (1), (2)`,
    `DELETE FROM parents WHERE id = 1; TRUNCATE parents CASCADE; INSERT INTO parents VALUES (3)`,
  ],
  'unique values that pass from row to row': [
    `CREATE TABLE seats (id int PRIMARY KEY, seat int UNIQUE, n int, late int); INSERT INTO seats VALUES (1, 1, 0, 1), (2, 2, 0, 2);
     CREATE TABLE places (id int PRIMARY KEY, place int UNIQUE DEFERRABLE); INSERT INTO places VALUES (1, 1), (2, 2)`,
    `UPDATE seats SET n = 1; UPDATE seats SET seat = 3 WHERE id = 1; UPDATE seats SET seat = 1 WHERE id = 2;
     UPDATE seats SET seat = 2 WHERE id = 1; UPDATE seats SET n = 2; UPDATE places SET place = 3 - place`,
  ],
  'keys of other types, unusual names, and no columns': [
    `CREATE EXTENSION citext; CREATE EXTENSION ltree; CREATE TYPE color AS ENUM ('red'); CREATE DOMAIN paint AS color;
     CREATE TABLE "Odd ""$1" ("a b" citext, "é" ltree, c paint, d char(3), n int, PRIMARY KEY ("a b", "é", c, d));
     INSERT INTO "Odd ""$1" VALUES ('Ann', 'x.y', 'red', 'ab', 0); CREATE TABLE bare (); ALTER TABLE bare REPLICA IDENTITY FULL`,
    `UPDATE "Odd ""$1" SET n = 1; UPDATE "Odd ""$1" SET "a b" = 'ANN'; INSERT INTO bare SELECT FROM generate_series(1, 2);
     DELETE FROM bare WHERE ctid = '(0,1)'`,
  ],
  'texts that look like the format of the stream': [
    `CREATE TYPE "a]: b" AS ENUM ('null'); CREATE TABLE "x: INSERT: y.z" ("new-tuple:" text PRIMARY KEY, "a[b]:" "a]: b"[], c bool,
       d varbit, e text)`,
    `INSERT INTO "x: INSERT: y.z" VALUES (''' new-tuple: ''''', '{"null"}', true, '', 'null'), ('', NULL, false, '1', '''');
     SELECT pg_logical_emit_message(true, 'table', 'COMMIT 1'), pg_logical_emit_message(false, 'p', '\\xff00'::bytea);
     UPDATE "x: INSERT: y.z" SET "new-tuple:" = 'unchanged-toast-datum' WHERE c; DELETE FROM "x: INSERT: y.z" WHERE NOT c`,
  ],
  'a function that relies on the search path': [
    `CREATE FUNCTION inner_one(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1';
     CREATE FUNCTION outer_one(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_one($1); END';
     CREATE TABLE checked (id int PRIMARY KEY CHECK (outer_one(id) > 0)); INSERT INTO checked VALUES (1)`,
    'INSERT INTO checked VALUES (2)',
  ],
  'a transaction that is larger than the queue': [
    'CREATE TABLE bulk (id int PRIMARY KEY, body text)',
    `INSERT INTO bulk SELECT i, repeat('x', 1000) FROM generate_series(1, 30000) AS i`,
  ],
};

test('following applies all kinds of row change without recopying, under any source output settings', async () => {
  const cases = Object.values(CASES);
  await using followed = await pair.database('kinds', cases.map(([setup]) => setup).join(';'));
  await followed.inSource(`ALTER DATABASE kinds SET DateStyle = 'SQL, DMY'; ALTER DATABASE kinds SET TimeZone = 'Japan';
    ALTER DATABASE kinds SET IntervalStyle = sql_standard; ALTER DATABASE kinds SET extra_float_digits = -3;
    ALTER DATABASE kinds SET bytea_output = escape`);
  followed.scheduleMs = 3_600_000; // On a busy machine, the test outlasts the default interval.
  followed.start();
  await followed.settle();
  // Wait for a batch, which follows the first scheduled check. That check would copy a truncated table again.
  // Without this commit, the first copy may already have reached the end of the WAL.
  await followed.inSource('SELECT pg_current_xact_id()');
  await followed.settle();
  for (const [, changes] of cases) await followed.inSource(`BEGIN; ${changes}; COMMIT`);
  await followed.settle();
  assert.deepEqual([followed.log, followed.errors, followed.progress!.notes], [[], [], []]);
  await followed.assertSame();
  assert.equal(await followed.inTarget('SHOW TimeZone'), 'Japan');
});

for (const [encoding, bytes] of [
  ['LATIN1', 'e9'],
  ['SQL_ASCII', 'e9ff'],
] as const) {
  test(`a database in ${encoding} keeps its encoding and its bytes`, async () => {
    const insert = (id: number) => `INSERT INTO t VALUES (${id}, convert_from('\\x${bytes}', '${encoding}'))`;
    const options = `TEMPLATE template0 ENCODING ${encoding} LOCALE 'C'`;
    const setup = `CREATE TABLE t (id int PRIMARY KEY, "é" text); ${insert(1)}`;
    await using followed = await pair.database(encoding.toLowerCase(), setup, options);
    followed.start();
    await followed.settle();
    await followed.inSource(insert(2));
    await followed.settle();
    const found = await followed.inTarget(
      `SELECT getdatabaseencoding(), encode(convert_to("é", '${encoding}'), 'hex') FROM t`,
    );
    assert.equal(found, `${encoding}|${bytes}\n${encoding}|${bytes}`);
    assert.deepEqual([followed.log, followed.errors], [[], []]);
  });
}

test('a cutover waits for writers, copies what logical decoding omits, and names a differing table', async () => {
  await using followed = await pair.database(
    'cutover',
    `CREATE TABLE keyed (id serial PRIMARY KEY, v text); CREATE TABLE keyless (v text); INSERT INTO keyed VALUES (0, 'a');
     SELECT lo_from_bytea(70001, 'gone'), lo_from_bytea(70002, 'a longer text')`,
  );
  followed.start();
  await followed.settle();
  const writer = await followed.connectSource();
  await writer.query(`BEGIN; INSERT INTO keyless VALUES ('late'); SELECT nextval('keyed_id_seq'), lo_unlink(70001);
    SELECT lo_truncate(lo_open(70002, 131072), 3), lo_from_bytea(70003, convert_to(repeat('x', 1200000), 'UTF8'))`);
  await assert.rejects(followed.cutover(200), /still being written \(process \d+\)/);
  await writer.query('COMMIT');
  await followed.inTarget(`UPDATE keyed SET v = 'damaged'`);
  await assert.rejects(followed.cutover(), /table public.keyed has another checksum/);
  assert.equal((await followed.cutover()).tableCount, 2);
  await followed.assertSame();
});

test('a cutover does not miss writes that logical decoding omits', async () => {
  await using followed = await pair.database(
    'late',
    `SELECT lo_from_bytea(70001, 'old'); CREATE TABLE keyless AS SELECT 1 AS n; CREATE SEQUENCE s; CREATE UNLOGGED TABLE cache ();
     CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE MATERIALIZED VIEW m AS TABLE keyless;
     CREATE UNIQUE INDEX ON m (n)`,
  );
  followed.start();
  await followed.settle();
  // This session stays open, so its writes are not in the statistics yet.
  const writer = await followed.connectSource();
  const writes = [
    ...['UPDATE keyless SET n = 2', 'REFRESH MATERIALIZED VIEW CONCURRENTLY m', `SELECT setval('s', 5, false)`],
    ...['ALTER TABLE t SET UNLOGGED; DELETE FROM t; ALTER TABLE t SET LOGGED', `SELECT lo_put(70001, 0, 'new')`],
  ];
  await followed.cutover(undefined, async (step) => {
    if (step === 'comparing the latest changes' && writes.length > 0) await writer.query(writes.shift()!);
  });
  assert.deepEqual(writes, []);
  await followed.assertSame();
  assert.equal(await followed.inTarget('TABLE m'), '2');
  await writer.query('BEGIN; INSERT INTO cache DEFAULT VALUES');
  await assert.rejects(followed.cutover(200), /still being written \(process \d+\)/);
  await writer.end();
});

test('a cutover compares while the application writes, and later reads only the changed rows', async () => {
  await using followed = await pair.database(
    'busy',
    `CREATE EXTENSION citext; CREATE TABLE t (id serial, k citext DEFAULT 'It''s \\ "x"', n int, PRIMARY KEY (k, id));
     INSERT INTO t (n) SELECT generate_series(1, 2000); CREATE TABLE log (n int)`,
  );
  followed.start();
  await followed.settle();
  const writer = await followed.connectSource();
  const cutover = (damage: string, comparesChecksums: boolean) => {
    let isWriting = true;
    const writing = (async () => {
      while (isWriting) await writer.query('INSERT INTO t (n) VALUES (0); INSERT INTO log VALUES (0)');
    })();
    const onStep = async (step: string): Promise<void> => {
      if (step === 'comparing the latest changes') await followed.inTarget(damage);
      if (!step.startsWith('stop the application') || !isWriting) return;
      isWriting = false;
      await writing;
      await writer.query('UPDATE t SET n = n + 1 WHERE id = 1; DELETE FROM t WHERE id = 2');
    };
    return followed.cutover(undefined, onStep, comparesChecksums).finally(() => (isWriting = false));
  };
  await assert.rejects(cutover('DELETE FROM t WHERE id = 1', false), /public.t has \d+ of some recently changed rows/);
  await followed.settle();
  // This row is altered only in the branch, so a cutover that rereads only the source's changed rows does not notice
  // it.
  await cutover('UPDATE t SET n = -1 WHERE id = 9', true);
  await assert.rejects(followed.cutover(), /public.t has another checksum/);
  await followed.cutover();
  await followed.assertSame();
});

test('a followed branch gets a sequence value that was set with setval(…, false)', async () => {
  await using followed = await pair.database('seeded', 'CREATE TABLE t (id serial PRIMARY KEY)');
  followed.start();
  await followed.settle();
  for (const value of [42, 7]) {
    await followed.inSource(`SELECT setval('t_id_seq', ${value}, false)`);
    const read = 'SELECT last_value, is_called FROM t_id_seq';
    await followed.until('the value arrives', async () => (await followed.inTarget(read)) === `${value}|false`);
  }
});

test('a followed table is copied again if a streamed change finds its row missing in the branch', async () => {
  await using followed = await pair.database('repair', 'CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)');
  followed.start();
  await followed.settle();
  await followed.inTarget('DELETE FROM t');
  await followed.inSource('UPDATE t SET id = 2');
  await followed.settle();
  assert.equal(await followed.inTarget('TABLE t'), '2');
  assert.match(followed.log.join('\n'), /public.t: it matches 0 rows\ncopying table public.t$/);
});

test('more large objects than Postgres has locks can be deleted at once', slow(), async () => {
  await using followed = await pair.database('unlinked', `SELECT count(lo_create(0)) FROM generate_series(1, 16000)`);
  followed.start();
  await followed.settle();
  await followed.stop();
  const unlink = 'SELECT count(lo_unlink(oid)) FROM (TABLE pg_largeobject_metadata LIMIT 4000) AS some_objects';
  for (let i = 0; i < 4; i++) await followed.inSource(unlink);
  followed.start();
  await followed.settle();
  const left = `TABLE pg_largeobject_metadata; SELECT objid FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
    WHERE datname = 'unlinked' AND classid = 'pg_largeobject'::regclass`;
  assert.deepEqual([await followed.inTarget(left), followed.errors], ['', []]);
});

test('an unlogged sequence keeps its value in a copy that has only the WAL of the branch', async () => {
  await using followed = await pair.database(
    'numbers',
    `CREATE UNLOGGED SEQUENCE s; CREATE UNLOGGED TABLE u (id serial); CREATE TABLE t (LIKE u INCLUDING ALL);
     SELECT setval('s', 41), setval('u_id_seq', 6)`,
  );
  followed.start();
  await followed.settle();
  await followed.stop();
  await pair.target.stop('immediate');
  await pair.startTarget();
  assert.equal(await followed.inTarget(`SELECT nextval('s'), nextval('u_id_seq')`), '42|7');
});
