/**
 * Compares role management before and after an upgrade from Postgres 15, whose rules for it differ from those of later
 * versions. Project owners must either keep their ability to manage roles, or be warned by the upgrade.
 */
import type { TestPlatform } from '../../harness/platform.ts';

/** Needs the role `second`, which the API creates as another project owner. */
export const ROLES = `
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

/** Returns the privileges after each statement. The connection strings are those of the two project owners. */
export async function roleEffects(platform: TestPlatform, firstUri: string, secondUri: string): Promise<string[]> {
  const effectOf = (sql: string, uri: string) => platform.psql(`BEGIN; ${sql}; ${STATE}; ROLLBACK`, uri);
  const effects: string[] = [];
  for (const sql of STATEMENTS) effects.push(await effectOf(sql, firstUri));
  return [...effects, await effectOf('REVOKE payroll FROM leaver; REVOKE pg_monitor FROM leaver', secondUri)];
}
