/**
 * Lets project owners manage the roles of a cluster that was imported, or upgraded from Postgres 15.
 *
 * From 16 on, a role needs ADMIN on each role that it manages, and REVOKE removes only the grants of one grantor: the
 * nearest role with ADMIN whose privileges the current role has. Memberships that a superuser or an upgrade granted
 * have the platform's role as their grantor, so no owner could revoke them. They are granted again by the role that an
 * owner's REVOKE will use.
 *
 * That role is the owner group wherever possible, because then every owner can revoke. Otherwise each owner gets ADMIN
 * itself, and the first one is the grantor. Memberships cannot be circular, so no owner can manage its own members.
 */
import { type Client, DatabaseError, escapeIdentifier } from 'pg';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { OWNER_GROUP, SERVER_ROLES } from './admin.ts';

/** A query for the roles that are project owners. */
export const OWNERS = `SELECT oid, rolname FROM pg_roles
  WHERE rolcreaterole AND NOT rolsuper AND pg_has_role(oid, '${OWNER_GROUP}', 'MEMBER')`;

const GROUP = `'${OWNER_GROUP}'::regrole`;
const MEMBERSHIP_CYCLE = '0LP01';

/**
 * SQL that lists the Postgres roles that are project owners. They are sorted by how many other owner roles each is a
 * member of, highest first, because such an owner can manage more roles.
 */
const RANKED_OWNERS = `WITH owners AS (${OWNERS}) SELECT rolname AS name FROM owners AS owner
  ORDER BY (SELECT count(*) FROM owners WHERE pg_has_role(owner.oid, owners.oid, 'MEMBER')) DESC, oid`;

/**
 * Selects the role memberships that the bootstrap superuser (OID 10) granted and that should get a new grantor. Two
 * kinds must keep the superuser as grantor, and are excluded: a project owner's membership in the owner group, and that
 * group's memberships in predefined roles.
 */
const PLATFORM_GRANTS = `SELECT * FROM pg_auth_members
  WHERE grantor = 10 AND member >= ${FIRST_NORMAL_OID}
    AND NOT (roleid = ${GROUP} AND member IN (SELECT oid FROM (${OWNERS}) AS owners))
    AND NOT (member = ${GROUP} AND roleid < ${FIRST_NORMAL_OID})`;

/**
 * Selects the roles that project owners should manage. `suitsGroup` is true if ADMIN on the role can go to the owner
 * group instead of to each owner. That requires two conditions:
 *
 * - No other role has ADMIN on it. REVOKE acts as the nearest role with ADMIN in the membership graph, which might then
 *   not be the group.
 * - Every role that inherits from the group can act as an owner. Any other role would gain ADMIN too.
 */
const MANAGED_ROLES = `
  SELECT rolname AS name,
         NOT EXISTS (SELECT FROM pg_auth_members WHERE roleid = role.oid AND admin_option AND member <> ${GROUP})
         AND NOT EXISTS (SELECT FROM pg_roles AS other
           WHERE other.oid <> ${GROUP} AND pg_has_role(other.oid, ${GROUP}, 'USAGE')
             AND NOT other.rolsuper
             AND NOT EXISTS (SELECT FROM (${OWNERS}) AS owner WHERE pg_has_role(other.oid, owner.oid, 'SET'))
         ) AS "suitsGroup"
    FROM pg_roles AS role
   WHERE NOT rolsuper AND rolname <> ALL ($1)
     AND (oid IN (SELECT roleid FROM (${PLATFORM_GRANTS}) AS grants)
       OR oid <> ${GROUP} AND (oid >= ${FIRST_NORMAL_OID} OR pg_has_role(${GROUP}, oid, 'USAGE')))
   ORDER BY oid`;

/**
 * Selects the roles that can act as grantor for memberships in the role `$1`: those to which the platform granted ADMIN
 * on it. Project owners come first, and the owner group last.
 */
const ADMINS = `SELECT name FROM unnest(ARRAY(${RANKED_OWNERS}) || '${OWNER_GROUP}'::name)
    WITH ORDINALITY AS candidates (name, rank)
  WHERE EXISTS (SELECT FROM pg_auth_members
    WHERE roleid = $1::regrole AND pg_get_userbyid(member) = name AND grantor = 10 AND admin_option) ORDER BY rank`;

interface Membership {
  readonly role: string;
  readonly member: string;
  readonly admin: boolean;
  readonly inherit: boolean;
  readonly set: boolean;
}

/**
 * Grants project owners ADMIN on the existing Postgres roles, and lets them revoke the memberships in those roles.
 * Requires Postgres 16 or later. Safe to repeat after a crash.
 */
export async function letOwnersManageRoles(client: Client): Promise<void> {
  const memberships = await readPlatformGrants(client);
  const adminsByRole = await grantAdmin(client);
  for (const membership of memberships) {
    const admins = adminsByRole.get(membership.role) ?? [];
    if (admins.length > 0) await grantAgain(client, membership, admins);
  }
}

/**
 * Repairs role memberships that owners cannot revoke, on Postgres 16 or later. Their grantor is the platform's
 * superuser. Each membership is granted again by an owner that already has ADMIN on the role, so no role gains a
 * privilege.
 */
export async function repairGrantors(client: Client): Promise<void> {
  for (const membership of await readPlatformGrants(client)) {
    // Skip a role membership that has neither INHERIT nor SET, because its grantor need not be repaired. Postgres
    // itself grants such a membership to the creator of a role, with the superuser as the grantor.
    if (!membership.inherit && !membership.set) continue;
    const { rows } = await client.query<{ name: string }>(ADMINS, [escapeIdentifier(membership.role)]);
    if (rows.length === 0) continue;
    const admins = rows.map(({ name }) => name);
    await grantAgain(client, membership, admins).catch((error: unknown) => {
      // If granting the membership again fails, it keeps its grantor, and the compute still starts.
      if (!(error instanceof DatabaseError)) throw error;
    });
  }
}

async function readPlatformGrants(client: Client): Promise<Membership[]> {
  const { rows } = await client.query<Membership>(
    `SELECT pg_get_userbyid(roleid) AS role, pg_get_userbyid(member) AS member,
            admin_option AS admin, inherit_option AS inherit, set_option AS set
       FROM (${PLATFORM_GRANTS}) AS grants ORDER BY oid`,
  );
  return rows;
}

/**
 * Grants the ADMIN option on each role that project owners should manage, either to the owner group or to the
 * individual owners. Returns a map from each managed role to the roles that received the option.
 */
async function grantAdmin(client: Client): Promise<Map<string, string[]>> {
  const { rows: owners } = await client.query<{ name: string }>(RANKED_OWNERS);
  const { rows: roles } = await client.query<{ name: string; suitsGroup: boolean }>(MANAGED_ROLES, [
    [...SERVER_ROLES, 'pg_database_owner'],
  ]);
  const adminsByRole = new Map(roles.map(({ name }) => [name, [] as string[]]));
  for (const admin of [OWNER_GROUP, ...owners.map(({ name }) => name)]) {
    for (const { name, suitsGroup } of roles) {
      const admins = adminsByRole.get(name)!;
      const isWanted = admin === OWNER_GROUP ? suitsGroup : !admins.includes(OWNER_GROUP);
      if (!isWanted) continue;
      // If this GRANT creates the role membership, give it only the ADMIN option, without INHERIT and SET. If the
      // membership exists, leave its INHERIT and SET options unchanged.
      const others = (await findGrant(client, name, admin)) === undefined ? ', INHERIT FALSE, SET FALSE' : '';
      if (await grantUnlessCircular(client, name, admin, `WITH ADMIN TRUE${others}`)) admins.push(admin);
    }
  }
  return adminsByRole;
}

/** Grants `role` to `member`. Returns false, and grants nothing, if the membership would be circular. */
export async function grantUnlessCircular(
  client: Client,
  role: string,
  member: string,
  options = '',
): Promise<boolean> {
  try {
    await client.query(`GRANT ${escapeIdentifier(role)} TO ${escapeIdentifier(member)} ${options}`);
    return true;
  } catch (error) {
    if (error instanceof DatabaseError && error.code === MEMBERSHIP_CYCLE) return false;
    throw error;
  }
}

/**
 * Changes the grantor of a role membership from the platform's superuser to `admins[0]`, so that project owners can
 * revoke it. `admins` lists the roles that have the ADMIN option on the granted role.
 *
 * A member that is itself in `admins` is a special case. The superuser remains the grantor of its ADMIN option, and the
 * member becomes the grantor of its own INHERIT and SET options.
 */
async function grantAgain(client: Client, membership: Membership, admins: readonly string[]): Promise<void> {
  const isAdmin = admins.includes(membership.member);
  if (isAdmin && !membership.inherit && !membership.set) return;
  const grantor = isAdmin ? membership.member : admins[0]!;
  const existing = await findGrant(client, membership.role, membership.member, grantor);
  const options = (isAdmin ? (['inherit', 'set'] as const) : (['admin', 'inherit', 'set'] as const))
    .map((option) => `${option} ${membership[option] || existing?.[option] === true}`)
    .join(', ');
  const [role, member] = [escapeIdentifier(membership.role), escapeIdentifier(membership.member)];
  // The statements are sent as one string, so that they run in one transaction.
  await client.query(
    `GRANT ${role} TO ${member} WITH ${options} GRANTED BY ${escapeIdentifier(grantor)};
     ${isAdmin ? `GRANT ${role} TO ${member} WITH INHERIT FALSE, SET FALSE` : `REVOKE ${role} FROM ${member}`}`,
  );
}

/**
 * Returns the ADMIN, INHERIT and SET options with which `grantor` granted the Postgres role `role` to `member`, or
 * undefined if it did not. `grantor` defaults to the platform's superuser.
 */
async function findGrant(client: Client, role: string, member: string, grantor?: string) {
  const { rows } = await client.query<Omit<Membership, 'role' | 'member'>>(
    `SELECT admin_option AS admin, inherit_option AS inherit, set_option AS set FROM pg_auth_members
      WHERE roleid = $1::regrole AND member = $2::regrole AND grantor = coalesce($3::regrole::oid, 10)`,
    [escapeIdentifier(role), escapeIdentifier(member), grantor === undefined ? null : escapeIdentifier(grantor)],
  );
  return rows[0];
}
