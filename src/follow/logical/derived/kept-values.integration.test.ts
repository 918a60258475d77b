/** Tests that what the branch does to follow a change alters no value that the source has kept. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';

let pair: EnginePair;
before(async () => void (pair = await EnginePair.create({ settings: { timezone: 'Japan' } })));
after(() => pair?.[Symbol.asyncDispose]());

test("timestamps, references to objects, and a reader's materialized view survive migrations", async () => {
  await using followed = await pair.database(
    'kept',
    `CREATE TABLE times (id int PRIMARY KEY, at timestamp); INSERT INTO times VALUES (1, '2020-06-01 12:00');
     CREATE TABLE wide (n int); CREATE TABLE audit AS SELECT 'wide'::regclass AS relation;
     CREATE TEXT SEARCH CONFIGURATION own (COPY = english); CREATE TABLE docs AS SELECT '{own}'::regconfig[] AS languages;
     CREATE MATERIALIZED VIEW m AS SELECT random() AS n; CREATE UNIQUE INDEX ON m (n)`,
  );
  followed.start();
  await followed.settle();
  const [reader, earlier] = [await followed.connectTarget(), await followed.inSource('TABLE m')];
  await reader.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT');
  await followed.inSource(`SET timezone = UTC; INSERT INTO times VALUES (2, '2021-01-01');
    ALTER TABLE times ALTER at TYPE timestamptz; ALTER TABLE wide ALTER n TYPE int8;
    ALTER TEXT SEARCH CONFIGURATION own ALTER MAPPING FOR asciiword WITH simple; REFRESH MATERIALIZED VIEW CONCURRENTLY m`);
  await followed.settle();
  const { rows } = await reader.query('SELECT n::text FROM m').finally(() => reader.end());
  assert.deepEqual([rows, followed.errors], [[{ n: earlier }], []]);
  await followed.assertSame();
});

test('the notes name the tables that behave differently in any logical copy', async () => {
  await using followed = await pair.database(
    'noted',
    `CREATE TABLE outbox (tx xid8); CREATE TABLE events (tx int4 DEFAULT txid_current());
     CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE plain (note text) INHERITS (parent);
     CREATE TABLE early (twice int GENERATED ALWAYS AS (2 * id) STORED) INHERITS (parent);
     ALTER TABLE parent ADD email text; CREATE TABLE late (note text) INHERITS (parent);
     CREATE TABLE unchecked (id int REFERENCES parent)`,
  );
  await followed.inSource('ALTER TABLE unchecked DISABLE TRIGGER ALL', 'postgres');
  followed.start();
  await followed.settle();
  assert.deepEqual(
    followed.progress!.notes!.map((note) => note.split(': ').at(-1)),
    ['public.events'],
  );
});

test('a table that inherits keeps the order of its columns', async () => {
  await using followed = await pair.database(
    'inherited',
    `CREATE TABLE parent (id int PRIMARY KEY);
     CREATE TABLE "heir's" (n int GENERATED ALWAYS AS IDENTITY, note text COLLATE "C" DEFAULT E'\\nINHERITS ($&')
       INHERITS (parent);
     CREATE TABLE second (own int NOT NULL) INHERITS ("heir's");
     ALTER TABLE parent ADD email varchar(9) NOT NULL DEFAULT 'mail'; ALTER TABLE parent ALTER email SET STORAGE MAIN;
     INSERT INTO "heir's" (id) VALUES (1); INSERT INTO second (id, n, own) VALUES (2, 3, 4)`,
  );
  followed.start();
  const rows = `SELECT h::text FROM ONLY "heir's" h UNION ALL SELECT s::text FROM second s`;
  for (const change of ['SELECT', 'ALTER TABLE parent ADD later int DEFAULT 5']) {
    await followed.inSource(change);
    await followed.settle();
    assert.deepEqual(await followed.inTarget(rows), await followed.inSource(rows));
    await followed.assertSame();
  }
});
