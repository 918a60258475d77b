/**
 * Table-driven tests of merges in which both sides made changes. Each case has its own schema, and cases with the same
 * kind of outcome are merged together. The base, source and target are three databases of a stock Postgres.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { acceptingDoubts } from './testing/accepted-doubts.test-data.ts';
import { waitUntil } from '../../test/harness/platform.ts';
import { VanillaPostgres } from '../../test/harness/vanilla.ts';
import type { ColumnRule, MergeOutcome, MergeRule, Resolution, RowMerge } from '../api/row-comparison.ts';
import { mergeDatabases } from './merge-databases.ts';

interface Case {
  /** SQL that sets up the test case's merge base. By default, it creates a table `t`. */
  readonly base?: string;
  readonly theirs?: string;
  readonly ours?: string;
  /** The merge rules, keyed by `table.column` or by table. */
  readonly rules?: Readonly<Record<string, MergeRule>>;
}

interface MergedCase extends Case {
  /** A query to run after the merge. `then` has its expected rows, one per line, with `|` between columns. */
  readonly sees?: string;
  readonly then: string;
  /** A pattern for the merge notes that the test case expects. If absent, there must be none. */
  readonly note?: RegExp;
  /** A pattern for the conflicts that must be resolved first, as `kind table.column: message`. */
  readonly asked?: RegExp;
}

interface RefusedCase extends Case {
  /** The expected conflicts, each as its kind followed by its column, if any. */
  readonly conflicts: readonly string[];
  /** A pattern that the message of the first conflict must match. */
  readonly message?: RegExp;
}

const ROWS = "CREATE TABLE t (id int PRIMARY KEY, a text, b text); INSERT INTO t VALUES (1, 'a', 'b'), (2, 'a', 'b')";
const SEES = 'SELECT * FROM t ORDER BY t::text';
const PARTS =
  'CREATE TABLE t (id int, region text, a text, PRIMARY KEY (id, region)) PARTITION BY LIST (region); ' +
  "CREATE TABLE eu PARTITION OF t FOR VALUES IN ('eu'); CREATE TABLE us PARTITION OF t FOR VALUES IN ('us'); " +
  "INSERT INTO t VALUES (1, 'eu', 'a'), (2, 'us', 'a')";
const FAMILY =
  'CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t ' +
  'ON DELETE CASCADE); INSERT INTO t VALUES (1), (2)';

const HEIR =
  'CREATE TABLE t (id int PRIMARY KEY, a text); CREATE TABLE heir (b text, PRIMARY KEY (id)) INHERITS (t); ' +
  "INSERT INTO heir VALUES (2, 'a', 'b')";

const VIEW =
  `CREATE VIEW v AS TABLE t; ALTER VIEW v ALTER a SET DEFAULT 'x'; COMMENT ON COLUMN v.a IS 'it is'; ` +
  'GRANT SELECT (a) ON v TO reader';

const COMPOSITE =
  'CREATE TYPE c AS (x int, y int); CREATE TABLE t (id int PRIMARY KEY, a c[]); INSERT INTO t VALUES (1, NULL)';

const PRIVILEGES = `SELECT privilege_type, is_grantable FROM information_schema.table_privileges
  WHERE table_schema = current_schema AND grantee = 'reader' ORDER BY 1`;

const COUNTER = 'CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 10), (2, 10)';
const SERIAL = "CREATE TABLE t (id serial PRIMARY KEY, a text); INSERT INTO t (a) VALUES ('old')";

const NUMBERED = `CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0, b text);
  INSERT INTO t SELECT id, id, 'b' || id FROM generate_series(1, 5) AS id`;

/**
 * Builds two merge test cases: in one, the source runs the migration and the target writes rows; in the other, they
 * swap.
 */
function bothWays<T>(name: string, migration: string, writes: string, rest: T): Record<string, T & Case> {
  return {
    [`the source ${name}`]: { base: NUMBERED, theirs: migration, ours: writes, ...rest },
    [`the target ${name}`]: { base: NUMBERED, theirs: writes, ours: migration, ...rest },
  };
}

const HISTORY = 'CREATE TABLE schema_migrations (version text PRIMARY KEY)';
const THREE = `${COUNTER}, (3, 30)`;
/** Runs `sql` as a recorded migration, in a transaction of its own. */
const migrating = (sql: string): string => `COMMIT; BEGIN; ${sql}; INSERT INTO schema_migrations VALUES ('1'); COMMIT`;
const onBoth = (sql: string) => ({ theirs: sql, ours: sql });

const MERGED: Readonly<Record<string, MergedCase>> = {
  'the once rule makes equal increments one change': {
    base: COUNTER,
    ...onBoth('UPDATE t SET n = n + 1'),
    rules: { t: 'once' },
    then: '1|11\n2|11',
  },
  'equal changes of a foreign key are one change': {
    base: `${FAMILY}; INSERT INTO child VALUES (1, 1)`,
    ...onBoth('UPDATE child SET parent = 2'),
    sees: 'TABLE child',
    then: '1|2',
  },
  ...bothWays(
    'fills a column from a cell that the other side updates',
    'ALTER TABLE t ADD c int; UPDATE t SET c = n + 1',
    'UPDATE t SET n = 0 WHERE id = 1',
    {
      base: THREE,
      then: '1|0|11\n2|10|11\n3|30|31',
      asked: /^unproven t\.c: .* filled this column .*$/,
    },
  ),
  "a backfill of most rows misses the target's new row, although the target has deleted an unfilled one": {
    base: THREE,
    theirs: 'ALTER TABLE t ADD c int; UPDATE t SET c = n WHERE id < 3',
    ours: 'DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (4, 4)',
    then: '1|10|10\n2|10|10\n4|4|',
    asked: /^unproven t\.c: .*$/,
  },
  "a backfill in a table without a key misses the target's new row": {
    base: COUNTER.replace(' PRIMARY KEY', ''),
    theirs: 'ALTER TABLE t ADD c int; UPDATE t SET c = n',
    ours: 'INSERT INTO t VALUES (4, 4)',
    then: '1|10|10\n2|10|10\n4|4|',
    asked: /^unproven t\.c: .*$/,
  },
  "a recorded migration of an existing column misses the target's new row": {
    base: `${COUNTER}; ${HISTORY}`,
    theirs: migrating('UPDATE t SET n = n * 100'),
    ours: 'INSERT INTO t VALUES (4, 4)',
    then: '1|1000\n2|1000\n4|4',
    asked: /^unproven t\.n: .*$/,
  },
  'replacing a table in the source is no conflict if the target did not write to it': {
    theirs: 'ALTER TABLE t RENAME TO t_old; CREATE TABLE t AS TABLE t_old',
    then: '1|a|b\n2|a|b',
  },
  ...bothWays(
    'can drop a column while the other side inserts rows that have its default',
    'ALTER TABLE t DROP n',
    "INSERT INTO t (id, b) VALUES (6, 'x')",
    {
      then: '1|b1\n2|b2\n3|b3\n4|b4\n5|b5\n6|x',
    },
  ),
  ...bothWays(
    'can drop a column while the other side changes the key of a row',
    'ALTER TABLE t DROP n',
    'UPDATE t SET id = 6 WHERE id = 1',
    {
      then: '2|b2\n3|b3\n4|b4\n5|b5\n6|b1',
    },
  ),
  ...bothWays(
    'can drop a column while the other side updates a row of a keyless table',
    'ALTER TABLE t DROP n',
    "UPDATE t SET b = 'x' WHERE id = 1",
    {
      base: NUMBERED.replace(' PRIMARY KEY', ''),
      then: '1|x\n2|b2\n3|b3\n4|b4\n5|b5',
    },
  ),
  'the target can drop a table from which the source only deleted rows, after a conflict': {
    theirs: 'DELETE FROM t WHERE id = 1',
    ours: 'DROP TABLE t',
    sees: "SELECT to_regclass('t') IS NULL",
    then: 'true',
    asked: /^unproven t: the target branch dropped this table, and may have copied .*$/,
  },
  ...bothWays(
    'can change the type of a column while both sides update different rows',
    "UPDATE t SET n = 9, b = 'x' WHERE id = 1; ALTER TABLE t ALTER n TYPE numeric(3, 1)",
    'UPDATE t SET n = 7 WHERE id = 2',
    {
      then: '1|9.0|x\n2|7.0|b2\n3|3.0|b3\n4|4.0|b4\n5|5.0|b5',
    },
  ),
  ...bothWays(
    'can change the type of a key, and insert and delete rows, in the same merge',
    "ALTER TABLE t ALTER id TYPE text; DELETE FROM t WHERE n = 1; INSERT INTO t VALUES ('x')",
    'UPDATE t SET n = 7 WHERE id = 2',
    {
      then: '2|7|b2\n3|3|b3\n4|4|b4\n5|5|b5\nx|0|',
    },
  ),
  'a row that only the source changed gets the values of the source': {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    then: '1|x|b\n2|a|b',
  },
  'a row that only the target changed keeps the values of the target': {
    ours: "UPDATE t SET a = 'x' WHERE id = 1",
    then: '1|x|b\n2|a|b',
  },
  'an identical update on both sides is applied once': {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    ours: "UPDATE t SET a = 'x' WHERE id = 1",
    then: '1|x|b\n2|a|b',
  },
  'equal increments of a counter on both sides are a conflict': {
    base: COUNTER,
    theirs: 'UPDATE t SET n = n + 1',
    ours: 'UPDATE t SET n = n + 1 WHERE id = 2',
    then: '1|11\n2|11',
    asked: /^update_update t\.n: both branches changed the number equally: .*$/,
  },
  'equal increments of money, an interval and a NULL are conflicts': {
    base: "CREATE TABLE t (id int PRIMARY KEY, m money, i interval, n int); INSERT INTO t VALUES (1, 1, '1 day')",
    theirs: "UPDATE t SET m = m + 1::money, i = i + '1 day', n = COALESCE(n, 0) + 1",
    ours: "UPDATE t SET m = m + 1::money, i = i + '1 day', n = COALESCE(n, 0) + 1",
    sees: 'SELECT m::numeric, i::text, n FROM t',
    then: '2.00|2 days|1',
    asked: /^.*t\.m: .* sum rule.*\n.*t\.i: .* sum rule.*\n.*t\.n: .* sum rule/,
  },
  'equal increments inside JSON or an array are conflicts, even with the json rule': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a jsonb, b jsonb, c int[], d json); ' +
      `INSERT INTO t VALUES (1, '{"n": [1]}', '{"n": 1}', '{1}', '{"n": 1}')`,
    theirs: `UPDATE t SET a = '{"n": [2]}', b = '{"n": 2, "x": true}', c[1] = 2, d = '{"n": 1, "x": "text"}'`,
    ours: `UPDATE t SET a = '{"n": [2]}', b = '{"n": 2, "y": true}', c[1] = 2, d = '{"n": 1, "x": "text"}'`,
    rules: { 't.b': 'json' },
    sees: 'SELECT b::text FROM t',
    then: '{"n": 2, "x": true}',
    asked: /^.*t\.a: .* inside the value .*\n.*t\.b: .*\n.*t\.c: .*$/,
  },
  'equal increments inside an hstore or a composite value are conflicts': {
    base: `CREATE EXTENSION hstore; CREATE TYPE c AS (a text, n int); CREATE TABLE t (id int PRIMARY KEY, h hstore, c c,
      cs c[], other c);
      INSERT INTO t VALUES (1, 'n=>1', '(a,1)', '{"(a,1)"}', '(a1,1)')`,
    theirs: `UPDATE t SET h = 'n=>2', c.n = 2, cs[1].n = 2, other.a = 'a2'`,
    ours: `UPDATE t SET h = 'n=>2', c.n = 2, cs[1].n = 2, other.a = 'a2'`,
    sees: 'SELECT h, c FROM t',
    then: '"n"=>"2"|(a,2)',
    asked: /^.*t\.h: .* inside the value .*\n.*t\.c: .*\n.*t\.cs: .*$/,
  },
  "new target values are a conflict if the source's USING is undetectable": {
    base: 'CREATE TABLE t (id int PRIMARY KEY, price numeric, n int); INSERT INTO t VALUES (1, 0, 1)',
    theirs: 'ALTER TABLE t ALTER price TYPE bigint USING price * 100, ALTER n TYPE bigint',
    ours: 'INSERT INTO t VALUES (2, 9.99)',
    then: '1|0|1\n2|10|',
    asked: /^unproven t\.price: the source branch changed the type to bigint, .*$/,
  },
  'new source values are a conflict if the target converted an empty table': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, price numeric)',
    theirs: 'INSERT INTO t VALUES (2, 9)',
    ours: 'ALTER TABLE t ALTER price TYPE bigint USING price * 100',
    then: '2|9',
    asked: /^unproven t\.price: the target branch changed the type to bigint, .*$/,
  },
  "a backfill in the source does not reach the target's new rows, and is a conflict": {
    theirs:
      'ALTER TABLE t ADD c text, ADD d text, ADD e uuid DEFAULT gen_random_uuid(); DELETE FROM t WHERE id = 2; ' +
      'UPDATE t SET c = a',
    ours: 'INSERT INTO t VALUES (3)',
    sees: 'SELECT id, c FROM t ORDER BY id',
    then: '1|a\n3|',
    asked: /^unproven t\.c: the source branch filled this column .*$/,
  },
  "a backfill in the target does not reach the source's new rows, and is a conflict": {
    theirs: 'INSERT INTO t VALUES (3)',
    ours: 'ALTER TABLE t ADD c int DEFAULT 0, ADD d int; UPDATE t SET c = id, d = NULLIF(id, 1)',
    then: '1|a|b|1|\n2|a|b|2|2\n3|||0|',
    asked: /^unproven t\.c: the target branch filled this column .*$/,
  },
  "a backfill that misses only the source's own new row is no conflict": {
    theirs: 'ALTER TABLE t ADD c text; UPDATE t SET c = a; INSERT INTO t VALUES (3)',
    then: '1|a|b|a\n2|a|b|a\n3|||',
  },
  "the target's rows stay in a table that the source replaced with a copy, after a conflict": {
    theirs: 'ALTER TABLE t RENAME TO t_old; CREATE TABLE t AS TABLE t_old',
    ours: 'INSERT INTO t VALUES (3)',
    sees: 'SELECT (SELECT count(*) FROM t), count(*) FROM t_old',
    then: '2|3',
    asked: /^unproven t_old: the source branch renamed this table and created a new t, .*$/,
  },
  "the source's values go to a column that the target replaced with a copy, after a conflict": {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    ours: 'ALTER TABLE t RENAME a TO a_old; ALTER TABLE t ADD a text; UPDATE t SET a = a_old',
    then: '1|x|b|a\n2|a|b|a',
    asked: /^unproven t\.a_old: the target branch renamed this column and created a new a, .*$/,
  },
  'replacing a table in the target is no conflict if the source did not write to it': {
    ours: 'ALTER TABLE t RENAME TO t_old; CREATE TABLE t AS TABLE t_old',
    then: '1|a|b\n2|a|b',
  },
  'an ENABLE ALWAYS trigger fires again during the merge, after a conflict': {
    base: `CREATE TABLE t (a text); CREATE TABLE log (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY);
      CREATE TRIGGER idle BEFORE UPDATE ON log FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE log ENABLE ALWAYS TRIGGER idle;
      CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NOTIFY written; RETURN NULL; END';
      CREATE TRIGGER tell AFTER INSERT ON t EXECUTE FUNCTION tell(); ALTER TABLE t ENABLE ALWAYS TRIGGER tell`,
    theirs: "INSERT INTO t VALUES ('x')",
    then: 'x',
    asked: /^unproven t: trigger tell is always enabled, .*$/,
  },
  'identical inserts of a counter row on both sides are a conflict': {
    base: COUNTER,
    theirs: 'INSERT INTO t VALUES (3, 1)',
    ours: 'INSERT INTO t VALUES (3, 1)',
    then: '1|10\n2|10\n3|1',
    asked: /^insert_exists t: both branches inserted this row with equal numbers: .*$/,
  },
  'a row that got a different key on each side ends up under both keys, after a conflict': {
    base: "CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, 'a')",
    theirs: 'UPDATE t SET id = 2',
    ours: 'UPDATE t SET id = 3',
    then: '2|a\n3|a',
    asked: /^unproven t: the source branch changed the key of the row with \(id\) = \(1\)/,
  },
  'a column that both sides added and backfilled is a conflict if one side reset a cell': {
    theirs: 'ALTER TABLE t ADD c int; UPDATE t SET c = 5',
    ours: 'ALTER TABLE t ADD c int; UPDATE t SET c = 5; UPDATE t SET c = NULL WHERE id = 1',
    then: '1|a|b|5\n2|a|b|5',
    asked: /^update_update t\.c: .*\nunproven t\.c: both branches added and filled this column, .*$/,
  },
  'identical rows that both sides inserted with the same key become one row': {
    theirs: "INSERT INTO t VALUES (3, 'c')",
    ours: "INSERT INTO t VALUES (3, 'c')",
    then: '1|a|b\n2|a|b\n3|c|',
  },
  'identical inserted rows with a key from a sequence are a conflict': {
    base: SERIAL,
    theirs: "INSERT INTO t (a) VALUES ('x')",
    ours: "INSERT INTO t (a) VALUES ('x')",
    then: '1|old\n2|x',
    asked: /^insert_exists t: both branches took this key from a sequence: .*$/,
  },
  'the sum rule counts equal increments from both sides': {
    base: COUNTER,
    theirs: 'UPDATE t SET n = n + 1 WHERE id = 1; UPDATE t SET n = NULL WHERE id = 2; INSERT INTO t VALUES (3, 1)',
    ours: 'UPDATE t SET n = n + 1 WHERE id = 1; UPDATE t SET n = NULL WHERE id = 2; INSERT INTO t VALUES (3, 1)',
    rules: { 't.n': 'sum', 't.id': 'sum' },
    then: '1|12\n2|\n3|2',
  },
  'the sum rule handles money, intervals and intermediate integer overflow': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, m money, i interval, n int); ' +
      'INSERT INTO t VALUES (1, 1, NULL, 2000000000)',
    theirs: "UPDATE t SET m = 2, i = '1 day', n = n + 1",
    ours: "UPDATE t SET m = 4, i = '2 hours', n = n + 2",
    rules: { 't.m': 'sum', 't.i': 'sum', 't.n': 'sum' },
    sees: 'SELECT m::numeric, i::text, n FROM t',
    then: '5.00|1 day 02:00:00|2000000003',
  },
  'the greatest rule compares text by the collation of its column': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a text COLLATE "und-x-icu", b text COLLATE "C"); ' +
      'INSERT INTO t VALUES (1)',
    theirs: "UPDATE t SET a = 'B', b = 'B'",
    ours: "UPDATE t SET a = 'a', b = 'a'",
    rules: { 't.a': 'greatest', 't.b': 'greatest' },
    then: '1|B|a',
  },
  'the columns of a table that was recreated in another order are matched by name': {
    theirs:
      "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, b text, a text); INSERT INTO t VALUES (1, 'b', 'a'), " +
      "(3, 'y', 'x')",
    then: '1|a|b\n3|x|y',
  },
  'a new index on a partitioned table is valid on every partition': {
    base: PARTS,
    theirs: 'CREATE UNIQUE INDEX "on only" ON t (a, region)',
    sees:
      `SELECT count(*), bool_and(indisvalid) FROM pg_partition_tree('"on only"') JOIN pg_index ` +
      'ON indexrelid = relid',
    then: '3|true',
  },
  'a new primary key, or the index of a new table, can become the replica identity': {
    base: 'CREATE TABLE t (a int NOT NULL); INSERT INTO t VALUES (1), (1)',
    theirs: `TRUNCATE t; ALTER TABLE t ADD PRIMARY KEY (a), REPLICA IDENTITY FULL; ALTER TABLE t REPLICA IDENTITY
      USING INDEX t_pkey;
      CREATE TABLE n (a int NOT NULL); CREATE UNIQUE INDEX u ON n (a); ALTER TABLE n REPLICA IDENTITY USING INDEX u`,
    sees: `SELECT count(*) FROM pg_index JOIN pg_class c ON c.oid = indrelid
      WHERE c.oid IN ('t'::regclass, 'n'::regclass) AND indisreplident AND relreplident = 'i'`,
    then: '2',
  },
  'a new index replaces the replica identity of a table with changed rows': {
    base: `CREATE TABLE t (id int PRIMARY KEY, a int NOT NULL, b int NOT NULL); INSERT INTO t VALUES (1, 1, 1),
      (2, 2, 1);
      CREATE UNIQUE INDEX u ON t (a); ALTER TABLE t REPLICA IDENTITY USING INDEX u`,
    theirs:
      'UPDATE t SET b = id; CREATE UNIQUE INDEX v ON t (b); ALTER TABLE t REPLICA IDENTITY USING INDEX v; DROP INDEX u',
    sees: "SELECT b, indisreplident FROM t, pg_index WHERE indexrelid = 'v'::regclass ORDER BY b",
    then: '1|true\n2|true',
  },
  'a recreated index remains the replica identity': {
    base:
      'CREATE TABLE t (a int NOT NULL, b int NOT NULL); CREATE UNIQUE INDEX u ON t (a); ' +
      'ALTER TABLE t REPLICA IDENTITY USING INDEX u',
    theirs: 'DROP INDEX u; CREATE UNIQUE INDEX u ON t (a, b); ALTER TABLE t REPLICA IDENTITY USING INDEX u',
    sees: "SELECT indnatts, indisreplident FROM pg_index WHERE indexrelid = 'u'::regclass",
    then: '2|true',
  },
  'storage and statistics options of the source are combined with those of the target': {
    base: `${ROWS}; ALTER TABLE t ALTER b SET STORAGE MAIN`,
    theirs: `ALTER TABLE t ALTER a SET STORAGE EXTERNAL, ALTER a SET STATISTICS 500, ALTER a SET COMPRESSION pglz,
      ALTER a SET (n_distinct = 5),
      ALTER b SET STORAGE EXTENDED, CLUSTER ON t_pkey, SET (toast.autovacuum_enabled = off)`,
    ours: 'ALTER TABLE t ALTER b SET STATISTICS 7',
    sees: `SELECT attstorage, attstattarget, attcompression, (SELECT string_agg(o, ',') FROM unnest(attoptions) o
      WHERE o !~ '^pg_attver='), indisclustered, toast.reloptions
      FROM pg_attribute JOIN pg_index ON indrelid = attrelid JOIN pg_class c ON c.oid = attrelid JOIN pg_class toast
        ON toast.oid = c.reltoastrelid
      WHERE attrelid = 't'::regclass AND attnum > 1 ORDER BY attnum`,
    then: 'e|500|p|n_distinct=5|true|autovacuum_enabled=off\nx|7|||true|autovacuum_enabled=off',
  },
  'a view recreated for a type change keeps its column defaults, comments and grants': {
    base: `${ROWS}; ${VIEW}`,
    theirs: `DROP VIEW v; ALTER TABLE t ALTER id TYPE bigint; ${VIEW}`,
    sees:
      `SELECT col_description(adrelid, 2), pg_get_expr(adbin, adrelid), has_column_privilege('reader', adrelid, ` +
      `'a', 'SELECT') FROM pg_attrdef WHERE adrelid = 'v'::regclass`,
    then: "it is|'x'::text|true",
  },
  'the defaults, NOT NULL constraints and trigger states of single partitions are merged': {
    base: `${PARTS}; ALTER TABLE us ALTER a SET DEFAULT 'own'; CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW
      EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE us DISABLE TRIGGER g`,
    theirs: `ALTER TABLE ONLY t ALTER a SET DEFAULT 'top'; ALTER TABLE eu ALTER a SET NOT NULL, DISABLE TRIGGER g;
      ALTER TABLE us ENABLE TRIGGER g;
      CREATE TABLE uk PARTITION OF t (a DEFAULT 'new') FOR VALUES IN ('uk')`,
    sees: `SELECT relid::text, pg_get_expr(adbin, adrelid), attnotnull, tgenabled FROM pg_partition_tree('t')
      JOIN pg_attribute ON attrelid = relid AND attname = 'a'
      JOIN pg_trigger ON tgrelid = relid LEFT JOIN pg_attrdef ON adrelid = relid ORDER BY 1`,
    then: "eu||true|D\nt|'top'::text|false|O\nuk|'new'::text|false|O\nus|'own'::text|false|O",
  },
  'grants on inherited columns, materialized views and identity sequences are merged': {
    base: `${PARTS}; GRANT SELECT (id), UPDATE (a) ON eu TO PUBLIC; GRANT SELECT (a) ON us TO reader;
      GRANT SELECT (id) ON eu TO reader WITH GRANT OPTION;
      CREATE TABLE i (n int GENERATED ALWAYS AS IDENTITY)`,
    theirs: `REVOKE UPDATE (a) ON eu FROM PUBLIC; REVOKE GRANT OPTION FOR SELECT (id) ON eu FROM reader;
      GRANT INSERT ON us TO reader; GRANT USAGE ON i_n_seq TO reader;
      CREATE MATERIALIZED VIEW m AS SELECT 1 AS n; GRANT SELECT (n) ON m TO reader`,
    ours: 'ALTER SEQUENCE i_n_seq RENAME TO numbers',
    sees: `SELECT relname, attname, attacl::text, has_sequence_privilege('reader', 'numbers', 'USAGE') FROM pg_attribute
      JOIN pg_class c ON c.oid = attrelid
      WHERE relnamespace = current_schema::regnamespace AND attacl IS NOT NULL ORDER BY 1, 2`,
    then: 'eu|id|{=r/postgres,reader=r/postgres}|true\nm|n|{reader=r/postgres}|true\nus|a|{reader=r/postgres}|true',
  },
  'comments on columns, indexes and sequences are merged, and an attached table keeps its own': {
    base: `${PARTS}; CREATE TYPE c AS (x int); COMMENT ON COLUMN us.a IS 'gone';
      CREATE TABLE uk (LIKE t); ALTER TABLE uk ALTER a SET DEFAULT 'own'; COMMENT ON COLUMN uk.a IS 'attached'`,
    theirs: `COMMENT ON COLUMN eu.a IS 'partition'; COMMENT ON COLUMN us.a IS NULL;
      COMMENT ON COLUMN c.x IS 'attribute'; COMMENT ON INDEX t_pkey IS 'index';
      CREATE MATERIALIZED VIEW m AS SELECT 1 AS n; COMMENT ON COLUMN m.n IS 'view'; ALTER TABLE t ATTACH
        PARTITION uk FOR VALUES IN ('uk');
      CREATE TABLE i (n int GENERATED ALWAYS AS IDENTITY); COMMENT ON SEQUENCE i_n_seq IS 'sequence'`,
    sees: `SELECT string_agg(description, ' ' ORDER BY description), (SELECT count(*) FROM pg_attrdef
      WHERE adrelid = 'uk'::regclass)
      FROM pg_description JOIN pg_class c ON c.oid = objoid WHERE relnamespace = current_schema::regnamespace`,
    then: 'attached attribute index partition sequence view|1',
  },
  'unlogged sequences, virtual columns and extension dependencies keep those properties': {
    base: `${ROWS}; CREATE SEQUENCE old; CREATE FUNCTION f() RETURNS int RETURN 1`,
    theirs: `ALTER SEQUENCE old SET UNLOGGED; CREATE UNLOGGED SEQUENCE new;
      ALTER FUNCTION f DEPENDS ON EXTENSION plpgsql;
      ALTER TABLE t ADD v int GENERATED ALWAYS AS (id + 1) VIRTUAL, ADD s int GENERATED ALWAYS AS (id + 1) STORED`,
    sees: `SELECT relpersistence FROM pg_class WHERE oid IN ('old'::regclass, 'new'::regclass) UNION ALL SELECT deptype
      FROM pg_depend WHERE objid = 'f'::regproc AND deptype <> 'n'
      UNION ALL SELECT attgenerated FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 3 ORDER BY 1`,
    then: 's\nu\nu\nv\nx',
    note: /new: the value of an unlogged sequence is not merged/,
  },
  'typed tables follow ALTER TABLE OF, NOT OF and changes to their composite type': {
    base:
      'CREATE TYPE c AS (x int); CREATE TYPE gone AS (x int); CREATE TABLE t OF c; CREATE TABLE plain (x int); ' +
      'CREATE TABLE free OF gone; CREATE TYPE d AS (x int); CREATE TABLE renamed OF d',
    theirs: `ALTER TABLE plain OF c; ALTER TYPE c ADD ATTRIBUTE y int CASCADE; CREATE TABLE fresh OF c;
      ALTER TABLE free NOT OF; DROP TYPE gone;
      ALTER TYPE d RENAME ATTRIBUTE x TO z CASCADE`,
    sees:
      'SELECT relname, reloftype::regtype, relnatts FROM pg_class ' +
      `WHERE relnamespace = current_schema::regnamespace AND relkind = 'r' ORDER BY 1`,
    then: 'free|-|1\nfresh|c|2\nplain|c|2\nrenamed|d|1\nt|c|2',
  },
  'objects that use a new multirange type are created after its range type': {
    theirs:
      'CREATE TYPE r AS RANGE (subtype = float8); CREATE TABLE n (m r_multirange); ' +
      `CREATE DOMAIN d AS r_multirange[]; INSERT INTO n VALUES ('{[1,2)}')`,
    sees: 'SELECT m::text FROM n',
    then: '{[1,2)}',
  },
  'a new attribute of a composite type is merged together with values that use it': {
    base: COMPOSITE,
    theirs: 'ALTER TYPE c ADD ATTRIBUTE z int; INSERT INTO t VALUES (2, ARRAY[(3, 4, 5)::c])',
    sees: 'SELECT a::text FROM t WHERE id = 2',
    then: '{"(3,4,5)"}',
  },
  'a new column of type box gives its whole default to the old rows': {
    theirs: "ALTER TABLE t ADD area box DEFAULT '(1,1),(0,0)'",
    sees: 'SELECT area::text FROM t WHERE id = 1',
    then: '(1,1),(0,0)',
  },
  'new columns keep their order even if one of them needs a new type': {
    theirs: `CREATE TYPE kind AS ENUM ('k'); ALTER TABLE t ADD z kind DEFAULT 'k', ADD y int DEFAULT 7;
      CREATE TABLE fresh (z kind, y int); INSERT INTO fresh VALUES ('k', 7)`,
    sees: 'SELECT * FROM t, fresh WHERE id = 1',
    then: '1|a|b|k|7|k|7',
  },
  'the once rule applies identical changes to a keyless table only once': {
    base: "CREATE TABLE t (a text); INSERT INTO t VALUES ('gone'), ('gone')",
    theirs: "DELETE FROM t WHERE ctid = '(0,1)'; INSERT INTO t VALUES ('x'), ('x'), ('y')",
    ours: "DELETE FROM t WHERE ctid = '(0,1)'; INSERT INTO t VALUES ('x')",
    rules: { t: 'once' },
    then: 'gone\nx\nx\ny',
  },
  "the renumber rule gives the source's rows new IDs and updates their foreign keys": {
    base: `CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a text UNIQUE, up int REFERENCES t);
      INSERT INTO t (a) VALUES ('old');
      CREATE TABLE more (id bigint PRIMARY KEY REFERENCES t); CREATE TABLE loose (of int REFERENCES more, a text);
        CREATE TABLE child (id serial PRIMARY KEY, of int REFERENCES t, a text);
      INSERT INTO child (of, a) VALUES (1, 'old child')`,
    theirs: `INSERT INTO t (a, up) VALUES ('theirs', 1), ('below', 2); INSERT INTO more VALUES (2); INSERT INTO loose
      VALUES (2, 'loose');
      UPDATE child SET of = 2; INSERT INTO child (of, a) VALUES (2, 'child'); CREATE TABLE fresh (of int REFERENCES t,
        a text); INSERT INTO fresh VALUES (2, 'fresh')`,
    ours:
      "INSERT INTO t (a) VALUES ('ours'); INSERT INTO more VALUES (2); INSERT INTO child (of, a) " +
      "VALUES (2, 'child')",
    rules: { 't.id': 'renumber', 'child.id': 'renumber' },
    sees: `INSERT INTO t (a) VALUES ('next');
      SELECT a, t.id, string_agg(referring, ', ' ORDER BY referring) FROM t LEFT JOIN (
        SELECT up, a FROM t UNION ALL SELECT * FROM loose UNION ALL SELECT of, a FROM child UNION ALL SELECT *
          FROM fresh) AS others (of, referring) ON of = id
      GROUP BY 1, 2 ORDER BY 2`,
    then: 'old|1|theirs\nours|2|child\nbelow|3|\ntheirs|4|below, child, fresh, loose, old child\nnext|6|',
    note: /t: source row 2 has id 4 in the target branch: IDs that are stored without a foreign key are not updated/,
  },
  'changes to different columns of the same row are combined': {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    ours: "UPDATE t SET b = 'y' WHERE id = 1",
    then: '1|x|y\n2|a|b',
  },
  'a row that both sides deleted stays deleted': {
    theirs: 'DELETE FROM t WHERE id = 1',
    ours: 'DELETE FROM t WHERE id = 1',
    then: '2|a|b',
  },
  'a row whose key changed on one side moves to the new key': {
    theirs: 'UPDATE t SET id = 3 WHERE id = 1',
    then: '2|a|b\n3|a|b',
  },
  'without a primary key, rows are matched by a unique index on NOT NULL columns': {
    base: "CREATE TABLE t (code text NOT NULL UNIQUE, a text, b text); INSERT INTO t VALUES ('x', 'a', 'b')",
    theirs: "UPDATE t SET a = 'theirs'",
    ours: "UPDATE t SET b = 'ours'",
    then: 'x|theirs|ours',
  },
  'bulk deletes from a keyless partitioned table spare nearly identical rows': {
    base: `CREATE TABLE t (a int, b text, c json) PARTITION BY HASH (a);
      CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE t1 PARTITION OF t FOR
        VALUES WITH (MODULUS 2, REMAINDER 1);
      INSERT INTO t SELECT a, b, '{}' FROM generate_series(1, 6000) AS a, unnest(ARRAY['', NULL, 'x', 'x']) AS b`,
    theirs: `DELETE FROM t WHERE a % 3 = 0 AND b IS NULL OR a % 3 = 1 AND b = '';
      DELETE FROM t WHERE (tableoid, ctid) IN (SELECT tableoid, min(ctid) FROM t WHERE b = 'x' GROUP BY tableoid, a)`,
    ours: "INSERT INTO t VALUES (3, NULL, '{}')",
    sees: `SELECT count(*) FILTER (WHERE b IS NULL AND a % 3 = 0), count(*) FILTER (WHERE b = '' AND a % 3 = 1),
      count(DISTINCT a) FILTER (WHERE b = 'x'), count(*) FROM t`,
    then: '1|0|6000|14001',
  },
  'in a keyless table, the deletions of duplicate rows on both sides add up': {
    base: "CREATE TABLE t (a text); INSERT INTO t VALUES ('x'), ('x'), ('x')",
    theirs: 'DELETE FROM t WHERE ctid = (SELECT min(ctid) FROM t)',
    ours: 'DELETE FROM t WHERE ctid = (SELECT min(ctid) FROM t)',
    then: 'x',
    note: /t: the table has no key, .* applied twice: use the once rule/,
  },
  'in a keyless table, identical rows inserted on both sides are both retained': {
    base: 'CREATE TABLE t (a text)',
    theirs: "INSERT INTO t VALUES ('x')",
    ours: "INSERT INTO t VALUES ('x')",
    then: 'x\nx',
    note: /t: the table has no key, .* applied twice: use the once rule/,
  },
  'a keyless row that the source updated gets a new ID if the target added an ID column': {
    base: "CREATE TABLE t (a text); INSERT INTO t VALUES ('x')",
    theirs: "UPDATE t SET a = 'y'",
    ours: 'ALTER TABLE t ADD id serial PRIMARY KEY',
    then: 'y|2',
    asked: /^unproven t\.id: the branches share no key .*$/,
  },
  'rows with a temporal key are matched by the whole key, including its period': {
    base:
      'CREATE TABLE t (id int4range, valid daterange, a text, PRIMARY KEY (id, valid WITHOUT OVERLAPS)); ' +
      "INSERT INTO t VALUES ('[1,2)', '[2026-01-01,2026-02-01)', 'a'), ('[1,2)', '[2026-02-01,2026-03-01)', 'a')",
    theirs: "UPDATE t SET a = 'x' WHERE valid @> '2026-01-05'::date",
    ours: "UPDATE t SET a = 'y' WHERE valid @> '2026-02-05'::date",
    sees: 'SELECT a FROM t ORDER BY valid',
    then: 'x\ny',
  },
  "a column added on one side gives the other side's rows its original default": {
    theirs: 'ALTER TABLE t ADD c float DEFAULT 7; ALTER TABLE t ALTER c SET DEFAULT 8; UPDATE t SET c = 1 WHERE id = 1',
    ours: "INSERT INTO t VALUES (3, 'new')",
    then: '1|a|b|1\n2|a|b|7\n3|new||7',
  },
  'identical inserted rows are matched even if the target has an extra column': {
    base: SERIAL,
    theirs: "INSERT INTO t (a) VALUES ('x')",
    ours: "ALTER TABLE t ADD c int DEFAULT 100, ADD d int DEFAULT 100; INSERT INTO t (a, c) VALUES ('x', 40)",
    rules: { 't.d': 'sum' },
    then: '1|old|100|100\n2|x|40|100',
    asked: /^insert_exists t: .* from a sequence/,
  },
  'identical inserted rows are matched even if the source has an extra column': {
    base: SERIAL,
    theirs: "ALTER TABLE t ADD c int DEFAULT 100, ADD d int DEFAULT 100; INSERT INTO t (a, c) VALUES ('x', 40)",
    ours: "INSERT INTO t (a) VALUES ('x')",
    rules: { 't.d': 'sum' },
    then: '1|old|100|100\n2|x|40|100',
    asked: /^insert_exists t: .* from a sequence/,
  },
  'the once rule ignores a column that only the target has when it compares rows': {
    base: 'CREATE TABLE t (a text)',
    theirs: "INSERT INTO t VALUES ('x')",
    ours: "ALTER TABLE t ADD c int DEFAULT 100; INSERT INTO t VALUES ('x', 40)",
    rules: { t: 'once' },
    then: 'x|40',
  },
  'a column that both sides added becomes one column': {
    theirs: 'ALTER TABLE t ADD c int; UPDATE t SET c = 1 WHERE id = 1',
    ours: 'ALTER TABLE t ADD c int; UPDATE t SET c = 2 WHERE id = 2',
    then: '1|a|b|1\n2|a|b|2',
  },
  'a type change on one side does not count as a change to equal values': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a int, b int); INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)',
    theirs: 'ALTER TABLE t ALTER a TYPE bigint; UPDATE t SET b = 7; INSERT INTO t VALUES (3, 9000000000)',
    ours: 'UPDATE t SET a = 5 WHERE id = 2',
    then: '1|1|7\n2|5|7\n3|9000000000|',
  },
  'values of types with a length or precision are not truncated': {
    base:
      'CREATE TABLE t (id char(3) PRIMARY KEY, a char(5), b varchar(5), c numeric(6, 2), d bit(3), e timestamp(0), ' +
      "f varchar(3)[]); INSERT INTO t VALUES ('1', 'a', 'b', 1, '001', '2026-01-01', '{a}'), ('2', 'a', 'b', 1, " +
      "'001', '2026-01-01', '{a}')",
    theirs: "UPDATE t SET a = 'aaaaa', b = 'bbbbb', c = 1234.56, d = '111', e = '2026-01-01 10:11:12', f = '{aaa,b}'",
    ours: "UPDATE t SET a = 'aaaaa' WHERE id = '2'",
    sees: 'SELECT t::text FROM t ORDER BY id',
    then:
      '("1  ",aaaaa,bbbbb,1234.56,111,"2026-01-01 10:11:12","{aaa,b}")\n("2  ",aaaaa,bbbbb,1234.56,111,"2026-01-01 ' +
      '10:11:12","{aaa,b}")',
  },
  'narrowing a text column in the source retains target values that fit': {
    base:
      "CREATE TABLE t (id int PRIMARY KEY, a text, b varchar(9), c char(9) DEFAULT 'c'); " +
      "INSERT INTO t VALUES (1, 'abcdef', 'abcdef', 'abcdef'), (2, 'a', 'b', 'c')",
    theirs:
      'ALTER TABLE t ALTER a TYPE varchar(3) USING left(a, 3), ALTER b TYPE varchar(3) USING b::varchar(3), ' +
      'ALTER c TYPE char(3) USING c::char(3)',
    ours: "INSERT INTO t VALUES (3, 'abc', 'abc', 'abc'); UPDATE t SET a = 'new' WHERE id = 2",
    then: '1|abc|abc|abc\n2|new|b|c  \n3|abc|abc|abc',
  },
  'narrowing a text column in the target accepts source values that fit': {
    base:
      'CREATE DOMAIN short AS varchar(3); CREATE TABLE t (id int PRIMARY KEY, a varchar(9), b char(9), ' +
      "c varchar(9)); INSERT INTO t VALUES (1, 'a', 'b', 'c'), (2, 'a', 'b', 'c')",
    theirs: "UPDATE t SET a = 'abc', b = 'ab', c = 'abc  ' WHERE id = 1",
    ours: 'ALTER TABLE t ALTER a TYPE varchar(3), ALTER b TYPE char(3), ALTER c TYPE short',
    then: '1|abc|ab |abc\n2|a|b  |c',
  },
  'updates of NULL, an empty string and a composite of NULLs are all merged': {
    base:
      'CREATE TYPE two AS (x int, y int); CREATE TABLE t (id int PRIMARY KEY, a text, b two); ' +
      "INSERT INTO t VALUES (1, NULL, NULL), (2, '', ROW(NULL, NULL))",
    theirs: "UPDATE t SET a = 'x', b = ROW(1, 2)",
    then: '1|x|(1,2)\n2|x|(1,2)',
  },
  'generated columns are recomputed from the merged values': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a int, b int, stored int GENERATED ALWAYS AS (a + b) STORED, ' +
      'virtual int GENERATED ALWAYS AS (a * b) VIRTUAL); INSERT INTO t VALUES (1, 1, 1)',
    theirs: 'UPDATE t SET a = 5',
    ours: 'UPDATE t SET b = 7',
    then: '1|5|7|12|35',
  },
  'merged rows keep their identity values, and the next value is unused': {
    base: 'CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a text)',
    theirs: "INSERT INTO t (a) VALUES ('x'), ('y')",
    sees: "INSERT INTO t (a) VALUES ('z') RETURNING id",
    then: '3',
  },
  'a reinserted row gets its new value in an identity column outside the key': {
    base:
      'CREATE TABLE t (code text PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, a text, b text); ' +
      "INSERT INTO t (code) VALUES ('x'), ('y')",
    theirs: "DELETE FROM t WHERE code = 'x'; INSERT INTO t (code, a) VALUES ('x', 'theirs')",
    ours: "UPDATE t SET b = 'ours'",
    then: 'x|3|theirs|ours\ny|2||ours',
  },
  'a sequence takes the value that is further along in its direction': {
    base: 'CREATE SEQUENCE up; CREATE SEQUENCE down INCREMENT -1',
    theirs: "SELECT setval('up', 50), setval('down', -50)",
    ours: "SELECT setval('up', 70), setval('down', -30)",
    sees: "SELECT nextval('up'), nextval('down')",
    then: '71|-51',
  },
  'a cyclic sequence keeps its value in the target, with a note': {
    base: 'CREATE SEQUENCE round MAXVALUE 9 CYCLE',
    theirs: "SELECT setval('round', 7)",
    ours: "SELECT setval('round', 3)",
    sees: "SELECT nextval('round')",
    then: '4',
    note: /round: a cyclic sequence keeps its value in the target branch; the source branch is at 7/,
  },
  'a new cyclic sequence takes its value from the source': {
    theirs: "CREATE SEQUENCE round MAXVALUE 9 CYCLE; SELECT setval('round', 7)",
    sees: "SELECT nextval('round')",
    then: '8',
  },
  'a new extension is merged together with tables that use its types': {
    theirs: "CREATE EXTENSION citext; CREATE TABLE names (name citext PRIMARY KEY); INSERT INTO names VALUES ('Ann')",
    sees: "SELECT name FROM names WHERE name = 'ANN'",
    then: 'Ann',
  },
  'an extension that one side updated gets the newer version': {
    base: "CREATE EXTENSION pg_trgm VERSION '1.5'",
    theirs: "ALTER EXTENSION pg_trgm UPDATE TO '1.6'",
    sees: "SELECT extversion FROM pg_extension WHERE extname = 'pg_trgm'",
    then: '1.6',
  },
  'values that were swapped in a unique column are merged': {
    base: "CREATE TABLE t (id int PRIMARY KEY, a text UNIQUE); INSERT INTO t VALUES (1, 'x'), (2, 'y')",
    theirs: "UPDATE t SET a = 'z' WHERE id = 1; UPDATE t SET a = 'x' WHERE id = 2; UPDATE t SET a = 'y' WHERE id = 1",
    then: '1|y\n2|x',
  },
  'a row that moved to another partition is merged as a row of the parent table': {
    base: PARTS,
    theirs: "UPDATE t SET region = 'us' WHERE id = 1",
    ours: "UPDATE t SET a = 'x' WHERE id = 2",
    sees: "SELECT tableoid::regclass::text ~ 'us$', * FROM t ORDER BY id",
    then: 'true|1|us|a\ntrue|2|us|x',
  },
  'a partition that one side added is merged with its rows': {
    base: PARTS,
    theirs: "CREATE TABLE asia PARTITION OF t FOR VALUES IN ('asia'); INSERT INTO t VALUES (3, 'asia', 'a')",
    sees: 'SELECT id FROM t ORDER BY id',
    then: '1\n2\n3',
  },
  'changes to an inheritance parent do not affect child rows with the same key': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a text, b text); CREATE TABLE heir (PRIMARY KEY (id)) INHERITS (t); ' +
      "INSERT INTO t SELECT g, 'a', 'b' FROM generate_series(1, 3) g; INSERT INTO heir SELECT * FROM t",
    theirs: "DELETE FROM ONLY t WHERE id = 1; UPDATE ONLY t SET a = 'x' WHERE id > 1",
    ours: "UPDATE ONLY t SET b = 'y' WHERE id = 2; UPDATE heir SET a = 'heir' WHERE id = 3",
    sees: 'SELECT tableoid::regclass, * FROM t ORDER BY 1, 2',
    then: 't|2|x|y\nt|3|x|b\nheir|1|a|b\nheir|2|a|b\nheir|3|heir|b',
  },
  'an unchanged large value survives an update of its row': {
    base:
      "CREATE TABLE t (id int PRIMARY KEY, a text, b text); INSERT INTO t SELECT 1, string_agg(md5(i::text), ''), " +
      "'b' FROM generate_series(1, 3000) AS i",
    theirs: "UPDATE t SET b = 'theirs'",
    sees: 'SELECT length(a), b FROM t',
    then: '96000|theirs',
  },
  'triggers do not fire during a merge, so their effects are not duplicated': {
    base:
      `${ROWS}; CREATE TABLE log (a text); CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql ` +
      `SET search_path FROM CURRENT AS 'BEGIN INSERT INTO log VALUES (NEW.a); RETURN NEW; END'; ` +
      'CREATE TRIGGER noted AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION noted()',
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    sees: 'SELECT * FROM log',
    then: 'x',
  },
  'row-level security hides no rows from a merge, and policies are merged': {
    base: `${ROWS}; ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`,
    theirs: "UPDATE t SET a = 'x'; CREATE POLICY mine ON t USING (id = 1)",
    sees: "SELECT (SELECT count(*) FROM t WHERE a = 'x'), polname FROM pg_policy WHERE polrelid = 't'::regclass",
    then: '2|mine',
  },
  'grants are merged': {
    theirs: 'GRANT SELECT ON t TO reader',
    sees: "SELECT has_table_privilege('reader', 't', 'SELECT'), has_table_privilege('reader', 't', 'DELETE')",
    then: 'true|false',
  },
  ...bothWays(
    'can grant a privilege while the other side grants another to the same role',
    'GRANT SELECT ON t TO reader',
    'GRANT INSERT ON t TO reader',
    {
      sees: PRIVILEGES,
      then: 'INSERT|NO\nSELECT|NO',
    },
  ),
  ...bothWays(
    "can revoke one of a role's privileges while the other side grants another",
    'REVOKE DELETE ON t FROM reader',
    'GRANT INSERT ON t TO reader WITH GRANT OPTION',
    { base: `${ROWS}; GRANT SELECT, DELETE ON t TO reader`, sees: PRIVILEGES, then: 'INSERT|YES\nSELECT|NO' },
  ),
  'a sequence that the source restarted does not move back, and gets a note': {
    base: SERIAL,
    theirs: 'TRUNCATE t RESTART IDENTITY',
    sees: "SELECT nextval('t_id_seq')",
    then: '2',
    note: /t_id_seq: the source branch set the sequence back to 1,/,
  },
  ...bothWays(
    'can widen a varchar, store a longer value and rewrite the table',
    "ALTER TABLE t ALTER b TYPE varchar(9), ALTER id TYPE bigint; UPDATE t SET b = 'longer' WHERE id = 1",
    "UPDATE t SET b = 'x' WHERE id = 2",
    {
      base: NUMBERED.replace('b text', 'b varchar(2)'),
      then: '1|1|longer\n2|2|x\n3|3|b3\n4|4|b4\n5|5|b5',
      asked: /^cast t\.b: .*$/,
    },
  ),
  'a refreshed materialized view shows the merged rows': {
    base: `${ROWS}; CREATE MATERIALIZED VIEW seen AS SELECT a FROM t WHERE id = 1`,
    theirs: "UPDATE t SET a = 'x'; REFRESH MATERIALIZED VIEW seen",
    ours: "UPDATE t SET b = 'y'",
    sees: 'SELECT * FROM seen',
    then: 'x',
  },
  'the name of a dropped index can be reused for an index on another table': {
    base: `${ROWS}; CREATE INDEX named ON t (a)`,
    theirs: 'DROP INDEX named; CREATE TABLE other (a text); CREATE INDEX named ON other (a)',
    sees: "SELECT tablename FROM pg_indexes WHERE schemaname = current_schema AND indexname = 'named'",
    then: 'other',
  },
  'the source can drop a table from which the target dropped a column': {
    theirs: 'DROP TABLE t',
    ours: 'ALTER TABLE t DROP a',
    sees: "SELECT to_regclass('t') IS NULL",
    then: 'true',
  },
  'the source can drop a column while the target deletes rows': {
    theirs: 'ALTER TABLE t DROP a',
    ours: 'DELETE FROM t WHERE id = 1',
    then: '2|b',
  },
  'the rows of an unlogged table are not merged, and a note says so': {
    base: 'CREATE UNLOGGED TABLE t (a text)',
    theirs: "INSERT INTO t VALUES ('x')",
    then: '',
    note: /unlogged/,
  },
  'renaming an enum label does not count as a change to rows': {
    base:
      "CREATE TYPE mood AS ENUM ('good', 'bad'); CREATE TABLE t (id int PRIMARY KEY, a mood); " +
      "INSERT INTO t VALUES (1, 'good'), (2, 'bad')",
    theirs: "ALTER TYPE mood RENAME VALUE 'good' TO 'fine'",
    ours: "UPDATE t SET a = 'bad' WHERE id = 1",
    then: '1|bad\n2|bad',
  },
};

const REFUSED_WRITES: Readonly<Record<string, RefusedCase>> = {
  "the target's DROP COLUMN conflicts with a new source row that reuses a deleted row's value": {
    theirs: "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (3, 'a', 'other')",
    ours: 'ALTER TABLE t DROP a',
    conflicts: ['column_missing a'],
  },
  "the target's SET UNLOGGED conflicts with deletes in the source": {
    theirs: 'DELETE FROM t WHERE id = 1',
    ours: 'ALTER TABLE t SET UNLOGGED',
    conflicts: ['schema'],
  },
};

const REFUSED: Readonly<Record<string, RefusedCase>> = {
  'the same USING conversion on both sides conflicts even under the sum rule': {
    base: COUNTER,
    theirs: 'ALTER TABLE t ALTER n TYPE bigint USING n * 100',
    ours: 'ALTER TABLE t ALTER n TYPE bigint USING n * 100',
    rules: { 't.n': 'sum' },
    conflicts: ['update_update n', 'update_update n'],
    message: /both branches changed the type/,
  },
  'different inserted rows with the same key conflict': {
    theirs: "INSERT INTO t VALUES (3, 'x')",
    ours: "INSERT INTO t VALUES (3, 'y')",
    conflicts: ['insert_exists'],
    message: /^the rows differ in a$/,
  },
  'two updates that together violate a check constraint conflict': {
    base: `${ROWS}; ALTER TABLE t ADD CHECK (a <> b)`,
    theirs: "UPDATE t SET a = 'c' WHERE id = 1",
    ours: "UPDATE t SET b = 'c' WHERE id = 1",
    conflicts: ['check'],
  },
  'different updates of the same cell conflict': {
    theirs: "UPDATE t SET a = 'x', b = 'x' WHERE id = 1",
    ours: "UPDATE t SET a = 'y' WHERE id = 1",
    conflicts: ['update_update a'],
  },
  'an update in the source conflicts with a delete in the target': {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    ours: 'DELETE FROM t WHERE id = 1',
    conflicts: ['update_missing'],
    message: /the source branch changed a$/,
  },
  'a delete in the source conflicts with an update in the target': {
    theirs: 'DELETE FROM t WHERE id = 1',
    ours: "UPDATE t SET a = 'x' WHERE id = 1",
    conflicts: ['delete_update'],
    message: /the target branch changed a$/,
  },
  'a key change in the source conflicts with an update in the target': {
    theirs: 'UPDATE t SET id = 3 WHERE id = 1',
    ours: "UPDATE t SET a = 'x' WHERE id = 1",
    conflicts: ['key_changed'],
    message: /the key of this row changed to \(id\) = \(3\) in the source branch/,
  },
  'a key change in the target conflicts with an update in the source': {
    theirs: "UPDATE t SET a = 'x' WHERE id = 1",
    ours: 'UPDATE t SET id = 3 WHERE id = 1',
    conflicts: ['key_changed'],
    message: /the key of this row changed to \(id\) = \(3\) in the target branch/,
  },
  'in a keyless table, deleting more copies of a row than the target has is a conflict': {
    base: "CREATE TABLE t (a text); INSERT INTO t VALUES ('x')",
    theirs: 'DELETE FROM t',
    ours: 'DELETE FROM t',
    conflicts: ['count'],
    message: /resolve with ours to skip the deletion/,
  },
  'deletes of the same keyless row conflict even if a child table has an equal row': {
    base:
      "CREATE TABLE t (a text); CREATE TABLE heir () INHERITS (t); INSERT INTO t VALUES ('x'); " +
      "INSERT INTO heir VALUES ('x')",
    theirs: 'DELETE FROM ONLY t',
    ours: 'DELETE FROM ONLY t',
    conflicts: ['count'],
  },
  'inserted rows with overlapping periods in a temporal key conflict': {
    base: 'CREATE TABLE t (id int4range, valid daterange, PRIMARY KEY (id, valid WITHOUT OVERLAPS))',
    theirs: "INSERT INTO t VALUES ('[1,2)', '[2026-01-01,2026-02-01)')",
    ours: "INSERT INTO t VALUES ('[1,2)', '[2026-01-15,2026-03-01)')",
    conflicts: ['exclusion'],
  },
  'inserted rows with the same value in a unique index conflict': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a text UNIQUE)',
    theirs: "INSERT INTO t VALUES (1, 'x')",
    ours: "INSERT INTO t VALUES (2, 'x')",
    conflicts: ['unique'],
    message: /Conflicts with: \(id\)=\(2\) in t_a_key$/,
  },
  'a row that collides with different rows in several unique indexes is one conflict': {
    base:
      'CREATE TABLE t (id int PRIMARY KEY, a text UNIQUE, b text); CREATE UNIQUE INDEX lowered ON t (lower(b)) ' +
      'WHERE id > 0; INSERT INTO t VALUES (4)',
    theirs: "INSERT INTO t VALUES (1, 'x', 'Y'); UPDATE t SET a = 'v', b = 'w' WHERE id = 4",
    ours: "INSERT INTO t VALUES (2, 'x', 'w'), (3, 'v', 'y')",
    conflicts: ['multiple_unique', 'multiple_unique'],
    message: /Conflicts with: \(id\)=\((2|3)\) in lowered, \(id\)=\((?!\1)[23]\) in t_a_key$/,
  },
  'one merge reports all unique violations and all foreign key violations': {
    base: `${FAMILY}; ALTER TABLE t ADD a int UNIQUE`,
    theirs: 'INSERT INTO t VALUES (3, 3), (4, 4), (5, 5); INSERT INTO child VALUES (1, 1), (2, 2)',
    ours: 'DELETE FROM t; INSERT INTO t VALUES (6, 3), (7, 4), (8, 5)',
    conflicts: ['unique', 'unique', 'unique', 'foreign_key', 'foreign_key'],
  },
  'source values that are too long for a type that the target narrowed are conflicts': {
    base:
      'CREATE DOMAIN code AS varchar(3); CREATE DOMAIN short AS code; ' +
      'CREATE TABLE t (id int PRIMARY KEY, a varchar(9), b char(9), c bit varying(9), d text, e varchar(9)[]); ' +
      "INSERT INTO t SELECT g, 'a', 'a', '1', 'a', '{a}' FROM generate_series(1, 7) g",
    theirs:
      "UPDATE t SET a = 'abcd' WHERE id = 1; UPDATE t SET b = 'abcd' WHERE id = 2; UPDATE t SET c = '1010' " +
      "WHERE id = 3; UPDATE t SET d = 'abcd' WHERE id = 4; UPDATE t SET e = '{abcd}' WHERE id = 5; " +
      "UPDATE t SET a = 'abc', b = 'abc', c = '101', d = 'abc', e = '{abc}' WHERE id = 6; " +
      "INSERT INTO t VALUES (8, 'abcd')",
    ours:
      'ALTER TABLE t ALTER a TYPE varchar(3), ALTER b TYPE char(3), ALTER c TYPE bit varying(3), ' +
      'ALTER d TYPE short, ALTER e TYPE varchar(3)[]',
    conflicts: ['check', 'check', 'check', 'check', 'check', 'check'],
  },
  "an update of a bit string conflicts with the target's change of its length": {
    base: "CREATE TABLE t (id int PRIMARY KEY, a bit(3)); INSERT INTO t VALUES (1, '101')",
    theirs: "UPDATE t SET a = '111'",
    ours: 'ALTER TABLE t ALTER a TYPE bit(5) USING a::bit(5)',
    conflicts: ['update_update a'],
  },
  'writes that a trigger in the target suppresses are conflicts': {
    base: `${ROWS}; CREATE FUNCTION keep() RETURNS trigger
      LANGUAGE plpgsql
      AS $$ BEGIN IF current_setting('session_replication_role') = 'replica' THEN RETURN NULL; END IF; RETURN COALESCE(NEW, OLD); END $$;
      CREATE TRIGGER keep BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION keep();
        ALTER TABLE t ENABLE ALWAYS TRIGGER keep`,
    theirs: "INSERT INTO t VALUES (3, 'x'); UPDATE t SET a = 'x' WHERE id = 1; DELETE FROM t WHERE id = 2",
    conflicts: ['check', 'check', 'check'],
  },
  'inserted rows that together violate an exclusion constraint conflict': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, during int4range, EXCLUDE USING gist (during WITH &&))',
    theirs: "INSERT INTO t VALUES (1, '[1,5)')",
    ours: "INSERT INTO t VALUES (2, '[3,9)')",
    conflicts: ['exclusion'],
  },
};

/** Test cases whose conflicts a merge detects only after it has written all rows, such as foreign key violations. */
const REFUSED_AFTERWARDS: Readonly<Record<string, RefusedCase>> = {
  "a new child row in the source conflicts with the target's delete of its parent": {
    base: FAMILY,
    theirs: 'INSERT INTO child VALUES (1, 1)',
    ours: 'DELETE FROM t WHERE id = 1',
    conflicts: ['foreign_key'],
    message: /first insert or cherry-pick that row in the target branch/,
  },
  'a deleted parent row is detected through a two-column key with an extension type': {
    base: `CREATE EXTENSION ltree; CREATE TABLE t (a ltree, b int, PRIMARY KEY (a, b)); INSERT INTO t VALUES ('x.y', 1),
      ('x.y', 2);
      CREATE TABLE child (a ltree, b bigint, n int, PRIMARY KEY (a, n), FOREIGN KEY (a, b) REFERENCES t)`,
    theirs: "INSERT INTO child VALUES ('x.y', 1, 1), ('x.y', 2, 2)",
    ours: 'DELETE FROM t WHERE b = 2',
    conflicts: ['foreign_key'],
    message: /has no row with \(a, b\) = \(x.y,2\)/,
  },
  "the source's delete of a parent row conflicts with a new child row in the target": {
    base: FAMILY,
    theirs: 'DELETE FROM t WHERE id = 1',
    ours: 'INSERT INTO child VALUES (1, 1)',
    conflicts: ['foreign_key'],
    message:
      /^child_parent_fkey: case_\d+\.t has no row with \(id\) = \(1\): the merge removes that row, so first update or delete the referencing row in the target branch$/,
  },
  'one merge reports the violations of a check constraint and of a cascading foreign key': {
    base: `${FAMILY}; ALTER TABLE child ADD total int; INSERT INTO child VALUES (1, 2, 1)`,
    theirs: 'DELETE FROM t WHERE id = 1; UPDATE child SET total = 5000',
    ours: 'INSERT INTO child VALUES (2, 1, 1); ALTER TABLE child ADD CHECK (total < 1000)',
    conflicts: ['check', 'foreign_key'],
  },
  'inserted rows that violate a deferrable unique constraint conflict': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a text UNIQUE DEFERRABLE INITIALLY DEFERRED)',
    theirs: "INSERT INTO t VALUES (1, 'x')",
    ours: "INSERT INTO t VALUES (2, 'x')",
    conflicts: ['unique'],
  },
};

const REFUSED_SCHEMAS: Readonly<Record<string, RefusedCase>> = {
  ...bothWays(
    'cannot drop a default that the other side changed',
    'ALTER TABLE t ALTER n DROP DEFAULT',
    'ALTER TABLE t ALTER n SET DEFAULT 5',
    {
      conflicts: ['schema n'],
      message: /^default: /,
    },
  ),
  ...bothWays(
    "cannot revoke a role's last privilege while the other side grants another",
    'REVOKE SELECT ON t FROM reader',
    'GRANT INSERT ON t TO reader',
    {
      base: `${ROWS}; GRANT SELECT ON t TO reader`,
      conflicts: ['schema'],
      message: /^privileges of reader: /,
    },
  ),
  "the source's DROP COLUMN conflicts with a new target row that reuses a deleted row's value": {
    theirs: 'ALTER TABLE t DROP a',
    ours: "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (3, 'a', 'other')",
    conflicts: ['column_missing a'],
  },
  'the source cannot drop a column that the target wrote to': {
    theirs: 'ALTER TABLE t DROP a',
    ours: "UPDATE t SET a = 'x'",
    conflicts: ['column_missing a'],
  },
  'the source cannot drop a column that the target wrote to in a child table': {
    base: HEIR,
    theirs: 'ALTER TABLE t DROP a',
    ours: "UPDATE heir SET a = 'x'",
    conflicts: ['column_missing a'],
  },
  'dropping a column from only the inheritance parent is a conflict': {
    base: HEIR,
    theirs: 'ALTER TABLE ONLY t DROP a',
    conflicts: ['schema a'],
  },
  'the source cannot drop an attribute that the target has new values in': {
    base: COMPOSITE,
    theirs: 'ALTER TYPE c DROP ATTRIBUTE y',
    ours: 'UPDATE t SET a = ARRAY[(1, 2)::c]',
    conflicts: ['schema y'],
  },
  'the source cannot drop a column that a new child table in the target has values in': {
    base: HEIR,
    theirs: 'ALTER TABLE t DROP a',
    ours: "CREATE TABLE another () INHERITS (heir); INSERT INTO another VALUES (3, 'a')",
    conflicts: ['column_missing a'],
  },
  'the source cannot drop a child table whose inherited column the target wrote to': {
    base: HEIR,
    theirs: 'DROP TABLE heir',
    ours: "UPDATE heir SET a = 'x'",
    conflicts: ['schema'],
  },
  'the source cannot drop a partition that the target wrote to': {
    base: PARTS,
    theirs: 'DROP TABLE eu',
    ours: "UPDATE eu SET a = 'x'",
    conflicts: ['schema'],
  },
  'the source cannot drop a partitioned table to which the target added a partition': {
    base: PARTS,
    theirs: 'DROP TABLE t',
    ours: "CREATE TABLE asia PARTITION OF t FOR VALUES IN ('asia'); INSERT INTO t VALUES (3, 'asia', 'a')",
    conflicts: ['schema'],
  },
  'the source cannot drop a table from which a new table in the target inherits': {
    base: HEIR,
    theirs: 'DROP TABLE t CASCADE',
    ours: "CREATE TABLE another () INHERITS (heir); INSERT INTO another VALUES (3, 'a')",
    conflicts: ['schema'],
  },
  'different statistics targets for the same column conflict': {
    theirs: 'ALTER TABLE t ALTER a SET STATISTICS 1',
    ours: 'ALTER TABLE t ALTER a SET STATISTICS 2',
    conflicts: ['schema a'],
  },
  'different type changes of the same column conflict': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a int)',
    theirs: 'ALTER TABLE t ALTER a TYPE bigint',
    ours: 'ALTER TABLE t ALTER a TYPE text',
    conflicts: ['schema a'],
  },
  'added columns with the same name and different types conflict': {
    theirs: 'ALTER TABLE t ADD c int',
    ours: 'ALTER TABLE t ADD c text',
    conflicts: ['schema c'],
  },
};

const REFUSED_CONVERSIONS: Readonly<Record<string, RefusedCase>> = {
  ...bothWays(
    'cannot convert a value with USING while the other side inserts rows',
    'ALTER TABLE t ALTER n TYPE text USING NULLIF(n, 1)',
    'INSERT INTO t VALUES (6, 1)',
    { conflicts: ['cast n'] },
  ),
  ...bothWays(
    'cannot convert with USING and update all rows while the other side inserts rows',
    "ALTER TABLE t ALTER n TYPE text USING NULLIF(n, 1); UPDATE t SET b = 'x'",
    'INSERT INTO t VALUES (6, 1)',
    { conflicts: ['cast n'] },
  ),
  ...bothWays(
    'cannot convert a key with USING while the other side inserts rows',
    "ALTER TABLE t ALTER id TYPE text USING replace(id::text, '1', 'x')",
    'INSERT INTO t VALUES (11)',
    { conflicts: ['cast id'] },
  ),
};

/** Test cases with values that do not fit their column's type. A merge reports only the first such value. */
const REFUSED_VALUES: Readonly<Record<string, RefusedCase>> = {
  'dropping and recreating an attribute of a composite type is a conflict': {
    base: COMPOSITE,
    theirs: 'ALTER TYPE c DROP ATTRIBUTE y, ADD ATTRIBUTE y int',
    conflicts: ['cast a'],
    message: /c.y was dropped and recreated/,
  },
  'composite values from the source conflict with changed attributes in the target': {
    base: COMPOSITE,
    theirs: 'UPDATE t SET a = ARRAY[(1, 2)::c]',
    ours: 'ALTER TYPE c DROP ATTRIBUTE x, ADD ATTRIBUTE z int',
    conflicts: ['cast a'],
    message: /same attributes in the same order/,
  },
  'a source number that overflows a type that the target narrowed is a conflict': {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a bigint); INSERT INTO t VALUES (1, 1)',
    theirs: 'UPDATE t SET a = 9000000000',
    ours: 'ALTER TABLE t ALTER a TYPE int',
    conflicts: ['cast'],
  },
};

/** Matches the advice in the message of a merge conflict that choosing either side cannot resolve. */
const NEXT_STEP = /\bfirst\b|merge again|change those values|update or delete/;

const RULES: Readonly<Record<Exclude<ColumnRule, 'json'>, string>> = {
  greatest: '15',
  least: '12',
  sum: '17',
  coalesce: '12',
  ours: '12',
  theirs: '15',
};

let postgres: VanillaPostgres;
before(async () => {
  postgres = new VanillaPostgres(18);
  await postgres.initdb();
  await postgres.start({ fsync: 'off', autovacuum: 'off', jit: 'off' });
  await run('template1', 'CREATE ROLE reader');
});
after(() => postgres[Symbol.asyncDispose]());

async function run(database: string, sql: string): Promise<string> {
  const client = await postgres.connect(database);
  try {
    const results = [await client.query<(string | number | boolean | null)[]>({ text: sql, rowMode: 'array' })].flat();
    return results
      .at(-1)!
      .rows.map((row) => row.map((cell) => (cell === null ? '' : String(cell))).join('|'))
      .join('\n');
  } finally {
    await client.end();
  }
}

const schemaOf = (at: number): string => `case_${at}`;

async function merge(
  name: string,
  cases: readonly Case[],
  rules: Readonly<Record<string, MergeRule>> = {},
): Promise<MergeOutcome> {
  return mergeAgain(name, await prepare(name, cases, rules));
}

async function prepare(name: string, cases: readonly Case[], rules: Readonly<Record<string, MergeRule>> = {}) {
  const make = (side: Exclude<keyof Case, 'rules'>, otherwise = '') =>
    cases.map((each, at) => `SET search_path = ${schemaOf(at)}; ${each[side] ?? otherwise}`).join(';\n');
  await run('template1', `CREATE DATABASE ${name}_base`);
  await run(`${name}_base`, cases.map((_, at) => `CREATE SCHEMA ${schemaOf(at)}`).join('; '));
  await run(`${name}_base`, make('base', ROWS));
  for (const side of ['theirs', 'ours'] as const) {
    await run('template1', `CREATE DATABASE ${name}_${side} TEMPLATE ${name}_base`);
    await run(`${name}_${side}`, make(side));
  }
  const own = cases.flatMap((each, at) =>
    Object.entries(each.rules ?? {}).map(([of, rule]) => [`${schemaOf(at)}.${of}`, rule] as const),
  );
  return { rules: new Map([...Object.entries(rules), ...own]) };
}

async function mergeAgain(name: string, options: Partial<RowMerge>): Promise<MergeOutcome> {
  const side = (of: string) => ({ databases: [name], open: () => postgres.connect(`${name}_${of}`) });
  const merged = {
    ...{ database: name, comparison: { changed: 'nobody knows', isBase: true }, isTargetOfBase: true },
    ...{ settled: new Map<string, Resolution>(), rules: new Map(), ...options },
    ...{ base: side('base'), theirs: side('theirs') },
  };
  return (await mergeDatabases(side('ours'), [merged], { isPreview: false, willCommit: () => {} }))[0]!;
}

describe('changes on two branches give the expected rows, after only the expected conflicts', () => {
  const cases = Object.entries(MERGED);
  let outcome: MergeOutcome & { readonly accepted: MergeOutcome['conflicts'] };
  before(async () => {
    const options = await prepare('merged', Object.values(MERGED));
    await run('template1', 'CREATE DATABASE unmerged TEMPLATE merged_ours');
    const attempt = async (settled: RowMerge['settled']) => {
      // A merge with conflicts uses up values of sequences.
      await run('template1', 'DROP DATABASE merged_ours');
      await run('template1', 'CREATE DATABASE merged_ours TEMPLATE unmerged');
      return mergeAgain('merged', { ...options, settled });
    };
    outcome = await acceptingDoubts(attempt, () => true);
  });
  for (const [at, [name, { sees = SEES, then, note = /^$/, asked = /^$/ }]] of cases.entries()) {
    test(name, async () => {
      const lines = outcome.accepted
        .filter(({ schema }) => schema === schemaOf(at) || schema === '')
        .map(({ kind, table, column, message }) => `${kind} ${table}${column ? `.${column}` : ''}: ${message}`);
      assert.match(lines.join('\n'), asked);
      assert.deepEqual(outcome.conflicts, []);
      assert.equal(await run('merged_ours', `SET search_path = ${schemaOf(at)}; ${sees}`), then);
      assert.match(outcome.notes.filter((each) => each.startsWith(`${schemaOf(at)}.`)).join('\n'), note);
      assert.equal(outcome.remaining, 0);
    });
  }
});

test("a merge's notes list the relations whose contents are not merged", async () => {
  const { notes } = await merge('named', [{ base: 'CREATE UNLOGGED TABLE t (id serial); CREATE UNLOGGED SEQUENCE s' }]);
  assert.deepEqual(notes, [
    'case_0.s: the value of an unlogged sequence is not merged',
    'case_0.t: rows of an unlogged table are not merged',
  ]);
});

test("a change to the rows of an extension's own table, or of a table without columns, is a conflict", async () => {
  const member = (name: string) => `CREATE TABLE ${name} AS SELECT 1 AS n; ALTER EXTENSION tcn ADD TABLE ${name}`;
  const members = ['updated', 'emptied', 'restored', 'of_target'].map(member).join('; ');
  const { conflicts } = await merge('unmergeable', [
    {
      base: `CREATE EXTENSION tcn; ${members}; CREATE TABLE bare (); CREATE TABLE stripped AS SELECT 1 AS n`,
      theirs: `UPDATE updated SET n = 2; TRUNCATE emptied; UPDATE restored SET n = 1; ${member('added')};
        INSERT INTO bare DEFAULT VALUES; ALTER TABLE stripped DROP n; CREATE TABLE empty ()`,
      ours: 'UPDATE of_target SET n = 2',
    },
  ]);
  assert.deepEqual(
    conflicts.map(({ kind, table }) => `${kind} ${table}`),
    ['unproven added', 'unproven bare', 'unproven emptied', 'unproven updated'],
  );
  const picked = await mergeAgain('unmergeable', { pick: [{ table: 'bare' }] });
  assert.deepEqual(
    picked.conflicts.map(({ kind, table }) => `${kind} ${table}`),
    ['unproven bare'],
  );
});

test('a merge leaves the comments on the objects of a new extension to its script', async () => {
  const { statements, conflicts } = await merge('commented', [{ theirs: 'CREATE EXTENSION seg' }]);
  assert.deepEqual([conflicts, statements.filter((sql) => /^COMMENT ON (?!EXTENSION)/.test(sql))], [[], []]);
  assert.equal(await run('commented_ours', `SELECT obj_description('case_0.seg_lt'::regproc)`), 'less than');
});

for (const [group, refused] of Object.entries({
  conversions: REFUSED_CONVERSIONS,
  rows: REFUSED,
  rules: REFUSED_AFTERWARDS,
  schemas: REFUSED_SCHEMAS,
  values: REFUSED_VALUES,
  writes: REFUSED_WRITES,
})) {
  describe(`a merge reports the expected conflict for each test case in the group "${group}"`, () => {
    const cases = Object.entries(refused);
    let outcome: MergeOutcome;
    before(async () => {
      outcome = await merge(
        `refused_${group}`,
        cases.map(([, each]) => each),
      );
    });
    for (const [at, [name, { conflicts, message = /^/ }]] of cases.entries()) {
      test(name, () => {
        const found = outcome.conflicts.filter(({ schema }) => schema === schemaOf(at));
        assert.deepEqual(
          found.map(({ kind, column }) => [kind, ...(column === undefined ? [] : [column])].join(' ')),
          conflicts,
          JSON.stringify(found),
        );
        assert.match(found[0]!.message ?? '', message);
        for (const each of found.filter(({ sides }) => sides.length === 0)) assert.match(each.message!, NEXT_STEP);
      });
    }
  });
}

test('merging a narrowed column type never truncates longer values in the target', async () => {
  const types = {
    'varchar(9)': 'varchar(3)',
    text: 'char(3)',
    'bit varying(9)': 'bit varying(3)',
    'varchar(8)': 'short',
  };
  const cases = Object.entries(types).map(([was, is]) => ({
    base: `CREATE DOMAIN short AS varchar(3); CREATE TABLE t (a ${was})`,
    theirs: `ALTER TABLE t ALTER a TYPE ${is} USING a::${is}`,
    ours: "INSERT INTO t VALUES ('10101')",
  }));
  for (const [at, each] of cases.entries()) {
    const { conflicts } = await merge(`shorter_${at}`, [each]);
    assert.deepEqual(
      conflicts.map(({ kind }) => kind),
      ['check', 'unproven'],
      each.theirs,
    );
    assert.match(conflicts[0]!.message!, /too long.*"case_0"."t" ALTER COLUMN "a"/);
  }
});

test('a merge reports a conflict if a trigger alters the rows that it writes', async () => {
  const meddling = (table: string, when: string, does: string): string =>
    `CREATE FUNCTION ${table}_meddle() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$ BEGIN
       IF current_setting('session_replication_role') = 'replica' THEN ${does}; END IF; RETURN NEW; END $$;
     CREATE TRIGGER meddle ${when} ON ${table} FOR EACH ROW EXECUTE FUNCTION ${table}_meddle();
       ALTER TABLE ${table} ENABLE ALWAYS TRIGGER meddle`;
  const { conflicts } = await merge('verified', [
    { base: `${ROWS}; ${meddling('t', 'BEFORE UPDATE', "NEW.a = 'other'")}`, theirs: "UPDATE t SET a = 'x'" },
    {
      base: `${ROWS}; ${meddling('t', 'AFTER DELETE', 'INSERT INTO t SELECT OLD.*')}`,
      theirs: 'DELETE FROM t WHERE id = 2',
    },
    {
      base: `CREATE TABLE t (a text); ${meddling('t', 'BEFORE INSERT', "NEW.a = 'y'")}`,
      theirs: "INSERT INTO t VALUES ('x'), ('y')",
    },
    {
      base:
        `${ROWS}; CREATE TABLE u (id int PRIMARY KEY); ` +
        `${meddling('u', 'AFTER INSERT', 'DELETE FROM t WHERE id = 3')}`,
      theirs: 'INSERT INTO t VALUES (3); INSERT INTO u VALUES (1)',
    },
  ]);
  assert.deepEqual(
    conflicts.map(({ table, message }) => `${table} ${parseInt(message!)}`),
    ['t 2', 't 1', 't 1', 't 1'],
  );
  const settled = await acceptingDoubts((settled) => mergeAgain('verified', { prefer: 'ours', settled }));
  assert.deepEqual([settled.conflicts, settled.remaining], [[], 5]);
});

describe("a merge finds rows by their primary key, whatever the key's type", () => {
  const keys = [
    { name: 'rows are found by a text key that looks like an array', types: ['text'], of: [`'{"\\, NULL''' || i`] },
    {
      name: 'rows are found by a two-column key',
      types: ['int', 'text'],
      of: ['i / 10', `CASE i % 10 WHEN 0 THEN 'NULL' ELSE repeat('"', i % 10 - 1) END`],
    },
    { name: 'rows are found by a citext key', setup: 'CREATE EXTENSION citext', types: ['citext'], of: [`'A' || i`] },
    { name: 'rows are found by an ltree key', setup: 'CREATE EXTENSION ltree', types: ['ltree'], of: [`'A.' || i`] },
    { name: 'rows are found by an array key', types: ['int[]'], of: ['ARRAY[i, NULL]'] },
    {
      name: 'rows are found by a key of a composite type',
      setup: 'CREATE TYPE pair AS (a int, b text)',
      types: ['pair'],
      of: [`ROW(i, 'a b')`],
    },
    {
      name: 'rows are found by a key that includes a domain over an enum',
      setup: `CREATE TYPE e AS ENUM ('x'); CREATE DOMAIN d AS e`,
      types: ['d', 'int'],
      of: [`'x'`, 'i'],
    },
  ];
  const cases = keys.map(({ setup = '', types, of }): Case => {
    const columns = types.map((type, at) => `k${at} ${type}`).join(', ');
    const key = types.map((_, at) => `k${at}`).join(', ');
    const insert = (table: string, from: number, to: number): string =>
      `INSERT INTO ${table} SELECT ${of.map((sql, at) => `(${sql})::${types[at]}`).join(', ')}, i ` +
      `FROM generate_series(${from}, ${to}) AS i`;
    // Omit the foreign key for a domain over an enum, because Postgres' foreign key triggers cannot compare such
    // values.
    const refers = setup.includes('ENUM') ? '' : `ALTER TABLE child ADD FOREIGN KEY (${key}) REFERENCES t`;
    return {
      base: `${setup}; CREATE TABLE t (${columns}, n int, a text, b text, PRIMARY KEY (${key}));
        ${insert('t', 1, 5000)};
        CREATE TABLE child (${columns}, n int, PRIMARY KEY (${key})); ${refers}; ANALYZE t`,
      theirs:
        `UPDATE t SET a = 'x' WHERE n <= 20; DELETE FROM t WHERE n > 4990; ${insert('t', 40_000, 40_000)}; ` +
        `${insert('child', 1, 3)}`,
      ours: `UPDATE t SET a = 'x', b = 'y' WHERE n = 1`,
    };
  });
  let outcome: MergeOutcome;
  before(async () => void (outcome = await merge('keys', cases)));
  for (const [at, { name }] of keys.entries()) {
    test(name, async () => {
      assert.deepEqual([outcome.conflicts, outcome.remaining], [[], 0]);
      const counted =
        'SELECT n_tup_del, seq_tup_read FROM pg_stat_user_tables ' + `WHERE relid = '${schemaOf(at)}.t'::regclass`;
      await waitUntil(
        async () => (await run('keys_ours', counted)).startsWith('10|'),
        'the merge is in the statistics',
      );
      assert.equal(await run('keys_ours', counted), '10|5000', 'ours’ own update has read all rows, and nobody else');
      const sees = 'SELECT count(*), count(a), count(b), max(n), (SELECT count(*) FROM child) FROM t';
      assert.equal(await run('keys_ours', `SET search_path = ${schemaOf(at)}; ${sees}`), '4991|20|1|40000|3');
    });
  }
});

test('the renumber rule is rejected for tables that it cannot apply to', async () => {
  const both = "INSERT INTO t (a) VALUES ('x')";
  const sides = [
    { theirs: 'DELETE FROM t' },
    {
      base: `${SERIAL}; CREATE TABLE child (n int, of int GENERATED ALWAYS AS (n + 1) STORED REFERENCES t)`,
      theirs: both,
      ours: both,
    },
  ];
  await assert.rejects(merge('unruly', sides, { 'case_0.t.id': 'renumber' }), /case_0.t.id has no sequence/);
  const by = (of: string, rule: MergeRule) => mergeAgain('unruly', { rules: new Map([[of, rule]]) });
  await assert.rejects(by('case_1.t.a', 'renumber'), /is not the table’s key/);
  await assert.rejects(by('case_1.t.id', 'renumber'), /"of" is a generated column and cannot follow/);
});

test('a merge with too many rows to renumber is rejected before any sequence advances', async () => {
  const each = {
    base: SERIAL,
    theirs: "INSERT INTO t (a) VALUES ('x'), ('y')",
    ours: "INSERT INTO t (a) VALUES ('z')",
  };
  assert.equal((await merge('many', [each, each])).conflicts.length, 2);
  const renumbering = mergeAgain('many', { rules: new Map([['t.id', 'renumber']]), newIdsMax: 3 });
  await assert.rejects(renumbering, /more than 3 rows are new in case_1.t/);
  assert.equal(await run('many_ours', 'SELECT last_value FROM pg_sequences'), '2\n2');
});

test('a merge rule decides the value of a cell that both sides changed', async () => {
  const change = {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 10)',
    theirs: 'UPDATE t SET a = 15',
    ours: 'UPDATE t SET a = 12',
  };
  const names = Object.keys(RULES) as (keyof typeof RULES)[];
  const rules = Object.fromEntries(names.map((rule, at) => [`${schemaOf(at)}.t.a`, rule]));
  assert.deepEqual(
    (
      await merge(
        'ruled',
        names.map(() => change),
        rules,
      )
    ).conflicts,
    [],
  );
  for (const [at, rule] of names.entries())
    assert.equal(await run('ruled_ours', `SELECT a FROM ${schemaOf(at)}.t`), RULES[rule], rule);
});

test('the json rule merges changes to different keys and preserves the text of numbers', async () => {
  const change = (type: string, theirs: string, ours: string): Case => ({
    base:
      `CREATE TABLE t (id int PRIMARY KEY, a ${type}); ` +
      `INSERT INTO t VALUES (1, '{"a": 1.10, "b": {"c": 12345678901234567890, "d": [1]}, "gone": 1}')`,
    theirs: `UPDATE t SET a = '${theirs}'`,
    ours: `UPDATE t SET a = '${ours}'`,
  });
  const cases = [
    change(
      'jsonb',
      '{"a": 1.10, "b": {"c": 1, "d": [1]}, "new": 1.0}',
      '{"a": 2, "b": {"c": 12345678901234567890, "d": [2]}, "gone": 1}',
    ),
    change('json', '{"a": 1.10, "b": {"c": 12345678901234567890, "d": [1]}}', '{"a": 1.10, "b": null, "gone": 1}'),
  ];
  assert.deepEqual((await merge('json', cases, { 't.a': 'json' })).conflicts, []);
  const found = await Promise.all(
    cases.map((_, at) => run('json_ours', `SELECT a::jsonb::text FROM ${schemaOf(at)}.t`)),
  );
  assert.deepEqual(found, ['{"a": 2, "b": {"c": 1, "d": [2]}, "new": 1.0}', '{"a": 1.10, "b": null}']);
  const both = [change('jsonb', '{"a": 2}', '{"a": 3}')];
  const { conflicts } = await merge('json_conflict', both, { 't.a': 'json' });
  assert.deepEqual(
    conflicts.map(({ kind, column }) => [kind, column]),
    [['update_update', 'a']],
  );
  const keys = {
    base: 'CREATE TABLE t (id int PRIMARY KEY, a jsonb); INSERT INTO t VALUES (1, \'{"a": 1}\')',
    theirs: `UPDATE t SET a = '{"a": 2}'`,
    ours: `UPDATE t SET a = '{"a": 3, "b": 1}'`,
  };
  assert.equal((await merge('json_side', [keys], { 't.a': 'json' })).conflicts.length, 1);
  await mergeAgain('json_side', { rules: new Map([['t.a', 'json']]), prefer: 'theirs' });
  assert.equal(
    await run('json_side_ours', 'SELECT a::text FROM case_0.t'),
    '{"a": 2, "b": 1}',
    'a side decides by key too',
  );
  await assert.rejects(
    merge('no_sum', [{ theirs: "UPDATE t SET a = 'x'" }], { 't.a': 'sum' }),
    /column a has type text: the sum rule/,
  );
  await assert.rejects(
    merge('no_json', [{ theirs: "UPDATE t SET a = 'x'" }], { 't.a': 'json' }),
    /column a has type text/,
  );
});

describe('a merge combines the rows that one migration inserted on both sides with different IDs', () => {
  const base = `CREATE TABLE kind (id serial PRIMARY KEY, name text UNIQUE,
    created timestamptz DEFAULT clock_timestamp());
    CREATE TABLE perm (id serial PRIMARY KEY, kind int NOT NULL REFERENCES kind, code text, UNIQUE (kind, code));
    CREATE TABLE given (perm int REFERENCES perm, who text)`;
  const add = (name: string): string =>
    `INSERT INTO kind (name) VALUES ('${name}'); INSERT INTO perm (kind, code) VALUES (currval('kind_id_seq'), 'add')`;
  const give = (who: string): string => `INSERT INTO given VALUES (lastval(), '${who}')`;
  const sees = `SELECT name, code, string_agg(who, ',' ORDER BY who)
    FROM kind JOIN perm ON perm.kind = kind.id LEFT JOIN given ON perm = perm.id GROUP BY kind.id, perm.id ORDER BY 1`;
  const ours = `${add('coupon')}; ${give('ann')}`;
  const apart = `SELECT setval('kind_id_seq', 1000), setval('perm_id_seq', 1000)`;
  const cases = [
    { base, ours, theirs: `${apart}; ${add('coupon')}; ${give('bob')}; ${add('other')}; ${give('cy')}` },
    {
      base,
      ours: `${add('other')}; ${ours}`,
      theirs: `${add('coupon')}; ${give('bob')}; ${add('other')}; ${give('cy')}`,
    },
  ];

  for (const prefer of ['ours', 'theirs'] as const) {
    test(`a merge with --${prefer} combines equal rows inserted on both sides with different IDs`, async () => {
      assert.notDeepEqual((await merge(`twice_${prefer}`, cases)).conflicts, []);
      const { conflicts, notes } = await mergeAgain(`twice_${prefer}`, { prefer });
      assert.deepEqual(conflicts, []);
      assert(notes.includes('case_0.kind: source row 1001 is merged into target row 1, which has the same values'));
      for (const at of cases.keys()) {
        const rows = await run(`twice_${prefer}_ours`, `SET search_path = ${schemaOf(at)}; ${sees}`);
        assert.equal(rows, 'coupon|add|ann,bob\nother|add|cy');
      }
    });
  }

  test('a merge combines rows with different keys only if both are new and otherwise equal', async () => {
    const table = 'CREATE TABLE t (id serial PRIMARY KEY, email text UNIQUE, name text)';
    await merge('apart', [
      { base: table, ours: `INSERT INTO t VALUES (1, 'a', 'Ann')`, theirs: `INSERT INTO t VALUES (2, 'a', 'Al')` },
      { base: `${table}; INSERT INTO t VALUES (1, 'a')`, theirs: 'UPDATE t SET id = 2' },
    ]);
    const { conflicts, notes } = await mergeAgain('apart', { prefer: 'theirs' });
    assert.deepEqual([conflicts.map(({ schema, kind }) => `${schema} ${kind}`), notes], [['case_0 unique'], []]);
  });
});

test("each row conflict is resolved by choosing a side or by following its message's advice", async () => {
  const keyless = {
    base: "CREATE TABLE t (a text UNIQUE, b text); INSERT INTO t VALUES ('old')",
    theirs: "UPDATE t SET a = 'x', b = 'theirs'",
    ours: "INSERT INTO t VALUES ('x', 'ours')",
  };
  const { conflicts } = await merge('ways', [
    keyless,
    ...Object.values(REFUSED_AFTERWARDS).slice(0, 1),
    ...Object.values(REFUSED),
  ]);
  assert.match(conflicts[0]!.message!, /update or delete this row in the source branch/);
  await run('ways_theirs', "UPDATE case_0.t SET a = 'y'");
  const left = (await mergeAgain('ways', { prefer: 'ours' })).conflicts;
  assert.deepEqual(new Set(left.map(({ kind }) => kind)), new Set(['foreign_key']));
  for (const schema of new Set(left.map((each) => each.schema)))
    await run('ways_theirs', `DELETE FROM ${schema}.child`);
  assert.deepEqual((await mergeAgain('ways', { prefer: 'ours' })).conflicts, []);
});

test('a merge notes colliding IDs, and asks before it uses an uncertain base', async () => {
  const insert = "INSERT INTO t (a) VALUES ('x')";
  const sides = [
    { base: SERIAL, theirs: insert, ours: insert.replace("'x'", "'y'") },
    { base: COUNTER, theirs: 'UPDATE t SET n = 11', ours: 'UPDATE t SET n = 11' },
    { base: 'CREATE TABLE t (a text)', theirs: insert, ours: insert },
  ];
  assert.match((await merge('doubts', sides)).notes.join('\n'), /^case_0.t: .* use the renumber rule to keep both/m);
  const { conflicts } = await mergeAgain('doubts', { prefer: 'theirs', isBaseUnsure: true, hasPartlyCome: true });
  assert.match(conflicts.map(({ message }) => message).join('\n'), /^the merge base is older .*$/);
  const picked = await mergeAgain('doubts', { prefer: 'theirs', hasPartlyCome: true });
  assert.match(picked.conflicts.map(({ message }) => message).join('\n'), /^the table has no key, .* have copied.*$/);
});

test('a merge adds notes for a migration that ran on both sides and for new enum labels', async () => {
  const migration = 'CREATE TABLE u (id int); ALTER TABLE t ADD c int, ADD d int';
  const { notes } = await merge('twice', [
    { theirs: migration, ours: `${migration}; ALTER TABLE t DROP d` },
    { base: "CREATE TYPE e AS ENUM ('a')", theirs: "ALTER TYPE e ADD VALUE 'b'" },
  ]);
  assert.equal(notes.length, 2);
  assert.match(notes[0]!, /^new enum labels .* remain if the merge fails or is undone$/);
  assert.match(
    notes[1]!,
    /^both branches ran a migration that created column case_0.t.c and 1 more: .* bring that object back$/,
  );
});

test('a merge asks if it cannot identify cherry-picked rows in a table without a key', async () => {
  await merge('picked', [{ base: 'CREATE TABLE t (a text)' }]);
  await run('picked_theirs', "INSERT INTO case_0.t VALUES ('x')");
  const { remembered = [] } = await mergeAgain('picked', { pick: [{ table: 't' }] });
  await run('picked_theirs', 'DELETE FROM case_0.t');
  const earlier = remembered.map((table) => ({ ...table, side: 'ours' as const }));
  const { conflicts } = await mergeAgain('picked', { earlier, hasPartlyCome: true });
  assert.match(conflicts[0]!.message!, /^it is unknown which rows an earlier cherry-pick copied/);
});

test('a merge has a conflict for each column that references an unlinked large object', async () => {
  const { conflicts } = await merge('unlinked', [
    {
      base:
        'CREATE DOMAIN lo AS oid; CREATE TABLE t (id int PRIMARY KEY, a lo, b oid); ' +
        'SELECT lo_create(1), lo_create(2), lo_create(3)',
      theirs: 'SELECT lo_unlink(1); INSERT INTO t VALUES (1, 3, 2)',
      ours: 'SELECT lo_unlink(2); INSERT INTO t VALUES (2, 1, 3)',
    },
  ]);
  assert.deepEqual(
    conflicts.map(
      ({ schema, table, column, message }) => `${schema}.${table}.${column}: ${message!.replace(/ unlinked: .*/, '')}`,
    ),
    [
      'case_0.t.a: a row references large object 1, which the source branch',
      'case_0.t.b: a row references large object 2, which the target branch',
    ],
  );
});

test('a conflict explains a renumbered foreign key, and has the same ID in the next attempt', async () => {
  const add = `INSERT INTO t (a) VALUES (current_database()); INSERT INTO child (parent) VALUES (currval('t_id_seq'))`;
  const base = `${SERIAL}; CREATE TABLE child (id serial PRIMARY KEY, parent int REFERENCES t)`;
  const [conflict] = (await merge('shown', [{ base, theirs: add, ours: add }], { 't.id': 'renumber' })).conflicts;
  assert.deepEqual([conflict!.ours, conflict!.theirs], ['{"id":"1","parent":"2"}', '{"id":"1","parent":"3"}']);
  assert.equal(conflict!.message, 'after renumbering, parent 2 of the source branch is 3 in the target branch');
  const again = await mergeAgain('shown', { rules: new Map([['t.id', 'renumber']]) });
  assert.equal(again.conflicts[0]!.id, conflict!.id);
});

test("a merge applies a database's settings, grants and comment, and notes its other changes", async () => {
  await merge('own', [{}]);
  const alter = (side: string, sql: string) => run('template1', sql.replaceAll('DATABASE', `DATABASE own_${side}`));
  for (const side of ['base', 'theirs', 'ours'])
    await alter(side, `ALTER DATABASE SET work_mem = '1MB'; GRANT CREATE ON DATABASE TO reader WITH GRANT OPTION`);
  await alter('ours', `ALTER DATABASE SET lock_timeout = '1s'; ALTER DATABASE SET jit = off`);
  await alter(
    'theirs',
    `ALTER DATABASE SET search_path = "A b", public; ALTER DATABASE RESET work_mem;
      ALTER DATABASE SET lock_timeout = '2s';
     ALTER DATABASE SET "DateStyle" = 'ISO, DMY'; ALTER DATABASE SET app.secret = 'hidden';
       ALTER DATABASE CONNECTION LIMIT 5;
     REVOKE CONNECT ON DATABASE FROM PUBLIC; REVOKE GRANT OPTION FOR CREATE ON DATABASE FROM reader;
       COMMENT ON DATABASE IS 'it''s'`,
  );
  const { conflicts } = await mergeAgain('own', {});
  assert.deepEqual(
    conflicts.map(({ message, ours, theirs }) => [message, ours, theirs]),
    [['database: changed in both branches (setting lock_timeout)', '1s', '2s']],
  );
  const outcome = await mergeAgain('own', { prefer: 'theirs' });
  assert.deepEqual(
    outcome.notes.map((note) => note.replace(/ changed in the source branch and is not merged.*/, '')),
    ['the connection limit', 'the setting app.secret'],
  );
  assert.doesNotMatch(JSON.stringify(outcome), /hidden/);
  const sees = `SELECT array_to_string(ARRAY(SELECT unnest(setconfig) COLLATE "C" ORDER BY 1), '; '), datacl::text,
    shobj_description(oid, 'pg_database')
    FROM pg_database JOIN pg_db_role_setting ON setdatabase = oid WHERE datname = 'own_ours'`;
  assert.equal(
    await run('template1', sees),
    'DateStyle=ISO, DMY; jit=off; lock_timeout=2s; ' +
      `search_path="A b", public|{=T/postgres,postgres=CTc/postgres,reader=C/postgres}|it's`,
  );
});
