/**
 * Tests merges of objects that depend on the privileges in a real branch: grants and their grantors, enum labels, and
 * data that is derived with a function.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';
import { corruptIndexesOf } from '../../harness/schema-contents.ts';
import { MergedBranches } from './merged-branches.ts';

let platform: TestPlatform;
let branches: MergedBranches;
before(async () => {
  platform = await TestPlatform.start();
  branches = await MergedBranches.of(platform);
});
after(() => platform?.destroy());

const rolledBack = (branch: string, sql: string) => branches.run(branch, `BEGIN; ${sql}; ROLLBACK`);

test("a merge keeps the grantors of a new role's memberships", async () => {
  await platform.psql(`CREATE TABLE wages (); CREATE ROLE leaver; CREATE ROLE temp; CREATE ROLE guest; CREATE ROLE lead;
    GRANT lead TO CURRENT_USER`);
  await branches.create('roles');
  // The new role `deputy` grants memberships here, but has no privilege on any object. The merge therefore does not
  // create `deputy` in the target branch.
  await branches.run(
    'roles',
    `CREATE ROLE payroll; CREATE ROLE deputy CREATEROLE; GRANT deputy, payroll TO CURRENT_USER; GRANT payroll TO leaver;
     GRANT payroll TO lead, deputy WITH ADMIN OPTION; SET ROLE lead; GRANT payroll TO temp WITH SET FALSE;
     SET ROLE deputy; GRANT payroll TO guest; CREATE ROLE audit; GRANT audit TO guest;
     RESET ROLE; GRANT SELECT ON wages TO payroll, audit`,
  );
  assert.deepEqual((await branches.merge('roles')).conflicts, []);

  const members = `SELECT member::regrole::text, grantor::regrole::text, admin_option, inherit_option, set_option
    FROM pg_auth_members WHERE roleid = 'payroll'::regrole AND pg_get_userbyid(member) NOT IN ('deputy', 'guest')
    ORDER BY 1, 2`;
  for (const sql of [
    'SELECT',
    'REVOKE payroll FROM leaver, CURRENT_USER',
    'SET ROLE lead; REVOKE payroll FROM temp',
    'REVOKE payroll FROM lead CASCADE',
  ]) {
    assert.equal(await rolledBack('main', `${sql}; ${members}`), await rolledBack('roles', `${sql}; ${members}`), sql);
  }
  const reads = `SELECT has_table_privilege('guest', 'wages', 'SELECT')`;
  assert.equal(await rolledBack('main', reads), 't');
  assert.equal(await rolledBack('main', `ALTER ROLE audit LOGIN; REVOKE payroll, audit FROM guest; ${reads}`), 'f');
});

test("a merge grants and revokes as the object's owner, even if another role has grant option", async () => {
  const objects = ['TABLE app."a ON b"', 'SEQUENCE app.s', 'FUNCTION app.f(int, text)', 'TYPE app.e', 'SCHEMA app'];
  const onEach = (statement: (object: string) => string): string => objects.map(statement).join('; ');
  await platform.psql(`CREATE ROLE older; CREATE ROLE app; CREATE ROLE reader; CREATE ROLE former;
    GRANT app TO CURRENT_USER WITH INHERIT FALSE; CREATE SCHEMA app AUTHORIZATION app; SET ROLE app;
    CREATE TABLE app."a ON b" (n int); CREATE SEQUENCE app.s; CREATE TYPE app.e AS ENUM ();
    CREATE FUNCTION app.f(int, text) RETURNS int RETURN 1;
    ${onEach((object) => `GRANT ALL ON ${object} TO older WITH GRANT OPTION; GRANT ALL ON ${object} TO former`)}`);
  await branches.create('grants');
  await branches.run(
    'grants',
    `SET ROLE app; ${onEach((object) => `GRANT ALL ON ${object} TO reader; REVOKE ALL ON ${object} FROM former`)};
     GRANT SELECT (n) ON app."a ON b" TO PUBLIC`,
  );
  assert.deepEqual((await branches.merge('grants')).conflicts, []);
  const privileges = `SELECT item::text FROM (SELECT relacl FROM pg_class UNION ALL SELECT proacl FROM pg_proc
      UNION ALL SELECT typacl FROM pg_type UNION ALL SELECT nspacl FROM pg_namespace
      UNION ALL SELECT attacl FROM pg_attribute) AS acls, unnest(relacl) AS item
    WHERE item::text ~ '/(app|older)$' ORDER BY 1`;
  assert.equal(await branches.run('main', privileges), await branches.run('grants', privileges));
});

test('a merge with a conflict adds no enum label', async () => {
  await platform.psql(`CREATE TYPE tier AS ENUM ('pro'); CREATE TABLE plans (id int PRIMARY KEY, price int);
    INSERT INTO plans VALUES (1, 10)`);
  await branches.create('labels');
  await branches.run(
    'labels',
    `ALTER TYPE tier RENAME VALUE 'pro' TO 'old'; ALTER TYPE tier ADD VALUE 'pro'; ALTER TYPE tier ADD VALUE 'plus';
     UPDATE plans SET price = 20`,
  );
  await platform.psql('UPDATE plans SET price = 30');
  assert.equal((await branches.merge('labels')).conflicts.length, 1);
  assert.equal(await platform.psql('SELECT enum_range(NULL::tier)'), '{pro}');
  assert.deepEqual((await branches.merge('labels', { prefer: 'ours' })).conflicts, []);
  assert.equal(await platform.psql('SELECT enum_range(NULL::tier)'), '{old,pro,plus}');
});

const key = (body: string): string =>
  `CREATE OR REPLACE FUNCTION s1.key(text) RETURNS text IMMUTABLE LANGUAGE sql AS $$ SELECT ${body} $$`;

/**
 * The SQL that creates the test's schema, `s1`. It has two difficulties for a merge. The owner of the tables cannot
 * create objects in the schema. Also, Postgres records no dependency of the table `members` on `key()`, because the
 * table calls it only through the body of a PL/pgSQL function.
 */
const DERIVED = `CREATE SCHEMA s1; CREATE ROLE clerk; GRANT clerk TO current_user; GRANT ALL ON SCHEMA s1 TO clerk;
  ALTER ROLE clerk SET search_path = s1; CREATE TYPE s1.tier AS ENUM ('pro'); ${key('lower($1)')};
  CREATE FUNCTION s1.as_clerk(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    IF current_user <> 'clerk' AND session_user <> 'stratadb_owner' THEN RAISE 'it runs as %', current_user; END IF;
    RETURN s1.key($1);
  END $$;
  CREATE FUNCTION s1.unqualified(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN as_clerk($1); END';
  SET ROLE clerk; SET search_path = s1;
  CREATE TABLE members (id int PRIMARY KEY, name text CHECK (unqualified(name) <> ''),
    key text GENERATED ALWAYS AS (unqualified(name)) STORED UNIQUE, EXCLUDE (as_clerk(name) WITH =));
  CREATE INDEX ON members (as_clerk(name)); INSERT INTO members VALUES (1, 'A.a');
  CREATE DOMAIN allowed AS text CHECK (key(VALUE) <> 'bb');
  CREATE TABLE parts (name allowed) PARTITION BY LIST (key(name));
  CREATE TABLE dotted PARTITION OF parts FOR VALUES IN ('a.a');
  CREATE TABLE plain PARTITION OF parts FOR VALUES IN ('aa');
  RESET ROLE; REVOKE CREATE ON SCHEMA s1 FROM clerk`;

test('a merge and its undo rebuild derived data, and open sessions use the new function', async () => {
  await platform.psql(DERIVED);
  await branches.create('derived');
  await branches.run(
    'derived',
    `${key(`replace(lower($1), '.', '')`)}; ALTER TYPE s1.tier RENAME VALUE 'pro' TO 'old';
      ALTER TYPE s1.tier ADD VALUE 'pro'`,
  );
  const session = await platform.connect();
  const insert = (name: string) => session.query('INSERT INTO s1.parts VALUES ($1)', [name]);
  const state = () =>
    platform.psql(
      `SELECT key, enum_range(NULL::s1.tier), (SELECT array_agg(tableoid::regclass) FROM s1.parts) FROM s1.members`,
    );
  await insert('A.a');

  assert.deepEqual((await branches.merge('derived')).conflicts, []);
  await insert('A.a');
  await assert.rejects(insert('B.b'), /violates check constraint "allowed_check"/);
  assert.equal(await state(), 'aa|{old,pro}|{s1.plain,s1.plain}');
  assert.deepEqual(await corruptIndexesOf(session), []);

  assert.deepEqual((await branches.merge('derived', { undo: true })).conflicts, []);
  assert.match(await state(), /^a\.a\|\{pro\b.*\}\|\{s1\.dotted,s1\.dotted\}$/);
  assert.deepEqual(await corruptIndexesOf(session), []);
  await session.end();
});
