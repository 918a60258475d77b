/**
 * Finds the new objects that the application probably cannot use. Its roles are not known, so the neighbours of an
 * object stand for them: the older tables of its schema or, in a new schema, of the database. A role should have a
 * privilege if it has it on at least half of the neighbours that another role than the object's owner can use.
 */
import type { Client } from 'pg';
import type { MergeWarning } from '../api/row-comparison.ts';
import { FIRST_NORMAL_OID } from '../postgres/relation.ts';

const OBJECTS = `SELECT c.oid, relnamespace AS namespace, relowner AS owner, relkind::text AS kind
    FROM pg_class c WHERE c.oid >= ${FIRST_NORMAL_OID} AND relkind IN ('r', 'p', 'f', 'v', 'm', 'S')
      AND relpersistence <> 't' AND NOT relispartition
  UNION ALL SELECT oid, pronamespace, proowner, 'routine' FROM pg_proc
    WHERE oid >= ${FIRST_NORMAL_OID} AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)`;

/** The role that runs migrations need not use the application's tables. */
const OF_TOOLS = 'migrations(_lock)?$|^(ar_internal_metadata|flyway_schema_history|alembic_version)$';

const UNUSABLE = `WITH objects AS (
    SELECT o.*, o.oid IN (SELECT unnest($1::oid[])) AS is_old FROM (${OBJECTS}) o
      JOIN pg_namespace n ON n.oid = namespace
    WHERE nspname !~ '^(pg_|strata_)' AND o.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')),
  places AS (SELECT DISTINCT namespace, owner FROM objects WHERE NOT is_old),
  tables AS (SELECT * FROM objects WHERE is_old AND kind IN ('r', 'p')),
  grants AS (
    SELECT DISTINCT t.oid, namespace, grantee, privilege_type AS privilege
    FROM tables t JOIN pg_class c ON c.oid = t.oid, aclexplode(COALESCE(relacl, acldefault('r', relowner)))
    WHERE relname !~ '${OF_TOOLS}' AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE') AND grantee NOT IN (
      SELECT oid FROM pg_roles WHERE rolsuper OR rolname ~ '^(pg_|strata_)')),
  near AS (
    SELECT p.*, g.oid, grantee, privilege FROM places p JOIN grants g ON grantee <> p.owner
      AND (g.namespace = p.namespace OR p.namespace NOT IN (SELECT namespace FROM tables))),
  usual AS (
    SELECT namespace, owner, grantee, privilege,
      CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END::name AS role
    FROM near JOIN (SELECT namespace, owner, count(DISTINCT oid) AS total FROM near GROUP BY 1, 2) totals
      USING (namespace, owner)
    GROUP BY namespace, owner, grantee, privilege, total HAVING 2 * count(*) >= total),
  lacking AS (
    SELECT o.oid, kind, role, CASE
      WHEN NOT has_schema_privilege(role, namespace, 'USAGE') THEN 'USAGE on its schema'
      WHEN kind = 'routine' THEN CASE WHEN NOT has_function_privilege(role, o.oid, 'EXECUTE') THEN 'EXECUTE' END
      WHEN kind = 'S' THEN CASE WHEN privilege = 'INSERT' AND NOT has_sequence_privilege(role, o.oid, 'USAGE, UPDATE')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = o.oid AND deptype = 'i')
        THEN 'USAGE' END
      WHEN kind NOT IN ('r', 'p') AND privilege <> 'SELECT' THEN NULL
      WHEN NOT has_table_privilege(role, o.oid, privilege) THEN privilege
      WHEN EXISTS (SELECT FROM pg_class c, pg_roles r WHERE c.oid = o.oid AND r.oid = grantee AND relrowsecurity
          AND NOT rolbypassrls AND NOT pg_has_role(r.oid, relowner, 'USAGE')
          AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = c.oid))
        THEN 'a policy for row-level security' END AS lack
    FROM objects o JOIN usual USING (namespace, owner) WHERE NOT is_old)
  SELECT type, identity, role, pg_get_userbyid(owner) AS owner, string_agg(DISTINCT lack, ', ' ORDER BY lack) AS lacks
  FROM lacking JOIN objects USING (oid, kind),
    pg_identify_object(CASE kind WHEN 'routine' THEN 'pg_proc'::regclass ELSE 'pg_class'::regclass END, oid, 0)
  WHERE lack IS NOT NULL GROUP BY 1, 2, 3, 4 ORDER BY 2, 3`;

type Unusable = Readonly<Record<'type' | 'identity' | 'role' | 'owner' | 'lacks', string>>;

/** Returns the OIDs of the objects that `findUnusable` examines. */
export async function readObjectOids(client: Client): Promise<number[]> {
  return (await client.query<{ oid: number }>(`SELECT oid FROM (${OBJECTS}) o`)).rows.map(({ oid }) => oid);
}

export async function findUnusable(client: Client, oldOids: readonly number[]): Promise<MergeWarning[]> {
  const { rows } = await client.query<Unusable>(UNUSABLE, [oldOids]);
  return rows.map(({ type, identity, role, owner, lacks }) => ({
    kind: 'access',
    message:
      `role ${role} uses the neighbouring tables, but lacks ${lacks} for the new ${type} ${identity}, ` +
      `whose owner is ${owner}: add that to the migration, or run it as the role that owns those tables`,
  }));
}
