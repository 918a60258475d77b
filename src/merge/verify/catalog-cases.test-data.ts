/**
 * Statements that change the columns of the system catalogs, for catalogs.integration.test.ts. Each case has its own
 * schema.
 */

export interface CatalogCase {
  /**
   * SQL that sets up the test case's merge base, after the shared setup `TABLE`. `$s` stands for the name of the case's
   * schema.
   */
  readonly base?: string;
  readonly change: string;
  /** The oldest Postgres major version that supports these statements. */
  readonly since?: number;
}

export const TABLE = 'CREATE TABLE t (id int PRIMARY KEY, a text, n int)';

const TRIGGER_FUNCTION = `CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'`;
const FUNCTION = `CREATE FUNCTION f(a int) RETURNS int LANGUAGE sql AS 'SELECT a'`;
const PARTITIONS =
  'CREATE TABLE p (id int, a text) PARTITION BY LIST (id); CREATE TABLE p1 PARTITION OF p FOR ' + 'VALUES IN (1)';
const SERVER = 'CREATE FOREIGN DATA WRAPPER $s; CREATE SERVER $s FOREIGN DATA WRAPPER $s';
const VIEW = 'CREATE MATERIALIZED VIEW m AS SELECT id, a FROM t';
const internal = (name: string, signature: string, source: string): string =>
  `CREATE FUNCTION ${name} ${signature} LANGUAGE internal IMMUTABLE STRICT AS '${source}'`;

/** Test cases whose change is merged without a note, so that the target's catalogs equal the source's. */
export const MERGED: Readonly<Record<string, CatalogCase>> = {
  'column storage': {
    change:
      'ALTER TABLE t ALTER a SET STORAGE external, ALTER a SET COMPRESSION pglz, ALTER n SET STATISTICS 7, ALTER n ' +
      'SET (n_distinct = 3)',
  },
  'column definitions': {
    change: `ALTER TABLE t ALTER a TYPE varchar(9) COLLATE "C", ALTER n SET NOT NULL, ALTER n SET DEFAULT 4,
      ADD g int GENERATED ALWAYS AS (n * 2) STORED, ADD i int GENERATED ALWAYS AS IDENTITY (START 5 INCREMENT 2)`,
  },
  'second parent': {
    base: 'CREATE TABLE other (n int); CREATE TABLE u () INHERITS (t)',
    change: 'ALTER TABLE u INHERIT other',
  },
  'virtual column': { since: 18, change: 'ALTER TABLE t ADD v int GENERATED ALWAYS AS (n + 1) VIRTUAL' },
  privileges: {
    base: `${FUNCTION}; CREATE TYPE e AS ENUM ('a'); CREATE SEQUENCE q`,
    change: `GRANT SELECT (a), INSERT ON t TO reader WITH GRANT OPTION; REVOKE ALL ON FUNCTION f FROM PUBLIC;
      GRANT USAGE ON TYPE e TO reader; GRANT USAGE ON SCHEMA $s TO reader; GRANT USAGE ON q TO pg_monitor`,
  },
  owners: {
    base: `${FUNCTION}; CREATE TYPE e AS ENUM ('a'); CREATE COLLATION c FROM "C"; CREATE PUBLICATION $s; ${SERVER};
      ${['t', 'FUNCTION f', 'TYPE e', 'SCHEMA $s', 'FOREIGN SERVER $s'].map((object) => `GRANT ALL ON ${object} TO pg_monitor`).join('; ')}`,
    change: ['TABLE t', 'FUNCTION f', 'TYPE e', 'SCHEMA $s', 'COLLATION c', 'PUBLICATION $s', 'SERVER $s']
      .map((object) => `ALTER ${object} OWNER TO reader`)
      .join('; '),
  },
  'default privileges': { change: 'ALTER DEFAULT PRIVILEGES IN SCHEMA $s GRANT SELECT ON TABLES TO reader' },
  'default privileges on large objects': {
    since: 18,
    change: 'ALTER DEFAULT PRIVILEGES FOR ROLE reader GRANT SELECT ON LARGE OBJECTS TO PUBLIC',
  },
  'table settings': {
    change: `ALTER TABLE t SET (fillfactor = 50, toast.autovacuum_enabled = off), CLUSTER ON t_pkey,
      ENABLE ROW LEVEL SECURITY,
      FORCE ROW LEVEL SECURITY, REPLICA IDENTITY USING INDEX t_pkey`,
  },
  'unlogged relations': {
    base: 'CREATE SEQUENCE q',
    change: 'ALTER SEQUENCE q SET UNLOGGED; ALTER TABLE t SET UNLOGGED',
  },
  schema: { change: 'CREATE SCHEMA $s_new' },
  'typed table': { change: 'CREATE TYPE r AS (x int, y text COLLATE "C"); CREATE TABLE u OF r' },
  inheritance: {
    change: 'CREATE TABLE u (b int) INHERITS (t)',
  },
  partitions: {
    change: `CREATE TABLE p (id int, a text) PARTITION BY RANGE (a COLLATE "C" text_pattern_ops, (id + 1));
      CREATE TABLE p1 PARTITION OF p FOR VALUES FROM ('a', 1) TO ('b', 1) WITH (fillfactor = 60);
        CREATE TABLE p2 PARTITION OF p DEFAULT`,
  },
  indexes: {
    change: `CREATE UNIQUE INDEX i ON t (a COLLATE "C" text_pattern_ops DESC, (n + 1)) INCLUDE (id) NULLS NOT DISTINCT
      WITH (fillfactor = 70) WHERE n > 0;
      CREATE INDEX j ON t USING brin (n int4_minmax_multi_ops (values_per_range = 16))`,
  },
  'statistics target of an index column': {
    base: 'CREATE INDEX i ON t (id, (n + 1)); CREATE INDEX j ON t ((n + 2)); ALTER INDEX j ALTER 1 SET STATISTICS 5',
    change: `ALTER INDEX i ALTER 2 SET STATISTICS 9; ALTER INDEX j ALTER 1 SET STATISTICS -1;
      CREATE INDEX k ON t (lower(a)); ALTER INDEX k ALTER 1 SET STATISTICS 0`,
  },
  "options of a constraint's index": {
    base: 'ALTER TABLE t ADD UNIQUE (n) WITH (fillfactor = 40)',
    change:
      'ALTER INDEX t_pkey SET (fillfactor = 50); ALTER INDEX t_n_key RESET (fillfactor); ' +
      'ALTER TABLE t ADD UNIQUE (a) WITH (deduplicate_items = off)',
  },
  "options of a partition's index": {
    base: `${PARTITIONS}; CREATE INDEX ON p (lower(a))`,
    change: 'ALTER INDEX p1_lower_idx SET (fillfactor = 50); ALTER INDEX p_lower_idx ALTER 1 SET STATISTICS 9',
  },
  constraints: {
    base: 'ALTER TABLE t ADD CONSTRAINT later CHECK (n > 1) NOT VALID',
    change: `ALTER TABLE t VALIDATE CONSTRAINT later, ADD CHECK (n > 0) NO INHERIT NOT VALID, ADD EXCLUDE (n WITH =),
      ADD UNIQUE (a) DEFERRABLE INITIALLY DEFERRED;
      CREATE TABLE u (id int PRIMARY KEY, t int, FOREIGN KEY (t) REFERENCES t MATCH FULL ON UPDATE CASCADE
        ON DELETE SET NULL (t))`,
  },
  'unenforced and temporal constraints': {
    since: 18,
    change:
      'ALTER TABLE t ADD CHECK (n > 0) NOT ENFORCED; CREATE TABLE u (id int4range, at daterange, PRIMARY KEY (id, ' +
      'at WITHOUT OVERLAPS))',
  },
  sequences: {
    base: 'CREATE SEQUENCE q',
    change: 'ALTER SEQUENCE q AS int START 3 INCREMENT 2 MINVALUE 0 MAXVALUE 99 CACHE 4 CYCLE OWNED BY t.n',
  },
  views: {
    change: `CREATE VIEW v WITH (security_barrier) AS SELECT id, a FROM t WITH CHECK OPTION; ALTER VIEW v ALTER a
      SET DEFAULT 'x';
      ${VIEW}; ALTER MATERIALIZED VIEW m ALTER a SET STORAGE main; CREATE MATERIALIZED VIEW empty AS
        SELECT 1 AS one WITH NO DATA`,
  },
  'first refresh of a view': { base: `${VIEW} WITH NO DATA`, change: 'REFRESH MATERIALIZED VIEW m' },
  'function settings': {
    base: `CREATE FUNCTION f(a int) RETURNS SETOF int LANGUAGE sql AS 'SELECT a'`,
    change:
      `ALTER FUNCTION f COST 5 ROWS 7 PARALLEL SAFE STABLE STRICT LEAKPROOF SECURITY DEFINER SET work_mem = '1MB' ` +
      'SUPPORT generate_series_int4_support',
  },
  routines: {
    change: `CREATE FUNCTION f(a int DEFAULT 1, VARIADIC b int[] DEFAULT '{}', OUT c int) RETURN a; CREATE PROCEDURE p()
      LANGUAGE plpgsql AS 'BEGIN END';
      CREATE FUNCTION s() RETURNS TABLE (n int) LANGUAGE sql AS 'SELECT 1'; CREATE FUNCTION c() RETURNS trigger
        LANGUAGE c AS '$libdir/autoinc', 'autoinc'`,
  },
  aggregates: {
    change: `CREATE AGGREGATE mean(numeric) (sfunc = numeric_avg_accum, stype = internal, sspace = 128,
        finalfunc = numeric_avg, finalfunc_modify = shareable,
        combinefunc = numeric_avg_combine, serialfunc = numeric_avg_serialize, deserialfunc = numeric_avg_deserialize,
          msfunc = numeric_avg_accum,
        minvfunc = numeric_accum_inv, mstype = internal, msspace = 64, mfinalfunc = numeric_avg,
          mfinalfunc_modify = read_write, parallel = safe);
      CREATE AGGREGATE most(int) (sfunc = int4larger, stype = int, initcond = '2', sortop = >, msfunc = int4pl,
        minvfunc = int4mi, mstype = int, minitcond = '1');
      CREATE AGGREGATE middle(float8 ORDER BY anyelement) (sfunc = ordered_set_transition, stype = internal,
        finalfunc = percentile_disc_final, finalfunc_extra);
      CREATE AGGREGATE gather(anynonarray) (sfunc = array_agg_transfn, stype = internal, finalfunc = array_agg_finalfn,
        finalfunc_extra,
        msfunc = array_agg_transfn, minvfunc = array_agg_transfn, mstype = internal, mfinalfunc = array_agg_finalfn,
          mfinalfunc_extra)`,
  },
  triggers: {
    base: `${TRIGGER_FUNCTION}; CREATE TRIGGER old BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION g()`,
    change: `ALTER TABLE t DISABLE TRIGGER old; CREATE TRIGGER a BEFORE UPDATE OF a ON t FOR EACH ROW WHEN (NEW.n > 0)
      EXECUTE FUNCTION g('x');
      CREATE TRIGGER b AFTER UPDATE ON t REFERENCING OLD TABLE AS o NEW TABLE AS n EXECUTE FUNCTION g();
        ALTER TABLE t ENABLE REPLICA TRIGGER b;
      CREATE CONSTRAINT TRIGGER c AFTER INSERT ON t FROM t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION g()`,
  },
  rules: { change: 'CREATE RULE r AS ON DELETE TO t WHERE OLD.n > 0 DO INSTEAD NOTHING; ALTER TABLE t DISABLE RULE r' },
  policies: {
    change:
      'CREATE POLICY p ON t AS RESTRICTIVE FOR UPDATE TO reader USING (n > 0) WITH CHECK (n > 1); CREATE POLICY q ON t',
  },
  'event trigger': {
    change: `CREATE FUNCTION e() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
      CREATE EVENT TRIGGER $s ON sql_drop WHEN TAG IN ('DROP CAST') EXECUTE FUNCTION e();
        ALTER EVENT TRIGGER $s DISABLE`,
  },
  types: {
    change: `CREATE TYPE e AS ENUM ('a', 'b'); CREATE DOMAIN d AS varchar(5) COLLATE "C" NOT NULL DEFAULT 'x' CHECK
      (VALUE <> '');
      CREATE TYPE r AS RANGE (subtype = text, collation = "C", subtype_opclass = text_pattern_ops,
        multirange_type_name = many);
      CREATE TYPE s AS RANGE (subtype = float8, subtype_diff = float8mi)`,
  },
  collations: {
    change:
      `CREATE COLLATION c (provider = icu, locale = 'und-u-ks-level2', deterministic = false); ` +
      `CREATE COLLATION d (lc_collate = 'C', lc_ctype = 'POSIX')`,
  },
  publications: {
    base: 'CREATE PUBLICATION $s; CREATE PUBLICATION $s_schema',
    change: `ALTER PUBLICATION $s SET (publish = 'insert', publish_via_partition_root);
      ALTER PUBLICATION $s ADD TABLE t (id, n) WHERE (id > 0);
      ALTER PUBLICATION $s_schema ADD TABLES IN SCHEMA $s; CREATE PUBLICATION $s_all FOR ALL TABLES WITH (publish = '');
        CREATE PUBLICATION $s_new`,
  },
  'publications of everything': {
    since: 19,
    base: `CREATE TABLE u (n int); CREATE PUBLICATION $s FOR ALL TABLES EXCEPT (TABLE t), ALL SEQUENCES;
      CREATE PUBLICATION $s_less FOR ALL TABLES EXCEPT (TABLE u), ALL SEQUENCES; CREATE PUBLICATION $s_empty`,
    change: `CREATE TABLE v (n int); ALTER PUBLICATION $s SET ALL TABLES EXCEPT (TABLE u, v), ALL SEQUENCES;
      ALTER PUBLICATION $s_less SET ALL TABLES; ALTER PUBLICATION $s_empty SET ALL SEQUENCES;
      CREATE PUBLICATION $s_new FOR ALL TABLES EXCEPT (TABLE t, v) WITH (publish = '');
        CREATE PUBLICATION $s_sequences FOR ALL SEQUENCES`,
  },
  'syntax of Postgres 19': {
    since: 19,
    base: 'ALTER TABLE t ADD CONSTRAINT a CHECK (n > 0), ADD CONSTRAINT b CHECK (n > -1) NOT ENFORCED',
    change: `ALTER TABLE t ALTER CONSTRAINT a NOT ENFORCED, ALTER CONSTRAINT b ENFORCED, ADD big oid8,
      SET (autovacuum_parallel_workers = 2);
      CREATE VIEW v AS SELECT lag(n) IGNORE NULLS OVER (ORDER BY id) FROM t`,
  },
  'foreign data': {
    change: `CREATE FUNCTION h() RETURNS fdw_handler LANGUAGE c AS '$libdir/file_fdw', 'file_fdw_handler';
      CREATE FOREIGN DATA WRAPPER $s HANDLER h VALIDATOR postgresql_fdw_validator;
        CREATE FOREIGN DATA WRAPPER $s_other OPTIONS (x 'y');
      CREATE SERVER $s TYPE 'a' VERSION '1' FOREIGN DATA WRAPPER $s_other OPTIONS (x 'y');
        CREATE USER MAPPING FOR reader SERVER $s OPTIONS (user 'u');
      GRANT USAGE ON FOREIGN DATA WRAPPER $s TO reader; GRANT USAGE ON FOREIGN SERVER $s TO reader;
      CREATE FOREIGN TABLE f (n int OPTIONS (column_name 'm')) SERVER $s OPTIONS (table_name 'g')`,
  },
  'foreign column options': {
    base: `${SERVER}; CREATE FOREIGN TABLE f (n int OPTIONS (a '1', b '2')) SERVER $s`,
    change: `ALTER FOREIGN TABLE f ALTER n OPTIONS (SET a '3', DROP b, ADD c '4')`,
  },
  extensions: {
    base: `CREATE EXTENSION isn VERSION '1.1'; ${FUNCTION}`,
    change: 'CREATE EXTENSION tsm_system_rows; ALTER EXTENSION isn UPDATE; ALTER FUNCTION f DEPENDS ON EXTENSION isn',
  },
  comments: {
    base: `${FUNCTION}; ${TRIGGER_FUNCTION}; ${SERVER}; ${VIEW}; CREATE TRIGGER g BEFORE INSERT ON t
      EXECUTE FUNCTION g(); CREATE POLICY p ON t;
      CREATE DOMAIN d AS int CONSTRAINT c CHECK (true); CREATE TYPE r AS (x int);
        CREATE RULE r AS ON DELETE TO t DO NOTHING; CREATE PUBLICATION $s`,
    change:
      `SCHEMA $s, TABLE t, COLUMN t.a, INDEX t_pkey, CONSTRAINT t_pkey ON t, FUNCTION f, TRIGGER g ON t, POLICY p ON t,
        DOMAIN d, CONSTRAINT c ON DOMAIN d,
      TYPE r, COLUMN r.x, RULE r ON t, PUBLICATION $s, SERVER $s, FOREIGN DATA WRAPPER $s, MATERIALIZED VIEW m,
        COLUMN m.a`
        .split(',')
        .map((object) => `COMMENT ON ${object} IS 'it is'`)
        .join('; '),
  },
  'large object': {
    change:
      `SELECT lo_from_bytea(4711, repeat('abc', 1000)::bytea); ALTER LARGE OBJECT 4711 OWNER TO reader; ` +
      `GRANT SELECT ON LARGE OBJECT 4711 TO PUBLIC; COMMENT ON LARGE OBJECT 4711 IS 'x'`,
  },
};

/** Test cases whose change is not merged, and produces a merge note that matches `note`. */
export const REPORTED: Readonly<Record<string, CatalogCase & { readonly note: string }>> = {
  cast: {
    base: `CREATE TYPE e AS ENUM ('a')`,
    change: 'CREATE CAST (e AS int) WITH INOUT AS IMPLICIT',
    note: 'cast ($s.e AS integer) was created',
  },
  operator: {
    change: 'CREATE OPERATOR === (leftarg = int, rightarg = int, function = int4eq, restrict = eqsel)',
    note: 'operator $s.===(integer,integer) was created',
  },
  'operator class': {
    change: 'CREATE OPERATOR CLASS c FOR TYPE int USING hash AS OPERATOR 1 =, FUNCTION 1 hashint4(int)',
    note: 'operator class $s.c USING hash was created',
  },
  'operator family': {
    base: 'CREATE OPERATOR FAMILY f USING hash',
    change: 'ALTER OPERATOR FAMILY f USING hash ADD OPERATOR 1 = (int, int)',
    note: 'the operator list of operator family $s.f USING hash changed',
  },
  'new statistics object': {
    change: 'CREATE STATISTICS s ON a, (n + 1) FROM t',
    note: 'statistics object $s.s was created',
  },
  'changed statistics object': {
    base: 'CREATE STATISTICS s ON a, n FROM t',
    change: 'ALTER STATISTICS s SET STATISTICS 5',
    note: 'statistics object $s.s changed',
  },
  'dropped statistics object': {
    base: 'CREATE STATISTICS s ON a, n FROM t',
    change: 'DROP STATISTICS s',
    note: 'statistics object $s.s was dropped',
  },
  'statistics object of a view that the merge recreates': {
    base: `${VIEW}; CREATE STATISTICS s ON id, a FROM m`,
    change: `DROP MATERIALIZED VIEW m; ${VIEW} WHERE n > 0; CREATE STATISTICS s ON id, a FROM m`,
    note: 'statistics object $s.s is dropped in the target branch',
  },
  'comment on a statistics object': {
    base: 'CREATE STATISTICS s ON a, n FROM t',
    change: `COMMENT ON STATISTICS s IS 'x'`,
    note: 'the comment of statistics object $s.s changed',
  },
  'text search': {
    change: `CREATE TEXT SEARCH PARSER p (start = prsd_start, gettoken = prsd_nexttoken, end = prsd_end,
      lextypes = prsd_lextype);
      CREATE TEXT SEARCH TEMPLATE m (init = dsimple_init, lexize = dsimple_lexize);
        CREATE TEXT SEARCH DICTIONARY d (template = m, accept = false);
      CREATE TEXT SEARCH CONFIGURATION c (parser = p)`,
    note: 'text search dictionary $s.d was created',
  },
  'text search mapping': {
    base: 'CREATE TEXT SEARCH CONFIGURATION c (copy = english)',
    change: 'ALTER TEXT SEARCH CONFIGURATION c ALTER MAPPING FOR word WITH simple',
    note: 'the mapping of text search configuration $s.c changed',
  },
  conversion: {
    change: `CREATE CONVERSION c FOR 'LATIN1' TO 'UTF8' FROM iso8859_1_to_utf8`,
    note: 'conversion $s.c was created',
  },
  language: { change: 'CREATE LANGUAGE $s HANDLER plpgsql_call_handler', note: 'language $s was created' },
  'privileges on a language': {
    base: 'CREATE TRUSTED LANGUAGE $s HANDLER plpgsql_call_handler',
    change: 'REVOKE ALL ON LANGUAGE $s FROM PUBLIC',
    note: 'the privileges of language $s changed',
  },
  transform: {
    base: `CREATE TYPE e AS ENUM ('a')`,
    change: 'CREATE TRANSFORM FOR e LANGUAGE sql (FROM SQL WITH FUNCTION prsd_lextype(internal))',
    note: 'transform for $s.e',
  },
  'access method': {
    change: 'CREATE ACCESS METHOD $s TYPE TABLE HANDLER heap_tableam_handler; ALTER TABLE t SET ACCESS METHOD $s',
    note: 'the access method of table $s.t changed',
  },
  tablespace: { change: 'ALTER INDEX t_pkey SET TABLESPACE other', note: 'the tablespace of index $s.t_pkey changed' },
  'shell type': { change: 'CREATE TYPE b', note: 'type $s.b was created' },
  'base type': {
    base: `CREATE TYPE b; ${internal('i', '(cstring) RETURNS b', 'textin')};
      ${internal('o', '(b) RETURNS cstring', 'textout')};
      CREATE TYPE b (input = i, output = o, like = text)`,
    change: 'ALTER TYPE b SET (storage = main)',
    note: 'type $s.b changed',
  },
  'new second parent': {
    base: 'CREATE TABLE u () INHERITS (t)',
    change: 'CREATE TABLE other (n int); ALTER TABLE u INHERIT other',
    note: 'the inheritance of table $s.u changed',
  },
  'new parent of a foreign table': {
    base: `${SERVER}; CREATE FOREIGN TABLE f (id int NOT NULL, a text, n int) SERVER $s`,
    change: 'CREATE TABLE other (n int); ALTER FOREIGN TABLE f INHERIT other',
    note: 'the inheritance of foreign table $s.f changed',
  },
  "name of a partition's index": {
    base: `${PARTITIONS}; CREATE INDEX ON p (a)`,
    change: 'CREATE INDEX own ON p1 (id); CREATE INDEX ON p (id)',
    note: 'the name of index $s.own changed',
  },
  'options of a partitioned key': {
    base: 'CREATE TABLE p (id int) PARTITION BY LIST (id)',
    change: 'ALTER TABLE p ADD PRIMARY KEY (id) WITH (fillfactor = 50)',
    note: 'the storage parameters of index $s.p_pkey changed',
  },
  'emptied view': {
    base: VIEW,
    change: 'REFRESH MATERIALIZED VIEW m WITH NO DATA',
    note: 'the populated state of materialized view $s.m',
  },
  'disabled foreign key': {
    base: 'ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES t',
    change: 'ALTER TABLE t DISABLE TRIGGER ALL',
    note: 'the trigger state of table constraint t_n_fkey on $s.t changed',
  },
  'predefined owner': { change: 'ALTER TABLE t OWNER TO pg_database_owner', note: 'the owner of table $s.t changed' },
  grantor: {
    base: 'GRANT USAGE ON SCHEMA $s TO reader; GRANT SELECT ON t TO reader WITH GRANT OPTION',
    change: 'SET ROLE reader; GRANT SELECT ON t TO PUBLIC; RESET ROLE',
    note: 'the grantor of a privilege of table $s.t changed',
  },
  "names of an aggregate's arguments": {
    change: 'CREATE AGGREGATE total(amount int) (sfunc = int4pl, stype = int)',
    note: 'the arguments of aggregate $s.total(integer) changed',
  },
  'collation rules': {
    since: 16,
    change: `CREATE COLLATION c (provider = icu, locale = 'und', rules = '&b < a')`,
    note: 'the rules of collation $s.c changed',
  },
  'named NOT NULL constraint': {
    since: 18,
    change: 'ALTER TABLE t ADD CONSTRAINT filled NOT NULL a',
    note: 'table constraint filled on $s.t was created',
  },
  'published generated columns': {
    since: 18,
    change: 'CREATE PUBLICATION $s WITH (publish_generated_columns = stored)',
    note: 'the option publish_generated_columns of publication $s changed',
  },
  'connection function': {
    since: 19,
    change: `CREATE FUNCTION c(oid, oid, internal) RETURNS text LANGUAGE c AS '$libdir/postgres_fdw',
      'postgres_fdw_connection';
      CREATE FOREIGN DATA WRAPPER $s CONNECTION c`,
    note: 'the connection function of foreign-data wrapper $s changed',
  },
  'support function of an aggregate': {
    since: 19,
    change: 'CREATE AGGREGATE a(*) (sfunc = int8inc, stype = int8, initcond = 0, support = int8inc_support)',
    note: 'the support function of aggregate $s.a() changed',
  },
  'member of an extension': {
    base: `CREATE EXTENSION tcn; ${FUNCTION}`,
    change: 'ALTER EXTENSION tcn ADD FUNCTION f',
    note: 'function $s.f(integer)',
  },
  "an extension's function": {
    base: 'CREATE EXTENSION moddatetime',
    change: 'ALTER FUNCTION moddatetime SECURITY DEFINER',
    note: 'function $s.moddatetime() changed',
  },
  "index on an extension's table": {
    base: 'CREATE EXTENSION insert_username; ALTER EXTENSION insert_username ADD TABLE t',
    change: 'CREATE INDEX i ON t (a); CREATE POLICY p ON t',
    note: 'index $s.i was created',
  },
  'security label': {
    // Insert the security label directly into the catalog, because no label provider is installed.
    change:
      `INSERT INTO pg_seclabel VALUES ((SELECT oid FROM pg_language WHERE lanname = 'plpgsql'), ` +
      `'pg_language'::regclass, 0, 'p', 'l')`,
    note: 'the security label of language plpgsql changed',
  },
};
