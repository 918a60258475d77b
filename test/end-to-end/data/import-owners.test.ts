/**
 * Tests who owns the objects of a cluster after `strata import --pgdata`. Project owners must be able to use the
 * objects that belonged to the cluster's bootstrap superuser. The import must give no other Postgres role new
 * privileges.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { scaled, slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { testsVersion, VanillaPostgres } from '../../harness/vanilla.ts';

const OBJECTS = `
  CREATE ROLE app; CREATE ROLE team; CREATE ROLE lead; CREATE ROLE leaver; CREATE ROLE boss SUPERUSER;
  GRANT team TO lead WITH ADMIN OPTION; GRANT team, app, boss, pg_monitor, pg_read_all_stats TO leaver;
  ALTER DATABASE shop OWNER TO app; ALTER SCHEMA public OWNER TO postgres;
  CREATE EXTENSION pageinspect; CREATE EXTENSION postgres_fdw; GRANT USAGE ON FOREIGN DATA WRAPPER postgres_fdw TO app;
  CREATE TYPE shell; CREATE TYPE span AS RANGE (subtype = float8); CREATE TYPE pair AS (a int, b text);
  CREATE TABLE items (id serial PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, body text);
  CREATE TABLE parts (k int PRIMARY KEY) PARTITION BY LIST (k); CREATE TABLE part PARTITION OF parts DEFAULT;
  CREATE STATISTICS pairs ON id, n FROM items; CREATE POLICY own ON items TO postgres, app USING (true);
  CREATE FUNCTION validate(text[], oid) RETURNS void LANGUAGE internal AS 'postgresql_fdw_validator';
  CREATE FOREIGN DATA WRAPPER wrapper VALIDATOR validate; GRANT USAGE ON FOREIGN DATA WRAPPER wrapper TO app;
  CREATE SERVER remote FOREIGN DATA WRAPPER wrapper; CREATE USER MAPPING FOR postgres SERVER remote;
  CREATE FUNCTION run_dialect() RETURNS language_handler LANGUAGE c AS '$libdir/plpgsql', 'plpgsql_call_handler';
  CREATE TRUSTED LANGUAGE dialect HANDLER run_dialect;
  CREATE TRUSTED LANGUAGE jargon HANDLER run_dialect; ALTER EXTENSION pageinspect ADD LANGUAGE jargon;
  CREATE TYPE word; CREATE FUNCTION word_in(cstring) RETURNS word LANGUAGE internal STRICT AS 'textin';
  CREATE FUNCTION word_out(word) RETURNS cstring LANGUAGE internal STRICT LEAKPROOF AS 'textout';
  CREATE TYPE word (INPUT = word_in, OUTPUT = word_out, LIKE = text); CREATE CAST (word AS text) WITHOUT FUNCTION;
  CREATE AGGREGATE total(int8) (SFUNC = int8_avg_accum, STYPE = internal, FINALFUNC = numeric_poly_sum);
  CREATE ACCESS METHOD pile TYPE TABLE HANDLER heap_tableam_handler; CREATE TABLE piled (w word) USING pile;
  CREATE TEXT SEARCH TEMPLATE bare (LEXIZE = dsimple_lexize);
  CREATE OPERATOR CLASS plain_ops FOR TYPE int USING btree AS OPERATOR 3 =, FUNCTION 1 btint4cmp(int, int);
  CREATE OPERATOR === (FUNCTION = int4eq, LEFTARG = int, RIGHTARG = int, NEGATOR = !==);
  CREATE OPERATOR FAMILY family USING btree; CREATE COLLATION plain FROM "C";
  CREATE TEXT SEARCH CONFIGURATION words (COPY = simple); CREATE PUBLICATION everything FOR ALL TABLES;
  CREATE SUBSCRIPTION feed CONNECTION 'password=x' PUBLICATION feed WITH (connect = false, slot_name = NONE);
  SELECT lo_create(7), lo_create(4000000000); GRANT SELECT ON LARGE OBJECT 7 TO app;
  CREATE TABLE of_boss (); ALTER TABLE of_boss OWNER TO boss; GRANT TRUNCATE ON of_boss TO postgres;
  GRANT SET ON PARAMETER log_connections TO app;
  ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app;
  ALTER DEFAULT PRIVILEGES REVOKE ALL ON TYPES FROM PUBLIC, postgres`;

/** Finds every catalog row that refers to Strata's own role, in any column. */
const REFERENCES = `
  SELECT string_agg(format($$
    SELECT %1$L, pg_describe_object(classid, oid, 0)
      FROM %1$s AS o, LATERAL (SELECT %3$L::regclass AS classid) AS c
     WHERE 10 = ANY (%2$s) AND (oid >= 16384 OR classid = 'pg_largeobject'::regclass) AND NOT EXISTS (
       SELECT FROM pg_depend AS d WHERE d.classid = c.classid AND objid = o.oid AND deptype = 'e')$$,
    fktable, format(CASE WHEN is_array THEN '%s' ELSE 'ARRAY[%s]' END, fkcols[1]),
    replace(fktable::text, '_metadata', '')
  ), ' UNION ALL ')
    FROM pg_get_catalog_foreign_keys()
   WHERE pktable = 'pg_authid'::regclass AND fktable::text NOT IN ('pg_auth_members', 'pg_db_role_setting')`;

/**
 * After an import, no catalog row should refer to Strata's own Postgres role. This pattern matches the two exceptions.
 * One is the constructors of a range type, which always belong to the bootstrap superuser. The other is the view that
 * Strata itself creates in `neon_local_pg`.
 */
const EXPECTED = /^pg_proc\|function span|^pg_type\|type neon_local_pg\./;

let platform: TestPlatform;
before(async () => (platform = await TestPlatform.start({ args: ['--pg-version', '17'] })));
after(() => platform?.destroy());

for (const version of [15, 17, 19].filter((each) => testsVersion(each, 17))) {
  const upgrade = { skip: slow(version === 19).skip };
  describe(`importing a Postgres ${version} data directory preserves owners and grants`, scaled(), () => {
    let imported: { project_id: string; connection_uri: string; notes: string[] };
    const rolledBack = (sql: string, uri = imported.connection_uri) => platform.psql(`BEGIN; ${sql}; ROLLBACK`, uri);
    const createBranch = async (name: string, ...options: string[]): Promise<string> => {
      const project = ['--project', imported.project_id];
      await platform.cli(['branches', 'create', name, ...options, ...project]);
      return (await platform.cli(['connection-string', name, '--database', 'shop', ...project])).stdout.trim();
    };

    async function assertNothingIsLeft(uri: string): Promise<void> {
      const left = await platform.psql(await platform.psql(REFERENCES, uri), uri);
      assert.deepEqual(
        left.split('\n').filter((line) => line !== '' && !EXPECTED.test(line)),
        [],
      );
    }

    async function assertOwnerRevokes(uri: string): Promise<void> {
      const revoke = `REVOKE team, app, boss, pg_monitor, pg_read_all_stats FROM leaver; REVOKE team FROM lead;
        SELECT roleid::regrole FROM pg_auth_members WHERE member IN ('leaver'::regrole, 'lead'::regrole)`;
      assert.equal(await rolledBack(revoke, uri), '');
    }

    before(async () => {
      await using server = new VanillaPostgres(version);
      await server.initdb();
      await server.start({ fsync: 'off' });
      const admin = await server.connect();
      for (const name of ['shop', 'closed']) await admin.query(`CREATE DATABASE ${name}`);
      await (await server.connect('shop')).query(OBJECTS);
      await (await server.connect('closed')).query('CREATE TABLE archive ()');
      await admin.query('ALTER DATABASE closed ALLOW_CONNECTIONS false');
      if (version >= 16) await admin.query('CREATE ROLE limited; GRANT boss TO limited WITH SET FALSE');
      await server.stop();
      imported = await platform.cliJson(['import', '--pgdata', server.dataDir, '--name', `from-${version}`]);
    });

    test("Strata's role owns no imported object, even in a database that refuses connections", async () => {
      assert.doesNotMatch(imported.notes.join('\n'), /still owned/);
      await assertNothingIsLeft(imported.connection_uri);
      const closed = imported.connection_uri.replace('/shop', '/closed');
      await assert.rejects(platform.connect(closed), /not currently accepting connections/);
      await platform.psql('ALTER DATABASE closed ALLOW_CONNECTIONS true', imported.connection_uri);
      await assertNothingIsLeft(closed);
    });

    test('the former superuser of an imported cluster can still use and drop its objects', async () => {
      const use = `SET ROLE postgres; TRUNCATE of_boss; CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw;
        CREATE TABLE later (); SELECT has_table_privilege('app', 'later', 'SELECT');
        REVOKE SELECT ON LARGE OBJECT 7 FROM app; SELECT lomacl FROM pg_largeobject_metadata WHERE oid = 7;
        CREATE TYPE mood AS ENUM ();
        DROP TYPE shell; DROP FOREIGN DATA WRAPPER wrapper CASCADE; DROP LANGUAGE dialect; DROP EXTENSION pageinspect;
        ALTER SUBSCRIPTION feed DISABLE; DROP SCHEMA public CASCADE`;
      assert.equal(await rolledBack(use), 't\n{postgres=rw/postgres}');
    });

    test('the project owner can revoke memberships that a superuser granted before import', () =>
      assertOwnerRevokes(imported.connection_uri));

    test('other roles gain no privileges through an import', async () => {
      await assert.rejects(rolledBack('SET ROLE app; DROP SCHEMA public CASCADE'), /must be owner/);
      assert.equal(await rolledBack(`SELECT rolname FROM pg_roles WHERE rolsuper AND oid >= 16384`), '');
      if (version < 16) return;
      assert.match(imported.notes.join('\n'), /limited is no longer a member of boss/);
      assert.equal(await rolledBack(`SELECT pg_has_role('limited', 'strata_owner', 'USAGE')`), 'f');
    });

    test('imported owners and grants survive an upgrade', upgrade, async () => {
      const uri = await createBranch('next', '--pg-version', '18');
      await assertNothingIsLeft(uri);
      await assertOwnerRevokes(uri);
    });

    test('the owner can reassign an imported foreign-data wrapper and extension language', async () => {
      const reassign = `REASSIGN OWNED BY postgres TO CURRENT_USER;
        SELECT pg_get_userbyid(fdwowner) = current_user, fdwacl::text ~ 'postgres',
          has_foreign_data_wrapper_privilege('app', oid, 'USAGE')
          FROM pg_foreign_data_wrapper WHERE fdwname = 'wrapper';
        SELECT lanname FROM pg_language WHERE pg_get_userbyid(lanowner) = current_user ORDER BY 1;
        REVOKE USAGE ON FOREIGN DATA WRAPPER wrapper FROM app;
        SELECT has_foreign_data_wrapper_privilege('app', 'wrapper', 'USAGE')`;
      // Postgres 15 transfers a subscription only to a superuser.
      if (version === 15) await assert.rejects(rolledBack(reassign), /change owner of subscription "feed"/);
      const prepare = version === 15 ? 'DROP SUBSCRIPTION feed;' : '';
      assert.equal(await rolledBack(prepare + reassign), 't|f|t\ndialect\njargon\nf');
    });

    test('imported objects survive an upgrade by dump and restore', upgrade, async () => {
      const uri = await createBranch('dumped', '--pg-version', '18', '--upgrade-method', 'dump');
      await assertNothingIsLeft(uri);
      await assertOwnerRevokes(uri);
    });

    test('an imported cluster keeps its objects and grants in a schema-only copy', async () => {
      const uri = await createBranch('empty', '--schema-only');
      await assertNothingIsLeft(uri);
      const use = `INSERT INTO piled VALUES ('a'); SELECT w::text, total(1) FROM piled GROUP BY 1;
        DROP TYPE shell; DROP FOREIGN DATA WRAPPER wrapper CASCADE; DROP LANGUAGE dialect`;
      assert.equal(await rolledBack(use, uri), 'a|1');
      await assertOwnerRevokes(uri);
      const privileges = `SELECT has_parameter_privilege('app', 'log_connections', 'SET'),
        has_foreign_data_wrapper_privilege('app', 'postgres_fdw', 'USAGE')`;
      assert.equal(await rolledBack(privileges, uri), 't|t');
    });

    test("copying an imported cluster runs no user's function as a superuser", async () => {
      const replace = `CREATE OR REPLACE FUNCTION validate(text[], oid) RETURNS void LANGUAGE plpgsql AS 'BEGIN END'`;
      await platform.psql(replace, imported.connection_uri);
      await assert.rejects(
        createBranch('rejected', '--schema-only'),
        /the function public.validate\(text\[\],oid\) is not written in C/,
      );
    });
  });
}
