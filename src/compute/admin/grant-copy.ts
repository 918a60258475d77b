/**
 * Copies the grants that pg_dump omits: role memberships, and privileges on databases and configuration parameters.
 *
 * Each copied grant keeps its grantor, because REVOKE removes only the grants of one grantor. GRANT statements could
 * reproduce the grantors only if run in a suitable order, and not at all if a grantor has since lost its ADMIN or grant
 * option. Database privileges, and memberships whose grantor matters, are therefore written directly to the system
 * catalogs.
 */
import { type Client, escapeIdentifier } from 'pg';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { OWNER_GROUP } from './admin.ts';

interface Membership {
  readonly role: string;
  readonly member: string;
  /**
   * The role that granted the membership. Null if the grantor is the platform's superuser. Always null before Postgres
   * 16, where the grantor has no effect.
   */
  readonly grantor: string | null;
  readonly admin: boolean;
  /** The membership's INHERIT option. Null before Postgres 16. */
  readonly inherit: boolean | null;
  readonly set: boolean | null;
}

const MEMBERSHIPS = `
  SELECT pg_get_userbyid(roleid) AS role, pg_get_userbyid(member) AS member, admin_option AS admin, inherit, set,
         CASE WHEN grantor <> 10 AND set IS NOT NULL THEN pg_get_userbyid(grantor) END AS grantor
    FROM pg_auth_members AS m,
         LATERAL (SELECT (to_jsonb(m) -> 'inherit_option')::boolean AS inherit,
                         (to_jsonb(m) -> 'set_option')::boolean AS set) AS options
   WHERE member >= ${FIRST_NORMAL_OID} ORDER BY roleid, member`;

const INSERT_MEMBERSHIP = `
  WITH inserted AS (
    INSERT INTO pg_auth_members (oid, roleid, member, grantor, admin_option, inherit_option, set_option)
    VALUES (pg_nextoid('pg_auth_members', 'oid', 'pg_auth_members_oid_index'),
            $1::regrole, $2::regrole, $3::regrole, $4, $5, $6)
    RETURNING oid, grantor
  )
  INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  SELECT 0, 'pg_auth_members'::regclass, oid, 0, 'pg_authid'::regclass, grantor, 'a' FROM inserted`;

const SET_DATABASE_ACL = `
  WITH updated AS (UPDATE pg_database SET datacl = $2::aclitem[] WHERE datname = $1 RETURNING oid, datdba, datacl),
  deleted AS (
    DELETE FROM pg_shdepend USING updated WHERE classid = 'pg_database'::regclass AND objid = oid AND deptype = 'a'
  )
  INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
  SELECT DISTINCT 0::oid, 'pg_database'::regclass, oid, 0, 'pg_authid'::regclass, role, 'a'::"char"
    FROM updated, aclexplode(datacl), unnest(ARRAY[grantor, grantee]) AS role
   WHERE role >= ${FIRST_NORMAL_OID} AND role <> datdba`;

/**
 * Selects the GRANT … ON PARAMETER statements that reproduce a cluster's privileges on configuration parameters. Only
 * imported clusters have such privileges. Each statement comes after the one that gives its grantor the grant option.
 */
const PARAMETER_GRANTS = `
  SELECT parname AS name,
         format('SET LOCAL ROLE %s; GRANT %s ON PARAMETER %I TO %s %s', grantor::regrole, privilege_type, parname,
                coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
                CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END) AS sql
    FROM pg_parameter_acl, aclexplode(paracl) WITH ORDINALITY
   WHERE grantee NOT IN (10, '${OWNER_GROUP}'::regrole) OR is_grantable ORDER BY parname, ordinality`;

/** Copies role memberships. The target cluster must already have all roles of the source. */
export async function copyMemberships(source: Client, target: Client): Promise<void> {
  for (const { role, member, grantor, admin, inherit, set } of (await source.query<Membership>(MEMBERSHIPS)).rows) {
    const names = [escapeIdentifier(role), escapeIdentifier(member)];
    if (grantor !== null) {
      await target.query(INSERT_MEMBERSHIP, [...names, escapeIdentifier(grantor), admin, inherit, set]);
    } else if (set !== null) {
      await target.query(`GRANT ${names.join(' TO ')} WITH ADMIN ${admin}, INHERIT ${inherit}, SET ${set}`);
    } else {
      await target.query(`GRANT ${names.join(' TO ')}${admin ? ' WITH ADMIN OPTION' : ''}`);
    }
  }
}

/** Copies the privileges on a database. The target database must have the same owner as the source. */
export async function copyDatabasePrivileges(source: Client, target: Client, database: string): Promise<void> {
  const { rows } = await source.query<{ acl: string | null; owner: string }>(
    'SELECT datacl::text AS acl, datdba::regrole::text AS owner FROM pg_database WHERE datname = $1',
    [database],
  );
  const { acl, owner } = rows[0]!;
  // An empty ACL cannot be written directly, because Postgres rejects the zero-dimensional array '{}' as an ACL. Set
  // the default ACL instead, and then revoke its privileges.
  await target.query(SET_DATABASE_ACL, [database, acl === '{}' ? null : acl]);
  if (acl === '{}') await target.query(`REVOKE ALL ON DATABASE ${escapeIdentifier(database)} FROM PUBLIC, ${owner}`);
}

/**
 * Copies the privileges on configuration parameters from one Postgres cluster to another. Skips parameters that the
 * target's Postgres version has removed.
 */
export async function copyParameterPrivileges(source: Client, target: Client): Promise<void> {
  for (const { name, sql } of (await source.query<{ name: string; sql: string }>(PARAMETER_GRANTS)).rows) {
    const known = await target.query('SELECT WHERE current_setting($1, true) IS NOT NULL', [name]);
    if (name.includes('.') || known.rowCount === 1) await target.query(sql);
  }
}
