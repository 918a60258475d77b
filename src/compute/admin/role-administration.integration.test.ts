import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { createOwnerGroup, OWNER_ROLE_OPTIONS } from './admin.ts';
import { repairGrantors } from './role-administration.ts';

/** SQL that creates test roles. The superuser is the grantor of every membership. */
const ROLES = `CREATE ROLE first ${OWNER_ROLE_OPTIONS}; CREATE ROLE second ${OWNER_ROLE_OPTIONS};
  CREATE ROLE payroll; CREATE ROLE lead; CREATE ROLE "Lea ""ver"; CREATE ROLE unmanaged;
  GRANT payroll TO first, lead WITH ADMIN OPTION; GRANT payroll, pg_monitor, unmanaged TO "Lea ""ver";
  GRANT lead TO second WITH ADMIN TRUE, INHERIT FALSE, SET FALSE`;

const PRIVILEGES = `SELECT member.rolname AS member, role.rolname AS role, kind
  FROM pg_roles AS member, pg_roles AS role, unnest('{USAGE,SET,MEMBER WITH ADMIN OPTION}'::text[]) AS kind
  WHERE member.oid >= 16384 AND pg_has_role(member.oid, role.oid, kind) ORDER BY 1, 2, 3`;

test('repairGrantors lets a project owner revoke role memberships, and changes no privilege', async () => {
  await using server = new VanillaPostgres(17);
  await server.initdb();
  await server.start({ fsync: 'off' });
  const client = await server.connect();
  const read = async (sql: string) => (await client.query<Record<string, unknown>>(sql)).rows;
  await createOwnerGroup(client, 17);
  await client.query(ROLES);
  const privileges = await read(PRIVILEGES);

  await repairGrantors(client);
  assert.deepEqual(await read(PRIVILEGES), privileges);
  const memberships = await read('TABLE pg_auth_members ORDER BY oid');
  await repairGrantors(client);
  assert.deepEqual(await read('TABLE pg_auth_members ORDER BY oid'), memberships);

  await client.query(`SET ROLE first; REVOKE payroll, pg_monitor FROM "Lea ""ver"; REVOKE payroll FROM lead, first`);
  const left = `SELECT pg_get_userbyid(roleid) AS role FROM pg_auth_members
    WHERE inherit_option AND (roleid = 'payroll'::regrole OR member = '"Lea ""ver"'::regrole)`;
  assert.deepEqual(await read(left), [{ role: 'unmanaged' }]);
});
