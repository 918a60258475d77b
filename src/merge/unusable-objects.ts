/**
 * Finds the new objects that the application probably cannot use. Its roles are not known, so the neighbours of an
 * object stand for them: the older tables of its schema or, in a new schema, of the database. A role should have a
 * privilege if it has it on at least half of the neighbours that another role than the object's owner can use. A view
 * also has the older views as neighbours. A recreated object should keep the privileges of the one that it replaces.
 */
import type { Client } from 'pg';
import type { MergeWarning } from '../api/row-comparison.ts';
import { FIRST_NORMAL_OID } from '../postgres/relation.ts';
import { readCells } from './core/tables.ts';

const OBJECTS = `SELECT c.oid, relnamespace AS namespace, relowner AS owner, relkind::text AS kind,
      relname AS name
    FROM pg_class c WHERE c.oid >= ${FIRST_NORMAL_OID} AND relkind IN ('r', 'p', 'f', 'v', 'm', 'S')
      AND relpersistence <> 't' AND NOT relispartition
  UNION ALL SELECT oid, pronamespace, proowner, 'routine', proname FROM pg_proc
    WHERE oid >= ${FIRST_NORMAL_OID} AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)`;

/** The role that runs migrations need not use the application's tables. */
const OF_TOOLS = 'migrations(_lock)?$|^(ar_internal_metadata|flyway_schema_history|alembic_version)$';

const PRIVILEGES = `('SELECT', 'INSERT', 'UPDATE', 'DELETE')`;
const SPECIAL_ROLES = `(SELECT oid FROM pg_roles WHERE rolsuper OR rolname ~ '^(pg_|strata_)')`;

/** True if row-level security denies `privilege` on all rows of the table `c` to `grantee`. */
const LACKS_POLICY = `(c.relrowsecurity
    AND NOT EXISTS (SELECT FROM pg_roles r WHERE r.oid = grantee
      AND (rolbypassrls OR NOT c.relforcerowsecurity AND pg_has_role(r.oid, c.relowner, 'USAGE')))
    AND NOT EXISTS (SELECT FROM pg_policy, unnest(polroles) AS named WHERE polrelid = c.oid AND polpermissive
      AND polcmd::text IN ('*', translate(left(privilege, 1), 'SIUD', 'rawd'))
      AND CASE WHEN 0 IN (named, grantee) THEN true ELSE pg_has_role(grantee, named, 'USAGE') END))`;

/** What each role can do with each table and view. */
const GRANTS = `SELECT DISTINCT c.oid, relnamespace AS namespace, relname AS name, relkind IN ('v', 'm') AS is_view,
      grantee, privilege
    FROM pg_class c, aclexplode(COALESCE(relacl, acldefault('r', relowner))) AS acl (grantor, grantee, privilege)
    WHERE c.oid >= ${FIRST_NORMAL_OID} AND relkind IN ('r', 'p', 'v', 'm') AND NOT relispartition
      AND privilege IN ${PRIVILEGES} AND (relkind IN ('r', 'p') OR privilege = 'SELECT' OR grantee <> relowner)
      AND grantee NOT IN ${SPECIAL_ROLES} AND NOT ${LACKS_POLICY}`;

const OIDS = `SELECT ARRAY(SELECT oid FROM (${OBJECTS}) o) AS oids`;
const NEW_NAMES = `SELECT DISTINCT name FROM (${OBJECTS}) o WHERE oid NOT IN (SELECT unnest($1::oid[]))`;

/** The privileges of the objects whose names are in `$1`, as JSON. NULL selects all objects. */
const FORMER = `SELECT COALESCE(json_agg(g), '[]') FROM (
    SELECT format('%I.%I', nspname, name) AS identity, grantee, array_agg(privilege) AS privileges
      FROM (${GRANTS}) g JOIN pg_namespace n ON n.oid = namespace
      WHERE $1::name[] IS NULL OR name = ANY ($1) GROUP BY 1, 2
    UNION ALL SELECT (pg_identify_object('pg_proc'::regclass, oid, 0)).identity, grantee, '{EXECUTE}'
      FROM pg_proc, aclexplode(proacl)
      WHERE oid >= ${FIRST_NORMAL_OID} AND ($1 IS NULL OR proname = ANY ($1)) AND grantee NOT IN (0, proowner)
        AND grantee NOT IN ${SPECIAL_ROLES}) g`;

const UNUSABLE = `WITH objects AS (
    SELECT o.*, o.oid IN (SELECT unnest($1::oid[])) AS is_old FROM (${OBJECTS}) o
      JOIN pg_namespace n ON n.oid = namespace
    WHERE nspname !~ '^(pg_|strata_)' AND o.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')),
  added AS MATERIALIZED (
    SELECT o.*, type, identity FROM objects o,
      pg_identify_object(CASE kind WHEN 'routine' THEN 'pg_proc'::regclass ELSE 'pg_class'::regclass END, oid, 0)
    WHERE NOT is_old),
  places AS (SELECT DISTINCT namespace, owner FROM added),
  neighbours AS (SELECT * FROM objects WHERE is_old AND kind IN ('r', 'p', 'v', 'm')),
  former AS (SELECT * FROM json_to_recordset($2) AS former (identity text, grantee oid, privileges text[])),
  inhabited AS (SELECT namespace FROM neighbours UNION SELECT namespace FROM added JOIN former USING (identity)),
  grants AS (SELECT * FROM (${GRANTS}) g WHERE name !~ '${OF_TOOLS}' AND oid IN (SELECT oid FROM neighbours)
    AND (namespace = ANY (ARRAY(SELECT namespace FROM places))
      OR EXISTS (SELECT FROM places WHERE namespace NOT IN (TABLE inhabited)))),
  near AS (
    SELECT p.*, g.oid, is_view, grantee, privilege FROM places p JOIN grants g ON grantee <> p.owner
      AND (g.namespace = p.namespace OR NOT is_view AND p.namespace NOT IN (TABLE inhabited))),
  usual AS (
    SELECT namespace, owner, is_view, grantee, privilege FROM near
      JOIN (SELECT namespace, owner, is_view, count(DISTINCT oid) AS total FROM near GROUP BY 1, 2, 3) totals
      USING (namespace, owner, is_view)
    GROUP BY namespace, owner, is_view, grantee, privilege, total HAVING 2 * count(*) >= total),
  needed AS (
    SELECT added.*, grantee, privilege, false AS is_former FROM added JOIN usual USING (namespace, owner)
      WHERE CASE WHEN kind IN ('r', 'p', 'S') THEN NOT is_view
        ELSE privilege = 'SELECT' AND (kind IN ('v', 'm') OR NOT is_view) END
    UNION ALL SELECT added.*, grantee, privilege, true FROM added JOIN former USING (identity),
        unnest(privileges) AS privilege
      WHERE grantee <> owner AND (grantee = 0 OR grantee IN (SELECT oid FROM pg_roles))),
  lacking AS (
    SELECT type, identity, owner, role, is_former, CASE
      WHEN NOT has_schema_privilege(role, namespace, 'USAGE') THEN 'USAGE on its schema'
      WHEN kind = 'routine' THEN CASE WHEN NOT has_function_privilege(role, o.oid, 'EXECUTE') THEN 'EXECUTE' END
      WHEN kind = 'S' THEN CASE WHEN privilege = 'INSERT' AND NOT has_sequence_privilege(role, o.oid, 'USAGE, UPDATE')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = o.oid AND deptype = 'i')
        THEN 'USAGE' END
      WHEN NOT has_table_privilege(role, o.oid, privilege) THEN privilege
      WHEN EXISTS (SELECT FROM pg_class c WHERE c.oid = o.oid AND ${LACKS_POLICY})
        THEN 'a row-level security policy for ' || privilege END AS lack
    FROM needed o, LATERAL (SELECT CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END::name) r (role))
  SELECT type, identity, role, pg_get_userbyid(owner) AS owner, string_agg(DISTINCT lack, ', ' ORDER BY lack) AS lacks,
    CASE WHEN bool_or(is_former) THEN 'the replaced ' || type ELSE 'the neighbouring tables or views' END AS used
  FROM lacking WHERE lack IS NOT NULL GROUP BY 1, 2, 3, 4 ORDER BY 2, 3`;

type Unusable = Readonly<Record<'type' | 'identity' | 'role' | 'owner' | 'lacks' | 'used', string>>;

/** The objects that `findUnusable` examines, and their privileges as JSON. */
interface OldObjects {
  readonly oids: readonly number[];
  readonly grants: string;
}

/** If the session `later` already sees the new objects, only the privileges of their namesakes are read. */
export async function readOldObjects(client: Client, later?: Client): Promise<OldObjects> {
  const { oids } = (await client.query<Pick<OldObjects, 'oids'>>(OIDS)).rows[0]!;
  const names = later && (await readCells(later, NEW_NAMES, [oids])).flat();
  return { oids, grants: (await readCells(client, FORMER, [names]))[0]![0]! };
}

export async function findUnusable(client: Client, { oids, grants }: OldObjects): Promise<MergeWarning[]> {
  const { rows } = await client.query<Unusable>(UNUSABLE, [oids, grants]);
  return rows.map(({ type, identity, role, owner, lacks, used }) => ({
    kind: 'access',
    message:
      `role ${role} uses ${used}, but lacks ${lacks} for the new ${type} ${identity}, ` +
      `whose owner is ${owner}: add that to the migration, or run it as the role that owns the other objects`,
  }));
}
