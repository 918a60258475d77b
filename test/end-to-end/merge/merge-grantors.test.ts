/**
 * Tests that a merge records the right grantors, so that its grants can be revoked in the target as in the source. Also
 * tests that a failed merge leaves nothing behind.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { TestPlatform } from '../../harness/platform.ts';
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
