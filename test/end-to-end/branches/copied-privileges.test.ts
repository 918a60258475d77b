/** Tests that roles and privileges are preserved in a schema-only copy and after an upgrade from Postgres 16. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

const FIXTURE = `
  CREATE ROLE payroll; CREATE ROLE lead; CREATE ROLE leaver; CREATE ROLE "Odd ""name"; CREATE ROLE metrics;
  GRANT payroll TO leaver, "Odd ""name"; GRANT payroll TO lead WITH ADMIN TRUE, INHERIT FALSE;
  GRANT lead, payroll TO CURRENT_USER; GRANT pg_monitor TO metrics; GRANT pg_checkpoint TO strata_owner;
  ALTER ROLE leaver SET role = payroll;
  REVOKE CONNECT ON DATABASE stratadb FROM PUBLIC; GRANT CONNECT, CREATE ON DATABASE stratadb TO lead WITH GRANT OPTION;
  REVOKE TEMPORARY ON DATABASE stratadb FROM CURRENT_USER;
  GRANT CREATE ON SCHEMA public TO lead;
  SET ROLE lead;
  GRANT payroll TO leaver WITH SET FALSE; GRANT payroll TO metrics WITH INHERIT FALSE;
  GRANT CONNECT ON DATABASE stratadb TO leaver;
  CREATE TYPE span AS RANGE (subtype = float8); CREATE EXTENSION citext;
  RESET ROLE;
  REVOKE ALL ON DATABASE sealed FROM PUBLIC, CURRENT_USER`;

const STATEMENTS = [
  'RESET ROLE',
  'REVOKE payroll FROM leaver, "Odd ""name", CURRENT_USER',
  'REVOKE pg_monitor FROM metrics',
  'REVOKE payroll FROM lead',
  'REVOKE payroll FROM lead CASCADE',
  'SET ROLE lead; REVOKE payroll FROM leaver, metrics',
  'SET ROLE lead; REVOKE CONNECT ON DATABASE stratadb FROM leaver',
  'REVOKE CONNECT ON DATABASE stratadb FROM lead CASCADE',
  'GRANT CONNECT ON DATABASE sealed TO leaver',
  'DROP ROLE leaver',
  'DROP OWNED BY lead; DROP ROLE lead',
  'SET ROLE lead; ALTER TYPE span_multirange RENAME TO spans; DROP EXTENSION citext',
];

/**
 * Queries the role memberships, privileges and settings that the test compares between branches. Membership in
 * `pg_maintain` is left out, because project owners get it only on newer Postgres versions.
 */
const STATE = `
  SELECT concat_ws(' ', roleid::regrole, member::regrole, grantor::regrole, admin_option, inherit_option, set_option)
    FROM pg_auth_members WHERE member >= 16384 AND roleid::regrole::text <> 'pg_maintain' ORDER BY 1;
  SELECT datname, item::text FROM pg_database, unnest(datacl) AS item WHERE oid >= 16384 ORDER BY 1, 2;
  SELECT has_database_privilege('leaver', 'sealed', 'CONNECT');
  SELECT rolname, rolconfig FROM pg_roles WHERE rolname = 'leaver'`;

let platform: TestPlatform;
let expected: Record<string, string>;

async function effectsOn(branch: string): Promise<Record<string, string>> {
  const uri = (await platform.cli(['connection-string', branch])).stdout.trim();
  const effects: Record<string, string> = {};
  for (const sql of STATEMENTS) {
    effects[sql] = await platform.psql(`BEGIN; ${sql}; ${STATE}; ROLLBACK`, uri).catch((error: Error) => error.message);
  }
  return effects;
}

before(async () => {
  platform = await TestPlatform.start({ args: ['--pg-version', '16'] });
  await platform.psql('CREATE DATABASE sealed');
  await platform.psql(FIXTURE);
  expected = await effectsOn('main');
  assert.equal(
    new Set(Object.values(expected)).size,
    STATEMENTS.length - 1,
    'all but the last change the state or fail',
  );
});
after(() => platform?.destroy());

for (const [name, options, extent] of [
  ['schema-only', ['--schema-only'], {}],
  ['dump', ['--pg-version', '19'], {}],
  ['pg_upgrade', ['--pg-version', '17'], slow()],
] as const) {
  test(`a new branch made with the ${name} method keeps all grants, grantors and grant options`, extent, async () => {
    await platform.cli(['branches', 'create', name, ...options]);
    assert.deepEqual(await effectsOn(name), expected);
  });
}

test('an upgrade names the roles and databases whose settings the new version rejects', async () => {
  await platform.psql(`ALTER ROLE metrics SET escape_string_warning = off; ALTER ROLE metrics SET work_mem = '5MB';
    ALTER ROLE lead IN DATABASE sealed SET escape_string_warning = on;
    ALTER DATABASE sealed SET escape_string_warning = off`);
  const holders = ['database sealed', 'role metrics', 'role lead in database sealed'];
  const names = holders.map((holder) => `escape_string_warning of ${holder}`).join(', ');
  await assert.rejects(
    platform.cli(['branches', 'upgrade', 'main', '--to', '19', '--preview']),
    new RegExp(`Postgres 19 rejects settings \\(${names}\\): RESET`),
  );
});
