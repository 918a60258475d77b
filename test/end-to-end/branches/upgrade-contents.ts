/**
 * The test database for major upgrades, which is compared before and after them. Its statements are deterministic, and
 * produce the same rows on any server.
 */

/**
 * The statements that fill the database, run by its owner. Each element is sent separately, because VACUUM cannot run
 * in a transaction.
 */
export const CONTENTS: readonly string[] = [
  `CREATE EXTENSION citext;
   CREATE TYPE mood AS ENUM ('low', 'high');
   CREATE TYPE address AS (street text, gone int, city citext);
   CREATE DOMAIN positive AS int CHECK (VALUE > 0)`,
  `ALTER TYPE mood ADD VALUE 'middle' BEFORE 'high'`,

  // A table with every index type. The last insert stays in the pending list of the GIN index.
  `CREATE TABLE indexed (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int, word text, tags int[], place point)
     WITH (autovacuum_enabled = off);
   CREATE INDEX indexed_btree ON indexed (n); CREATE INDEX indexed_hash ON indexed USING hash (word);
   CREATE INDEX indexed_gin ON indexed USING gin (tags); CREATE INDEX indexed_gist ON indexed USING gist (place);
   CREATE INDEX indexed_spgist ON indexed USING spgist ((word || ''));
   CREATE INDEX indexed_brin ON indexed USING brin ((n + 0)) WITH (pages_per_range = 2);
   CREATE UNIQUE INDEX indexed_partial ON indexed (id) INCLUDE (word) WHERE n < 10;
   ${insertIndexed(3000)}; DELETE FROM indexed WHERE id % 5 = 0`,
  'VACUUM (FREEZE) indexed',
  `${insertIndexed(300)}; UPDATE indexed SET n = n + 1 WHERE id % 400 = 1`,

  // A table with compressed and uncompressed TOAST values, and with values of user-defined types.
  `CREATE TABLE documents (id positive PRIMARY KEY, body text, packed text, moods mood[], home address);
   INSERT INTO documents SELECT i, ${longText('i')}, repeat(md5(i::text), 20000), '{middle,low}', ROW('Main', i,
     'Ulm')::address
     FROM generate_series(1, 20) AS i;
   ALTER TYPE address DROP ATTRIBUTE gone, ADD ATTRIBUTE zip int`,

  // A table with columns that were added later. Its older rows do not store those columns, whose default values are
  // only in the catalog.
  `CREATE TABLE widened (id int PRIMARY KEY, dropped text); INSERT INTO widened SELECT generate_series(1, 500), 'x';
   ALTER TABLE widened DROP dropped, ADD label text NOT NULL DEFAULT 'first', ADD state mood DEFAULT 'middle';
   ALTER TABLE widened ALTER label SET DEFAULT 'second'; INSERT INTO widened VALUES (501);
   CREATE TABLE nested AS SELECT widened AS item FROM widened WHERE id > 490`,

  `CREATE TABLE events (id int, day int, item int REFERENCES widened, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
   CREATE TABLE events_early PARTITION OF events FOR VALUES FROM (0) TO (10) PARTITION BY HASH (id);
   CREATE TABLE events_early_0 PARTITION OF events_early FOR VALUES WITH (MODULUS 2, REMAINDER 0);
   CREATE TABLE events_early_1 PARTITION OF events_early FOR VALUES WITH (MODULUS 2, REMAINDER 1);
   CREATE TABLE events_other PARTITION OF events DEFAULT;
   INSERT INTO events SELECT i, i % 20, 1 + i % 500 FROM generate_series(1, 2000) AS i;
   CREATE MATERIALIZED VIEW days AS SELECT day, count(*) FROM events GROUP BY day; CREATE UNIQUE INDEX ON days (day);
   CREATE SEQUENCE unused; CREATE SEQUENCE falling AS smallint INCREMENT -3 CYCLE; SELECT setval('falling', -40)`,

  `SELECT lo_from_bytea(900000 + i, convert_to(${longText('i')}, 'UTF8')) FROM generate_series(1, 10) AS i;
   SELECT lo_put(900001, 100000, 'after a hole'), lo_unlink(900002);
   COMMENT ON LARGE OBJECT 900003 IS 'shared'; GRANT SELECT ON LARGE OBJECT 900003 TO PUBLIC`,

  // Rewrite some relations, so that their file numbers differ from their OIDs.
  'VACUUM FULL documents',
  'REINDEX TABLE widened',

  `CREATE TABLE locked (id int PRIMARY KEY, n int) WITH (autovacuum_enabled = off);
   INSERT INTO locked SELECT generate_series(1, 3000), 0`,
  createMultixacts(),
  fixSequence(),
];

/**
 * Statements that rewrite the files of system catalogs. A superuser runs them after `CONTENTS`. They cover catalogs in
 * the relation map, shared catalogs and large object catalogs.
 */
export const CATALOG_REWRITES: readonly string[] = [
  'VACUUM FULL pg_class, pg_attribute, pg_depend, pg_largeobject, pg_largeobject_metadata, pg_database, pg_authid',
  'REINDEX TABLE pg_proc',
];

/**
 * SQL for a transaction that the test leaves open during the major upgrade. It touches only three rows of the table
 * `locked`, because a full scan would prune the multixacts that the test needs.
 */
export const UNCOMMITTED = `BEGIN; DELETE FROM events WHERE day = 3; SELECT FROM locked WHERE id IN (1, 2, 3) FOR SHARE;
  SAVEPOINT inner_update; UPDATE locked SET n = -1 WHERE id IN (1, 2, 3)`;

/**
 * Statements to run after the major upgrade. They modify each kind of page that the old version wrote. They then freeze
 * all rows, which makes Postgres read the old version's multixacts.
 */
export const FURTHER_WRITES: readonly string[] = [
  `${insertIndexed(1000)}; DELETE FROM indexed WHERE id % 7 = 0; UPDATE indexed SET n = n + 1 WHERE id % 11 = 0;
   UPDATE documents SET body = body || 'more', home.zip = id WHERE id % 3 = 0;
   UPDATE widened SET state = 'high' WHERE id % 2 = 0; UPDATE events SET day = 19 - day WHERE id % 3 = 0;
   REFRESH MATERIALIZED VIEW CONCURRENTLY days;
   SELECT lo_put(900004, 3000, 'changed'), lo_unlink(900005), lo_from_bytea(900011, 'new');
   CREATE TABLE added AS SELECT id, body FROM documents; SELECT setval('falling', nextval('falling'))`,
  createMultixacts(),
  'VACUUM (FREEZE)',
  `${insertIndexed(100)}; ${fixSequence()}`,
];

/**
 * Queries that read indexes and materialized views, whose contents a dump does not cover. Each is keyed by the name of
 * the index that it must use.
 */
export const INDEX_QUERIES: Readonly<Record<string, string>> = {
  indexed_btree: 'SELECT count(*) FROM indexed WHERE n > 5',
  indexed_hash: `SELECT sum(id) FROM indexed WHERE word = md5('17')`,
  indexed_gin: `SELECT sum(id) FROM indexed WHERE tags @> '{3}'`,
  indexed_gist: `SELECT sum(id) FROM indexed WHERE place <@ box '(5,5),(60,60)'`,
  indexed_spgist: `SELECT sum(id) FROM indexed WHERE word || '' ^@ 'a'`,
  indexed_brin: 'SELECT sum(id) FROM indexed WHERE n + 0 = 7',
  days_day_idx: 'SELECT sum(day * count) FROM days WHERE day > 1',
};

function insertIndexed(count: number): string {
  return `INSERT INTO indexed (n, word, tags, place)
    SELECT i / 50, md5((i % 1000)::text), ARRAY[i % 7, i], point(i % 97, i % 89) FROM generate_series(1, ${count})
      AS i`;
}

/**
 * Returns SQL that makes the sequence's next value predictable, by setting it to the highest ID in use. Without
 * `setval`, which writes the exact value to the WAL, a sequence can skip ahead after a crash or on a new branch.
 */
function fixSequence(): string {
  return `SELECT setval('indexed_id_seq', max(id)) FROM indexed`;
}

function longText(seed: string): string {
  return `(SELECT string_agg(md5(${seed} || ' ' || part), '') FROM generate_series(1, 400) AS part)`;
}

/**
 * Returns SQL that creates three kinds of multixact: with only lockers, with a committed update, and with an aborted
 * update. There are enough of them to fill more than one page of each multixact SLRU. Each arises when a subtransaction
 * locks or updates a row that its parent transaction has locked.
 */
function createMultixacts(): string {
  return `DO $$ BEGIN
    PERFORM FROM locked FOR KEY SHARE;
    FOR i IN 1..3000 LOOP
      BEGIN
        IF i % 3 = 0 THEN PERFORM FROM locked WHERE id = i FOR SHARE; ELSE UPDATE locked SET n = n + i WHERE id = i;
          END IF;
        IF i % 3 = 1 THEN RAISE 'roll back'; END IF;
      EXCEPTION WHEN raise_exception THEN NULL;
      END;
    END LOOP;
  END $$`;
}
