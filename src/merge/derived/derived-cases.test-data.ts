/**
 * Test cases in which a merge makes derived data, such as indexes and generated columns, stale. Each case has its own
 * schema, for which `$s` stands.
 */

export interface DerivedCase {
  /** SQL that sets up the test case's merge base, after the shared setup `START`. */
  readonly base?: string;
  /**
   * The SQL that the merge's source runs, with one transaction per string. By default, it replaces the function
   * `key()`.
   */
  readonly theirs?: string | readonly string[];
  readonly ours?: string;
}

export interface MergedCase extends DerivedCase {
  /**
   * A query to run in the target after the merge, and its expected rows, with `|` between columns and a space between
   * rows.
   */
  readonly sees?: readonly [query: string, rows: string];
  /** A pattern for the merge notes that the test case expects, one per line. By default, it expects none. */
  readonly notes?: RegExp;
  /**
   * Set if the merge should not affect this test case. The test then checks that the merge locks none of the case's
   * tables.
   */
  readonly isUnaffected?: true;
}

export interface RejectedCase extends DerivedCase {
  /** Matches the kind, table and message of the case's only conflict. */
  readonly conflict: RegExp;
}

const sql = (signature: string, body: string, returns = 'text'): string =>
  `CREATE OR REPLACE FUNCTION ${signature} RETURNS ${returns} IMMUTABLE LANGUAGE sql AS $$ SELECT ${body} $$`;
const plpgsql = (signature: string, body: string): string =>
  `CREATE OR REPLACE FUNCTION ${signature} RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ DECLARE result text;
    BEGIN ${body}; END $$`;

export const START = `${sql('key(text)', 'lower($1)')};
  CREATE TABLE t (id int PRIMARY KEY, a text); INSERT INTO t VALUES (1, 'A.a'), (2, 'B.b')`;
export const REPLACE = sql('key(text)', `replace(lower($1), '.', '')`);

const INDEX = 'CREATE UNIQUE INDEX i ON t (key(a))';
const OUTER_INDEX = 'CREATE INDEX i ON t (outer_key(a))';
const GENERATED = 'ALTER TABLE t ADD k text GENERATED ALWAYS AS (key(a)) STORED';
const SUM = 'ALTER TABLE t ADD x int DEFAULT 2, ADD y int DEFAULT 3, ADD z int GENERATED ALWAYS AS (x + y) STORED';
const RECOMPUTED = /^\$s\.t\.k: recomputed in 2 rows, because .*$/;
const DOTTED = `CHECK (key(VALUE) LIKE '%.%')`;
const ENUM = `CREATE TYPE tier AS ENUM ('basic', 'pro'); ALTER TABLE t ADD tier tier DEFAULT 'pro'`;
const RENAME = `ALTER TYPE tier RENAME VALUE 'pro' TO 'old_pro'`;
const LABELS = 'SELECT enum_range(NULL::tier), array_agg(tier ORDER BY id) FROM t';
const PARTITIONS = `CREATE TABLE p (id int GENERATED ALWAYS AS IDENTITY, a text) PARTITION BY LIST (key(a));
  CREATE TABLE p_old PARTITION OF p FOR VALUES IN ('a.a'); INSERT INTO p (a) VALUES ('A.a')`;
const LOOKUP = `CREATE TABLE words (word text PRIMARY KEY, stem text); INSERT INTO words VALUES ('A.a', 'old');
  ${sql('outer_key(text)', 'stem FROM $s.words WHERE word = $1')}`;
const INDEX_PROPERTIES = `SELECT relname, reloptions, indisclustered, obj_description(c.oid, 'pg_class'),
    (SELECT NULLIF(attstattarget, -1) FROM pg_attribute WHERE attrelid = c.oid),
      (SELECT obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE conindid = c.oid)
  FROM pg_class c JOIN pg_index ON indexrelid = c.oid WHERE relnamespace = '$s'::regnamespace AND NOT indisprimary
    AND indisvalid ORDER BY 1`;

/**
 * Builds a test case with two materialized views, in which the older one reads the newer one indirectly. `link` returns
 * the SQL that defines the object in between, for a given source relation.
 */
const views = (link: (source: string) => string, query: string): Pick<MergedCase, 'base' | 'theirs' | 'sees'> => ({
  base: `${link('t')}; CREATE MATERIALIZED VIEW report AS ${query}; CREATE MATERIALIZED VIEW stored AS TABLE t;
    ${link('stored')};
    CREATE UNIQUE INDEX ON report (n); CREATE UNIQUE INDEX ON stored (id)`,
  theirs: `INSERT INTO t VALUES (3, 'c'); REFRESH MATERIALIZED VIEW CONCURRENTLY stored;
    REFRESH MATERIALIZED VIEW CONCURRENTLY report`,
  sees: ['TABLE report', '3'],
});

export const MERGED: Readonly<Record<string, MergedCase>> = {
  "an expression index that the source recreated covers the target's new rows": {
    base: INDEX,
    theirs: `DROP INDEX i; ${REPLACE}; ${INDEX}`,
    ours: `INSERT INTO t VALUES (3, 'C.c')`,
    sees: [`SELECT id FROM t WHERE key(a) IN ('aa', 'cc') ORDER BY 1`, '1 3'],
  },
  'an index that only the target has is rebuilt when its function changes': { ours: INDEX },
  'a partial index is rebuilt when the function in its predicate changes': {
    base: `CREATE INDEX i ON t (id) WHERE key(a) = 'aa'`,
  },
  'a GIN index is rebuilt when its function changes': {
    base: `CREATE INDEX i ON t USING gin (to_tsvector('simple', key(a)))`,
    sees: [`SELECT id FROM t WHERE to_tsvector('simple', key(a)) @@ 'aa'`, '1'],
  },
  'an index on a materialized view is rebuilt when its function changes': {
    base: 'CREATE MATERIALIZED VIEW m AS TABLE t; CREATE INDEX i ON m (key(a))',
  },
  "a unique index is rebuilt after the source's deletion of duplicates is merged": {
    base: `${INDEX}; INSERT INTO t VALUES (3, 'aa')`,
    theirs: `DROP INDEX i; ${REPLACE}; DELETE FROM t WHERE id = 3; ${INDEX}`,
  },
  'a unique index accepts a new row whose key another row had under the old function': {
    base: INDEX,
    theirs: `DROP INDEX i; ${sql('key(text)', `$1 || ''`)}; INSERT INTO t VALUES (3, 'a.a'); ${INDEX}`,
  },
  'an index is valid when the merge changes its function and rewrites its table': {
    base: INDEX,
    theirs: `ALTER TABLE t ALTER id TYPE bigint; ${REPLACE}`,
  },
  'a rebuilt index keeps its options, comment, statistics target and clustering': {
    base: `${INDEX} WITH (fillfactor = 50); ALTER TABLE t CLUSTER ON i; COMMENT ON INDEX i IS 'it''s';
      ALTER INDEX i ALTER 1 SET STATISTICS 7`,
    sees: [INDEX_PROPERTIES, `i|{fillfactor=50}|t|it's|7|`],
  },
  'the rebuilt indexes of partitions keep their names': {
    base: `CREATE TABLE p (id int, a text) PARTITION BY LIST (id); CREATE TABLE p1 PARTITION OF p DEFAULT;
      INSERT INTO p TABLE t;
      CREATE INDEX own ON p1 (key(a)); CREATE INDEX whole ON p (key(a))`,
    sees: [INDEX_PROPERTIES, 'own||f||| whole||f|||'],
  },
  'an exclusion constraint is rebuilt with its comment when its function changes': {
    base: `ALTER TABLE t ADD CONSTRAINT x EXCLUDE (key(a) WITH =) DEFERRABLE; COMMENT ON CONSTRAINT x ON t IS 'kept'`,
    sees: [INDEX_PROPERTIES, 'x||f|||kept'],
  },
  'an index is rebuilt when its function becomes strict': {
    base: `${plpgsql('outer_key(text)', `RETURN COALESCE($1, '')`)}; INSERT INTO t VALUES (3, NULL); ${OUTER_INDEX}`,
    theirs: 'ALTER FUNCTION outer_key STRICT',
  },
  'an index is rebuilt when a function called from an SQL-standard body changes': {
    base: `CREATE FUNCTION outer_key(text) RETURNS text IMMUTABLE RETURN key($1); ${OUTER_INDEX}`,
  },
  'an index is rebuilt when a function called through string bodies changes': {
    base: `${sql('"Middle key"(text)', '$s.KEY ($1)')}; ${plpgsql('outer_key(text)', 'RETURN $s."Middle key"($1)')};
      ${OUTER_INDEX}`,
  },
  'an index is rebuilt when a function called from dynamic SQL changes': {
    base: `${plpgsql('outer_key(text)', `EXECUTE 'SELECT $s.k' || 'ey($1)' INTO result USING $1; RETURN result`)};
      ${OUTER_INDEX}`,
  },
  'an index is rebuilt when a new function takes the name of one that it calls': {
    base: `${plpgsql('outer_key(text)', 'RETURN $s.key($1)')}; ${OUTER_INDEX}`,
    theirs: `ALTER FUNCTION key RENAME TO old_key; ${REPLACE}`,
  },
  'an index is rebuilt when a new overload changes which function it calls': {
    base: `${sql('outer_key(text)', '$s.key($1::varchar)')}; ${OUTER_INDEX}`,
    theirs: sql('key(varchar)', 'upper($1)'),
  },
  'an index is rebuilt when the function of its operator changes': {
    base: 'CREATE OPERATOR @# (RIGHTARG = text, FUNCTION = key); CREATE INDEX i ON t ((@# a))',
  },
  'an index is rebuilt when the function of an operator in a string body changes': {
    base: `CREATE OPERATOR @# (RIGHTARG = text, FUNCTION = key); ${sql('outer_key(text)', 'OPERATOR($s.@#) $1')};
      ${OUTER_INDEX}`,
  },
  'an index is rebuilt when the function of a cast in a string body changes': {
    base: `${ENUM}; ${sql('price(tier)', '1', 'int')}; CREATE CAST (tier AS int) WITH FUNCTION price;
      ${sql('outer_key(tier)', '$1::int', 'int')}; CREATE INDEX i ON t (outer_key(tier))`,
    theirs: sql('price(tier)', '2', 'int'),
  },
  'an index is rebuilt when a support function of its operator class changes': {
    base: `${sql('compare(int, int)', 'btint4cmp($1, $2)', 'int')};
      CREATE OPERATOR CLASS own FOR TYPE int USING btree AS OPERATOR 3 =, FUNCTION 1 compare(int, int);
      CREATE INDEX i ON t (id own)`,
    theirs: sql('compare(int, int)', 'btint4cmp($2, $1)', 'int'),
  },
  'an index is rebuilt when a collation in a string body changes': {
    base: `CREATE COLLATION own (PROVIDER = icu, LOCALE = 'en'); INSERT INTO t VALUES (3, 'I');
      ${sql('outer_key(text)', 'lower($1 COLLATE $s.own)')}; ${OUTER_INDEX}`,
    theirs: `DROP COLLATION own; CREATE COLLATION own (PROVIDER = icu, LOCALE = 'tr')`,
  },
  'an index on the text of an enum is rebuilt when a label is renamed': {
    base: `${ENUM}; ${sql('label(anyenum)', '$1::text')}; CREATE INDEX i ON t (label(tier))`,
    theirs: RENAME,
  },
  'an index on the JSON of a composite value is rebuilt when an attribute is renamed': {
    base: `CREATE TYPE pair AS (x int); ALTER TABLE t ADD pairs pair[] DEFAULT '{(1)}';
      ${sql('as_json(pair[])', 'to_json($1)::text')}; CREATE INDEX i ON t (as_json(pairs))`,
    theirs: 'ALTER TYPE pair RENAME ATTRIBUTE x TO y',
  },
  'an index on the whole row is rebuilt when a column is added': {
    base: `${sql('as_text(t)', '$1::text')}; CREATE INDEX i ON t (as_text(t))`,
    theirs: 'ALTER TABLE t ADD b int',
  },
  'an index is rebuilt when its function reads merged rows': {
    base: `${LOOKUP}; ${OUTER_INDEX}`,
    theirs: `UPDATE words SET stem = 'new'; REINDEX INDEX i`,
  },
  'an index is rebuilt when its function reads a replaced view': {
    base: `CREATE VIEW suffix AS SELECT 'old' AS s; ${sql('outer_key(text)', '$1 || s FROM $s.suffix')};
      ${OUTER_INDEX}`,
    theirs: `CREATE OR REPLACE VIEW suffix AS SELECT 'new' AS s`,
  },
  'renaming a function or changing its cost causes no index rebuild': {
    base: INDEX,
    theirs: 'ALTER FUNCTION key COST 3; ALTER FUNCTION key RENAME TO other_key',
    isUnaffected: true,
  },
  'renaming an enum label in an index predicate causes no rebuild': {
    base: `${ENUM}; CREATE INDEX i ON t (tier) WHERE tier = 'pro'`,
    theirs: RENAME,
    isUnaffected: true,
  },
  'a function parameter with the name of a merged table causes no index rebuild': {
    base: `${sql('outer_key(t text)', 'min(x) FROM unnest(ARRAY[t]) AS x')}; ${OUTER_INDEX}`,
    theirs: `INSERT INTO t VALUES (3, 'c')`,
    isUnaffected: true,
  },

  'a generated column is recomputed when its function changes': {
    base: `${GENERATED}; ALTER TABLE t ADD last int; CREATE INDEX ON t (k)`,
    theirs: `${REPLACE}; INSERT INTO t VALUES (3, 'C.c')`,
    sees: ['TABLE t ORDER BY id', '1|A.a|aa| 2|B.b|bb| 3|C.c|cc|'],
    notes: RECOMPUTED,
  },
  'a unique generated column is recomputed even if new values collide with old ones': {
    base: `${sql('code(int)', '$1', 'int')}; ALTER TABLE t ALTER id ADD GENERATED ALWAYS AS IDENTITY,
      ADD k int GENERATED ALWAYS AS (code(id)) STORED UNIQUE WITH (fillfactor = 50)`,
    theirs: sql('code(int)', '$1 + 1', 'int'),
    sees: [
      `SELECT k, reloptions FROM t, pg_class WHERE oid = 't_k_key'::regclass ORDER BY id`,
      '2|{fillfactor=50} 3|{fillfactor=50}',
    ],
    notes: RECOMPUTED,
  },
  'a generated column of a partition is recomputed when its function changes': {
    base: `CREATE TABLE p (id int, a text, k text GENERATED ALWAYS AS (key(a)) STORED,
      UNIQUE (id, k)) PARTITION BY LIST (id);
      CREATE TABLE p1 PARTITION OF p DEFAULT; INSERT INTO p TABLE t`,
    sees: ['SELECT k FROM p ORDER BY id', 'aa bb'],
    notes: /^\$s\.p1\.k: recomputed in 2 rows.*$/,
  },
  'a generated column whose function reads merged rows keeps its values, with a note': {
    base: `${LOOKUP}; ALTER TABLE t ADD k text GENERATED ALWAYS AS (outer_key(a)) STORED`,
    theirs: `UPDATE words SET stem = 'new'`,
    sees: ['SELECT k FROM t WHERE id = 1', 'old'],
    notes: /^\$s\.t\.k: its generation expression may read a table whose rows were merged.*$/,
  },
  'a generated column with a new expression is computed for the rows of both sides': {
    base: `${SUM}; CREATE INDEX ON t (z)`,
    theirs: 'ALTER TABLE t DROP z, ADD z int GENERATED ALWAYS AS (x * y) STORED; CREATE INDEX ON t (z)',
    ours: `INSERT INTO t VALUES (3, 'c', 10, 20)`,
    sees: ['SELECT z FROM t WHERE z > 0 ORDER BY z', '6 6 200'],
  },
  'a generated column is recomputed when each side changed one of its inputs': {
    base: `${SUM}; CREATE INDEX ON t (z)`,
    theirs: 'UPDATE t SET y = 30',
    ours: 'UPDATE t SET x = 20',
    sees: ['SELECT count(*) FROM t WHERE z = 50', '2'],
  },
  'a generated column that only the target has is computed for merged rows': {
    theirs: `UPDATE t SET a = 'X' WHERE id = 1; INSERT INTO t VALUES (3, 'Y')`,
    ours: GENERATED,
    sees: ['SELECT k FROM t ORDER BY id', 'x b.b y'],
  },
  'a new generated column uses the new version of a function that is replaced with it': {
    theirs: `${REPLACE}; ${GENERATED}`,
    ours: `INSERT INTO t VALUES (3, 'C.c')`,
    sees: ['SELECT k FROM t ORDER BY id', 'aa bb cc'],
    notes: /^(?:\$s\.t\.k: recomputed .*)?$/,
  },
  'an index stays valid when an earlier column of its table is dropped': {
    base: `${SUM}; CREATE INDEX ON t (y)`,
    theirs: 'ALTER TABLE t DROP a; UPDATE t SET y = 30 WHERE id = 1',
    sees: ['SELECT id, z FROM t WHERE y = 30', '1|32'],
  },
  'a materialized view is rebuilt when one that it reads is redefined': {
    base: 'CREATE MATERIALIZED VIEW stored AS SELECT id FROM t',
    theirs: 'DROP MATERIALIZED VIEW stored; CREATE MATERIALIZED VIEW stored AS SELECT id * 10 AS id FROM t',
    ours: 'CREATE MATERIALIZED VIEW report AS SELECT sum(id) AS n FROM stored; CREATE INDEX i ON report (n)',
    sees: [`SELECT n, 'i'::regclass FROM report`, '30|i'],
  },
  'rows move to the right partition when the function in the partition key changes': {
    base: `${PARTITIONS}; CREATE TABLE p_new PARTITION OF p FOR VALUES IN ('aa')`,
    sees: [`SELECT tableoid::regclass FROM p WHERE key(a) = 'aa'`, 'p_new'],
    notes: /^\$s\.p: changed the partition of 1 row, because .*$/,
  },
  'rows move to the right hash partition when the function in the key changes': {
    base: `CREATE TABLE p (a text) PARTITION BY HASH (key(a));
      CREATE TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 0);
      CREATE TABLE p1 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 1);
      INSERT INTO p SELECT 'A.' || generate_series(1, 20)`,
    sees: [`SELECT sum((SELECT count(*) FROM p WHERE key(a) = 'a' || n)) FROM generate_series(1, 20) AS n`, '20'],
    notes: /^\$s\.p: changed the partition of \d+ rows.*$/,
  },
  'check constraints that the merged rows satisfy, or that are NOT VALID, cause no conflict': {
    base: `ALTER TABLE t ADD CHECK (key(a) <> 'aa'), ADD CHECK (key(a) <> 'bb') NOT VALID;
      CREATE DOMAIN d AS text CHECK (key(VALUE) IS NOT NULL); CREATE TYPE c AS (x d); ALTER TABLE t ADD c c`,
    theirs: `${REPLACE}; DELETE FROM t WHERE id = 1`,
  },

  'materialized views that are linked by a view are refreshed in dependency order': views(
    (source) => `CREATE OR REPLACE VIEW link AS SELECT count(*) AS n FROM ${source}`,
    'TABLE link',
  ),
  'materialized views that are linked by a function body are refreshed in dependency order': views(
    (source) => sql('link()', `count(*) FROM $s.${source}`, 'bigint'),
    'SELECT link() AS n',
  ),
  'an existing materialized view is refreshed after a new one that it reads': {
    base: `${sql('link()', '0::bigint', 'bigint')}; CREATE MATERIALIZED VIEW report AS SELECT link()`,
    theirs: `CREATE MATERIALIZED VIEW stored AS TABLE t; ${sql('link()', 'count(*) FROM $s.stored', 'bigint')};
      REFRESH MATERIALIZED VIEW report`,
    ours: `INSERT INTO t VALUES (3, 'c')`,
    sees: ['TABLE report', '3'],
  },
  'a materialized view whose function changed gets a note that it needs a refresh': {
    ours: 'CREATE MATERIALIZED VIEW m AS SELECT key(a) FROM t',
    notes: /^"\$s"\."m" needs a refresh: the definition of an object that it depends on has changed$/,
  },
  'a materialized view that reads a refreshed one gets a note that it needs a refresh': {
    base: 'CREATE MATERIALIZED VIEW stored AS SELECT random()',
    theirs: 'REFRESH MATERIALIZED VIEW stored',
    ours: 'CREATE MATERIALIZED VIEW m AS TABLE stored',
    notes: /^"\$s"\."m" needs a refresh: rows that it depends on have changed$/,
  },
  'a materialized view on the parent of a merged table gets a note that it needs a refresh': {
    base: 'CREATE TABLE child () INHERITS (t); CREATE MATERIALIZED VIEW m AS TABLE t',
    theirs: `INSERT INTO child VALUES (3, 'c')`,
    notes: /^"\$s"\."m" needs a refresh: rows that it depends on have changed$/,
  },

  'the source can give a new enum label the former name of a renamed label': {
    base: ENUM,
    theirs: [
      `${RENAME}; ALTER TYPE tier ADD VALUE 'pro'; ALTER TYPE tier ADD VALUE 'plus' BEFORE 'pro'`,
      `INSERT INTO t VALUES (3, 'c', 'pro')`,
    ],
    ours: `INSERT INTO t VALUES (4, 'd', 'pro')`,
    sees: [LABELS, '{basic,old_pro,plus,pro}|{old_pro,old_pro,pro,old_pro}'],
  },
  'the target can give a new enum label the former name of a renamed label': {
    base: ENUM,
    theirs: `INSERT INTO t VALUES (3, 'c', 'pro')`,
    ours: `${RENAME}; ALTER TYPE tier ADD VALUE 'pro'`,
    sees: [LABELS, '{basic,old_pro,pro}|{old_pro,old_pro,old_pro}'],
  },
};

const COMPUTED_READ = plpgsql(
  'outer_key(text)',
  `EXECUTE 'SELECT stem FROM $s.wor' || 'ds WHERE word = $1' INTO result USING $1; RETURN result`,
);
const RANK = 'array_position(enum_range(NULL::$s.tier), $1)';
const ranked = (definition: string, theirs = `ALTER TYPE tier ADD VALUE 'free' BEFORE 'basic'`): MergedCase => ({
  base: `${ENUM}; ${definition}; CREATE INDEX i ON t (place(tier));
    ALTER TABLE t ADD place int GENERATED ALWAYS AS (place(tier)) STORED`,
  theirs,
  sees: ['SELECT place FROM t WHERE place(tier) = 3', '3 3'],
  notes: /^\$s\.t\.place: recomputed in 2 rows.*$/,
});
const TEXT_SEARCH = `CREATE TEXT SEARCH DICTIONARY stems (TEMPLATE = simple);
  CREATE TEXT SEARCH CONFIGURATION own (COPY = simple); CREATE INDEX i ON t (to_tsvector('own', a))`;
const NEW_MAPPING = 'ALTER TEXT SEARCH CONFIGURATION own DROP MAPPING FOR host; REINDEX INDEX i';

/**
 * Test cases that each need a merge of their own. Each has a function whose dependencies are unknown. A merge treats
 * such a function as affected by every change, so other cases in the same merge would alter the result.
 */
export const MERGED_ALONE: Readonly<Record<string, MergedCase>> = {
  'an index function reads a merged table through dynamic SQL': {
    base: `${LOOKUP}; ${COMPUTED_READ}; ${OUTER_INDEX}`,
    theirs: `UPDATE words SET stem = 'new'`,
  },
  'an index function reads a replaced view through query_to_xml': {
    base: `CREATE VIEW suffix AS SELECT 'old' AS s; CREATE FUNCTION outer_key(text) RETURNS text IMMUTABLE
      RETURN $1 || query_to_xml('TABLE $s.suf' || 'fix', true, true, '')::text; ${OUTER_INDEX}`,
    theirs: `CREATE OR REPLACE VIEW suffix AS SELECT 'new' AS s`,
  },
  'materialized views that are linked by a computed name': views(
    (source) => plpgsql('link()', `EXECUTE 'SELECT count(*) FROM $s.' || '${source}' INTO result; RETURN result`),
    'SELECT link() AS n',
  ),
  'a function depends on the position of an enum label': ranked(sql('place(tier)', RANK, 'int')),
  'an SQL-standard body depends on the position of an enum label': ranked(
    `CREATE FUNCTION place(tier) RETURNS int IMMUTABLE RETURN ${RANK}`,
  ),
  'a function reads enum labels from pg_enum': ranked(
    sql('place(tier)', `count(*)::int FROM pg_enum WHERE enumtypid = '$s.tier'::regtype`, 'int'),
  ),
  'a function compares enum labels that were reordered': {
    base: `${ENUM}; ${sql('outer_key(text)', `$1 || ('pro'::$s.tier > 'basic')`)}; ${OUTER_INDEX}`,
    theirs: `ALTER TABLE t DROP tier; DROP TYPE tier; CREATE TYPE tier AS ENUM ('pro', 'basic')`,
    sees: [`SELECT id FROM t WHERE outer_key(a) = 'A.afalse'`, '1'],
  },
  'a new enum label that no function reads needs no rebuild': {
    base: `${ENUM}; ${INDEX}; ALTER TABLE t ADD CHECK (tier > 'basic')`,
    theirs: `ALTER TYPE tier ADD VALUE 'plus'`,
    isUnaffected: true,
  },
  'the same text search change on both sides needs no rebuild': {
    base: TEXT_SEARCH,
    theirs: NEW_MAPPING,
    ours: NEW_MAPPING,
    isUnaffected: true,
  },
};

/** Test cases with a merge conflict that can be resolved in favour of the target. */
export const NOT_MERGED: Readonly<Record<string, RejectedCase>> = {
  'a text search configuration': {
    base: TEXT_SEARCH,
    theirs: NEW_MAPPING,
    conflict: /^the mapping of text search configuration s0\.own changed in the source branch/,
  },
  'a text search dictionary': {
    base: TEXT_SEARCH,
    theirs: 'ALTER TEXT SEARCH DICTIONARY stems (STOPWORDS = english)',
    conflict: /^the definition of text search dictionary s1\.stems changed in the source branch/,
  },
};

const inDomain = (type: string, value: string): RejectedCase => ({
  base: `CREATE DOMAIN d AS text ${DOTTED}; CREATE DOMAIN dd AS d; CREATE TYPE c AS (x int, y dd[]);
    CREATE TYPE r AS RANGE (SUBTYPE = d);
    ALTER TABLE t ADD v ${type}`,
  ours: `UPDATE t SET v = '${value}' WHERE id = 1`,
  conflict: /^check t check constraint d_check is violated by 1 row/,
});

export const REJECTED: Readonly<Record<string, RejectedCase>> = {
  'a function change that creates duplicates in a unique index is a conflict': {
    base: INDEX,
    ours: `INSERT INTO t VALUES (3, 'aa')`,
    conflict: /^unique t could not create unique index "i": Key .*=\(aa\) is duplicated/,
  },
  'a function change that violates an exclusion constraint is a conflict': {
    base: 'ALTER TABLE t ADD CONSTRAINT x EXCLUDE (key(a) WITH =)',
    ours: `INSERT INTO t VALUES (3, 'aa')`,
    conflict: /^exclusion t could not create exclusion constraint "x"/,
  },
  'a function change that violates a check constraint is a conflict': {
    base: `ALTER TABLE t ADD CHECK (key(a) <> 'cc')`,
    ours: `INSERT INTO t VALUES (3, 'C.c')`,
    conflict: /^check t check constraint t_a_check is violated by 1 row/,
  },
  'renaming an enum label whose text a check constraint tests is a conflict': {
    base: `${ENUM}; ALTER TABLE t ADD CHECK (tier::text IN ('basic', 'pro'))`,
    theirs: RENAME,
    conflict: /^check t check constraint t_tier_check is violated by 2 rows/,
  },
  'a function change that violates a domain constraint is a conflict': inDomain('d', 'a.b'),
  'a violated domain is detected inside another domain, an array and a composite': inDomain('c', '(1,{a.b})'),
  'a violated domain is detected inside a multirange': inDomain('r_multirange', '{[a.b,)}'),
  'a recomputed generated column that violates its check constraint is a conflict': {
    base: `${GENERATED} CHECK (k <> 'aa')`,
    conflict: /^check t new row for relation "t" violates check constraint/,
  },
  'a changed partition key that leaves a row without a partition is a conflict': {
    base: PARTITIONS,
    conflict: /^check p no partition of relation "p" found for row/,
  },
  'a changed partition key that would move a referenced row is a conflict': {
    base: `${PARTITIONS}; CREATE TABLE p_new PARTITION OF p DEFAULT;
      ALTER TABLE p_old ADD UNIQUE (id); CREATE TABLE child (id int REFERENCES p_old (id))`,
    conflict: /^check p the partition constraint is violated by 1 row/,
  },
};

/**
 * Test cases in which recomputing derived data violates a foreign key. They run in a merge of their own, because a
 * merge checks foreign keys only if it has no other conflicts.
 */
export const ORPHANED: Readonly<Record<string, RejectedCase>> = {
  'a recomputed generated column that violates its foreign key is a conflict': {
    base: `CREATE TABLE keys (k text PRIMARY KEY); INSERT INTO keys VALUES ('a.a'), ('b.b'), ('aa');
      ${GENERATED} REFERENCES keys`,
    conflict: /^foreign_key t .* has no row with \(k\) = \(bb\)/,
  },
  'recomputing a generated column whose old values are referenced is a conflict': {
    base: `${GENERATED} UNIQUE; CREATE TABLE child (k text REFERENCES t (k)); INSERT INTO child VALUES ('a.a')`,
    conflict: /^foreign_key child .* has no row with \(k\) = \(a\.a\)/,
  },
};
