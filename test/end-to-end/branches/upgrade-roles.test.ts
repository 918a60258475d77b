/**
 * Tests role management after an upgrade from Postgres 15, whose rules for it differ from those of Postgres 16 and
 * later. Project owners must either keep their ability to manage roles, or be warned by the upgrade.
 */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

const FIXTURE = `
  CREATE ROLE deputy; CREATE ROLE payroll; CREATE ROLE team; CREATE ROLE lead; CREATE ROLE leaver;
  CREATE ROLE "No ""heir" NOINHERIT;
  GRANT payroll, pg_monitor, pg_read_all_stats TO leaver; GRANT payroll TO "No ""heir", CURRENT_USER;
  GRANT team TO lead WITH ADMIN OPTION; GRANT team TO leaver, CURRENT_USER; GRANT second TO deputy;
  CREATE ROLE deployer; GRANT stratadb_owner TO deployer;
  CREATE TYPE span AS RANGE (subtype = float8)`;

const STATEMENTS = [
  'SELECT',
  'REVOKE payroll FROM leaver, "No ""heir"',
  'REVOKE pg_monitor, pg_read_all_stats, team FROM leaver; REVOKE second FROM deputy',
  'REVOKE payroll, team FROM stratadb_owner',
  'REVOKE team FROM lead',
  'GRANT pg_read_all_settings, team TO payroll',
  'ALTER ROLE second NOLOGIN; DROP ROLE leaver, team',
  'ALTER TYPE span_multirange RENAME TO spans',
];

/**
 * Lists, for each role, the other roles whose privileges it has. The test compares this rather than role membership.
 * From Postgres 16 on, project owners have additional memberships that give them no privileges.
 */
const STATE = `SELECT member.rolname, role.rolname FROM pg_roles AS member, pg_roles AS role
  WHERE member.oid >= 16384 AND role.rolname NOT IN ('pg_maintain', 'pg_create_subscription')
    AND pg_has_role(member.oid, role.oid, CASE WHEN member.rolinherit THEN 'USAGE' ELSE 'MEMBER' END) ORDER BY 1, 2`;

let platform: TestPlatform;
let expected: string[];

const uriOf = async (...args: string[]) => (await platform.cli(['connection-string', ...args])).stdout.trim();
const effectOf = (sql: string, uri: string) => platform.psql(`BEGIN; ${sql}; ${STATE}; ROLLBACK`, uri);

async function effectsOn(branch: string): Promise<string[]> {
  const [first, second] = [await uriOf(branch), await uriOf(branch, '--role', 'second')];
  const effects: string[] = [];
  for (const sql of STATEMENTS) effects.push(await effectOf(sql, first));
  return [...effects, await effectOf('REVOKE payroll FROM leaver; REVOKE pg_monitor FROM leaver', second)];
}

before(async () => {
  platform = await TestPlatform.start({ args: ['--pg-version', '15'] });
  await platform.cli(['roles', 'create', 'second']);
  await platform.psql(FIXTURE);
  expected = await effectsOn('main');
});
after(() => platform?.destroy());

for (const [name, version, extent] of [
  ['pg_upgrade', '16', {}],
  ['dump', '19', slow()],
] as const) {
  test(`after a major upgrade by ${name}, project owners can still manage roles`, extent, async () => {
    const { stdout } = await platform.cli(['branches', 'create', name, '--pg-version', version]);
    assert.match(stdout, /its members \(deployer in stratadb_owner, deputy in second\)/);
    assert.deepEqual(await effectsOn(name), expected);
  });
}

test('an upgrade preview names the roles that will lose the right to manage other roles', async () => {
  const { stderr } = await platform.cli(['branches', 'upgrade', 'main', '--to', '17', '--preview']);
  assert.match(stderr, /its members \(deployer in stratadb_owner, deputy in second\)[^]*not project owners \(lead\)/);
});

test('an upgrade gives no ADMIN option to a member of strata_owner that lacks CREATEROLE', async () => {
  await platform.psql('CREATE ROLE reader; GRANT strata_owner TO reader; GRANT reader TO CURRENT_USER');
  await platform.cli(['branches', 'create', 'readers', '--pg-version', '17', '--upgrade-method', 'dump']);
  const uri = await uriOf('readers');
  await assert.rejects(platform.psql('SET ROLE reader; GRANT payroll TO reader', uri), /permission denied/);
  const revoke = `REVOKE strata_owner FROM reader; REVOKE payroll FROM leaver;
    SELECT pg_has_role('reader', 'strata_owner', 'MEMBER'), pg_has_role('leaver', 'payroll', 'USAGE')`;
  assert.equal(await platform.psql(revoke, uri), 'f|f');
});
