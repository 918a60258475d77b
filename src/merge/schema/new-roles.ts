/**
 * Creates a Postgres role in the merge's target if only the source has it, and it owns a merged object or has
 * privileges on one. Only the role's name and members are copied. It cannot log in, and has no privileges beyond the
 * merged ones.
 */
import type { FactBase } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { quoteName } from '../../postgres/sql-text.ts';
import type { Sides } from './merge-facts.ts';

/** Before Postgres 16, `admin` is the only option of a role membership, and its grantor has no effect. */
interface Membership {
  readonly member: string;
  /** The name of the role that granted the membership. Null if Strata's own superuser role granted it. */
  readonly grantor: string | null;
  readonly admin: boolean;
  readonly inherit: boolean | null;
  readonly set: boolean | null;
}

/**
 * Selects the members of the role `$1` in the merge's source, so that they can be copied to the target. `$2` lists the
 * roles that exist in the target. The role that created `$1` has ADMIN on it. If the target lacks that role, ADMIN goes
 * to that role's own creator instead.
 */
const MEMBERSHIPS = `WITH RECURSIVE memberships AS (
    SELECT pg_get_userbyid(roleid) AS role, pg_get_userbyid(member) AS member, admin_option AS admin, inherit, set,
        CASE WHEN grantor <> 10 AND set IS NOT NULL THEN pg_get_userbyid(grantor) END AS grantor
      FROM pg_auth_members m, LATERAL (SELECT (to_jsonb(m) -> 'inherit_option')::bool AS inherit,
        (to_jsonb(m) -> 'set_option')::bool AS set) AS options),
  reached AS (
    SELECT member, grantor, admin, inherit, set FROM memberships WHERE role = $1
    UNION SELECT m.member, NULL, true, false, false FROM reached r JOIN memberships m ON m.role = r.member
      WHERE r.member <> ALL ($2) AND r.admin AND r.grantor IS NULL AND m.admin AND m.grantor IS NULL
        AND m.set IS NOT NULL)
  SELECT * FROM reached WHERE member = ANY ($2) ORDER BY member, grantor`;

export function rolesIn(facts: FactBase): string[] {
  return facts.facts().flatMap(({ id }) => (id.kind === 'role' ? [id.name] : []));
}

/**
 * Returns the roles that the source created and the target lacks. Returns none if a role of the merge base is missing
 * from the source but still in the target. The source may have renamed that role, and creating the new name would
 * transfer the old role's objects to a separate role.
 */
export function newRoles({ base, theirs, ours }: Sides): string[] {
  const [was, is, here] = [base, theirs, ours].map((facts) => new Set(rolesIn(facts)));
  if ([...was!].some((name) => here!.has(name) && !is!.has(name))) return [];
  return [...is!].filter((name) => !was!.has(name) && !here!.has(name));
}

/** Returns SQL that creates the role, to run as superuser in one transaction. `present` lists the target's roles. */
export async function creationOf(theirs: Client, role: string, present: readonly string[]): Promise<string> {
  const { rows } = await theirs.query<Membership>(MEMBERSHIPS, [role, present]);
  const byPair = Map.groupBy(inGrantOrder(rows), ({ member, grantor }) => JSON.stringify([member, grantor]));
  const grants = Array.from(byPair.values(), (same) => {
    const { member, grantor, set } = same[0]!;
    const has = (option: 'admin' | 'inherit' | 'set'): boolean => same.some((each) => each[option]);
    const grant = `GRANT ${quoteName(role)} TO ${quoteName(member)}`;
    if (set === null) return has('admin') ? `${grant} WITH ADMIN OPTION` : grant;
    const options = `ADMIN ${has('admin')}, INHERIT ${has('inherit')}, SET ${has('set')}`;
    return `${grant} WITH ${options}${grantor === null ? '' : ` GRANTED BY ${quoteName(grantor)}`}`;
  });
  return [`CREATE ROLE ${quoteName(role)}`, ...grants].join('; ');
}

/**
 * Orders a new role's memberships so that each can be granted by its original grantor. A grantor needs ADMIN first, so
 * the membership that gives it ADMIN comes earlier. If the target lacks the grantor, the new role's creator takes its
 * place.
 *
 * Preserving the grantor matters because a role's REVOKE removes only the memberships that this role granted.
 */
function inGrantOrder(memberships: readonly Membership[]): Membership[] {
  const ordered = new Set(memberships.filter(({ grantor }) => grantor === null));
  const creator = [...ordered].find(({ admin }) => admin)?.member ?? null;
  // Iterating over a Set also visits the elements added meanwhile, so this loop follows chains of grants.
  for (const { member, admin } of ordered) {
    for (const each of memberships) if (admin && each.grantor === member) ordered.add(each);
  }
  const others = memberships
    .filter((each) => !ordered.has(each))
    .map((each) => ({ ...each, grantor: creator, admin: each.admin && each.member !== creator }));
  return [...ordered, ...others];
}

export function noteOnRole(role: string): string {
  return (
    `role ${quoteName(role)} is created in the target branch without login or role memberships: ` +
    'set its password and grant what it needs'
  );
}
