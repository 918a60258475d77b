/**
 * Describes the roles, owners and privileges of a database by name, in the same form on every server from Postgres 13
 * on. Any role can run these queries, and they lock no user table. The search path must have no user schema.
 */
import type { Client } from 'pg';
import { list } from '../../postgres/catalog/query.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { arrayLiteral, digestSql, IS_EXPIRED } from '../../postgres/sql-text.ts';

export type Query = <Row>(sql: string) => Promise<Row[]>;

/** The name of PUBLIC in grants and policies. No role can have it. */
export const PUBLIC = 'public';
export const THIS_DATABASE = '(SELECT oid FROM pg_database WHERE datname = current_database())';

export interface Role {
  readonly oid: number;
  readonly name: string;
  readonly isSuperuser: boolean;
  readonly inherits: boolean;
  readonly createsRoles: boolean;
  readonly createsDatabases: boolean;
  readonly canLogIn: boolean;
  readonly replicates: boolean;
  readonly bypassesPolicies: boolean;
  readonly connectionLimit: number;
  readonly validUntil: string;
  readonly isExpired: boolean;
}

export interface Membership {
  readonly role: string;
  readonly member: string;
  /** Null for the bootstrap superuser, and before Postgres 16, where the grantor has no effect. */
  readonly grantor: string | null;
  readonly admin: boolean;
  readonly inherit: boolean;
  readonly set: boolean;
}

export interface RoleSetting {
  readonly role: string;
  readonly isInDatabase: boolean;
  /** `name=value`. The value can be a secret. */
  readonly config: string;
}

export interface Roles {
  readonly major: number;
  readonly database: string;
  /** The role that has logged in to read this. */
  readonly user: string;
  /** All roles but the predefined ones. */
  readonly roles: readonly Role[];
  readonly memberships: readonly Membership[];
  readonly settings: readonly RoleSetting[];
}

export interface Grant {
  readonly grantee: string;
  readonly grantor: string;
  readonly privilege: string;
  readonly isGrantable: boolean;
}
export type Acl = readonly Grant[];

export interface OwnedObject {
  readonly catalog: CatalogName;
  readonly oid: number;
  /** The kind and the qualified name, such as `table public.orders`. */
  readonly name: string;
  readonly owner: string;
  readonly isInExtension: boolean;
  readonly acl: Acl;
  /** The privileges with which Postgres or the extension created the object. */
  readonly initial: Acl;
  readonly columns: readonly { readonly name: string; readonly acl: Acl }[];
}

export interface DefaultPrivileges {
  readonly role: string;
  readonly schema: string | null;
  /** `defaclobjtype`. */
  readonly kind: string;
  readonly acl: Acl;
}

export interface Objects {
  readonly owned: readonly OwnedObject[];
  readonly defaults: readonly DefaultPrivileges[];
  readonly policies: readonly { readonly oid: number; readonly name: string; readonly roles: readonly string[] }[];
  readonly parameters: readonly { readonly name: string; readonly acl: Acl }[];
  readonly schemas: readonly string[];
}

/** The large objects that have the same owner and privileges. */
export interface LargeObjects {
  readonly owner: string;
  readonly acl: Acl;
  readonly oids: readonly number[];
}

export interface Privileges extends Roles, Objects {
  /** The superusers that own SECURITY DEFINER functions. */
  readonly definers: readonly string[];
  readonly largeObjects: readonly LargeObjects[];
}

interface CatalogForm {
  /** The beginning of the names of the catalog's columns. */
  readonly prefix: string;
  /** If the objects have privileges, the first argument of `acldefault`. */
  readonly kind?: string;
  readonly isGlobal?: true;
  readonly where?: string;
}

const IS_NEW = `o.oid >= ${FIRST_NORMAL_OID}`;
const FORMS = {
  pg_database: { prefix: 'dat', kind: `'d'`, isGlobal: true, where: 'datname = current_database()' },
  pg_namespace: { prefix: 'nsp', kind: `'n'`, isGlobal: true, where: 'o.oid IN (SELECT oid FROM schemas)' },
  pg_language: { prefix: 'lan', kind: `'l'`, isGlobal: true, where: 'lanpltrusted' },
  pg_foreign_data_wrapper: { prefix: 'fdw', kind: `'F'`, isGlobal: true },
  pg_foreign_server: { prefix: 'srv', kind: `'S'`, isGlobal: true },
  pg_extension: { prefix: 'ext', isGlobal: true, where: IS_NEW },
  pg_event_trigger: { prefix: 'evt', isGlobal: true },
  pg_class: {
    ...{ prefix: 'rel', kind: `CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char"` },
    where: `relkind IN ('r', 'p', 'v', 'm', 'f', 'S')`,
  },
  pg_proc: { prefix: 'pro', kind: `'f'` },
  // Row types, arrays and multiranges belong to the owner of the object that they are part of.
  pg_type: {
    ...{ prefix: 'typ', kind: `'T'` },
    where: `NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.tableoid AND objid = o.oid AND deptype = 'i')`,
  },
  ...{ pg_collation: { prefix: 'coll' }, pg_conversion: { prefix: 'con' }, pg_operator: { prefix: 'opr' } },
  ...{ pg_opclass: { prefix: 'opc' }, pg_opfamily: { prefix: 'opf' }, pg_statistic_ext: { prefix: 'stx' } },
  ...{ pg_ts_config: { prefix: 'cfg' }, pg_ts_dict: { prefix: 'dict' } },
} satisfies Record<string, CatalogForm>;

export type CatalogName = keyof typeof FORMS | 'pg_largeobject_metadata';

export function formOf(catalog: CatalogName): CatalogForm & { readonly owner: string } {
  const form = catalog === 'pg_largeobject_metadata' ? { prefix: 'lom', kind: `'L'` } : FORMS[catalog];
  return { ...form, owner: catalog === 'pg_database' ? 'datdba' : `${form.prefix}owner` };
}

/** Unlike `pg_get_userbyid`, this returns the name that the role has in the query's snapshot. */
const nameOf = (role: string): string =>
  `CASE ${role} WHEN 0 THEN '${PUBLIC}' ELSE (SELECT rolname FROM pg_roles AS named WHERE named.oid = ${role}) END`;

const grantsOf = (acl: string): string =>
  list(`SELECT * FROM (SELECT ${nameOf('grantee')} AS grantee, ${nameOf('grantor')} AS grantor,
      privilege_type AS privilege, is_grantable AS "isGrantable"
    FROM aclexplode(CASE WHEN cardinality(${acl}) > 0 THEN ${acl} END)) AS g WHERE g IS NOT NULL`);

/** Returns one row of the type `Roles`. */
export const ROLES_QUERY = `SELECT current_setting('server_version_num')::int / 10000 AS major,
  current_database() AS database, session_user AS user,
  ${list(`SELECT oid::int8, rolname AS name, rolsuper AS "isSuperuser", rolinherit AS inherits,
      rolcreaterole AS "createsRoles", rolcreatedb AS "createsDatabases", rolcanlogin AS "canLogIn",
      rolreplication AS replicates, rolbypassrls AS "bypassesPolicies", rolconnlimit AS "connectionLimit",
      coalesce(to_char(rolvaliduntil AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"'), rolvaliduntil::text,
        'infinity') AS "validUntil", ${IS_EXPIRED} AS "isExpired"
    FROM pg_roles WHERE rolname !~ '^pg_' ORDER BY oid`)} AS roles,
  ${list(`SELECT g.rolname AS role, r.rolname AS member, admin_option AS admin,
      CASE WHEN grantor <> 10 AND options ? 'set_option' THEN ${nameOf('grantor')} END AS grantor,
      coalesce((options -> 'inherit_option')::bool, r.rolinherit) AS inherit,
      coalesce((options -> 'set_option')::bool, true) AS set
    FROM pg_auth_members m JOIN pg_roles g ON g.oid = roleid JOIN pg_roles r ON r.oid = member, to_jsonb(m) AS options
    ORDER BY roleid, m.member, m.grantor`)} AS memberships,
  ${list(`SELECT rolname AS role, setdatabase <> 0 AS "isInDatabase", config
    FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) WITH ORDINALITY AS c (config, at)
    WHERE setdatabase IN (0, ${THIS_DATABASE}) ORDER BY setrole, setdatabase, at`)} AS settings`;

export const largeObjectsQuery = (where = 'true'): string =>
  `SELECT ${nameOf('lomowner')} AS owner, ${grantsOf('acl')} AS acl, oids FROM (
  SELECT lomowner, coalesce(lomacl, acldefault('L', lomowner)) AS acl, json_agg(oid::int8) AS oids
  FROM pg_largeobject_metadata WHERE ${where} GROUP BY 1, 2) AS groups`;

const DEFINERS = `SELECT DISTINCT rolname AS name FROM pg_proc o JOIN pg_roles r ON r.oid = proowner
  WHERE ${IS_NEW} AND prosecdef AND rolsuper
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.tableoid AND objid = o.oid AND deptype = 'e')`;

export interface ObjectScope {
  readonly major: number;
  readonly excludedSchemas: readonly string[];
  /** A built-in object is listed only if it has explicit privileges, or if its OID is one of these. */
  readonly builtIns?: readonly number[];
}

export function queryOf(client: Client): Query {
  return async <Row>(sql: string) => (await client.query(sql)).rows as Row[];
}

export async function readPrivileges(query: Query, excludedSchemas: readonly string[]): Promise<Privileges> {
  const roles = await readRoles(query);
  const objects = await readObjects(query, { major: roles.major, excludedSchemas });
  const definers = (await query<{ name: string }>(DEFINERS)).map(({ name }) => name);
  return { ...roles, ...objects, definers, largeObjects: await query<LargeObjects>(largeObjectsQuery()) };
}

export async function readRoles(query: Query): Promise<Roles> {
  return (await query<Roles>(ROLES_QUERY))[0]!;
}

export async function readObjects(query: Query, scope: ObjectScope): Promise<Objects> {
  type Listed = Omit<OwnedObject, 'acl' | 'initial' | 'columns'> & { acl: string | null; initial: string | null };
  type Row = Omit<Objects, 'owned'> & {
    owned: Listed[];
    columns: { oid: number; name: string; acl: Acl }[];
    acls: Record<string, Acl>;
  };
  const { owned, columns, acls, policies, ...rest } = (await query<Row>(objectsQuery(scope)))[0]!;
  const byTable = Map.groupBy(columns, ({ oid }) => oid);
  return {
    ...rest,
    policies: policies.map((policy) => ({ ...policy, name: portable(policy.name) })),
    owned: owned.map((object) => ({
      ...object,
      name: portable(object.name),
      acl: acls[object.acl ?? ''] ?? [],
      initial: acls[object.initial ?? ''] ?? [],
      columns: object.catalog === 'pg_class' ? (byTable.get(object.oid) ?? []) : [],
    })),
  };
}

/** Versions of Postgres differ in the keywords that they quote, and in the types that they qualify. */
function portable(name: string): string {
  return name.replaceAll(/(?:"[^"]*")+|(?<=[(, ])pg_catalog\./g, (part) =>
    part.startsWith('"') ? part.replace(/^"([a-z_]+)"$/, '$1') : '',
  );
}

/** Most objects have the same privileges, so the result has each list once, and the objects refer to it. */
function objectsQuery({ major, excludedSchemas, builtIns = [] }: ObjectScope): string {
  const selects = (Object.keys(FORMS) as CatalogName[]).map((catalog) => {
    const { prefix, kind, owner, isGlobal, where = 'true' } = formOf(catalog);
    const isListed = kind ? `${prefix}acl IS NOT NULL OR o.oid = ANY ('{${builtIns.join()}}')` : 'false';
    const inSchema = isGlobal
      ? ''
      : `AND ${prefix}namespace IN (SELECT oid FROM schemas) AND (${IS_NEW} OR ${isListed})`;
    const acls = kind ? `${prefix}acl, acldefault(${kind}, ${owner})` : 'NULL, NULL';
    return `SELECT '${catalog}', tableoid, oid, ${owner}, ${acls} FROM ${catalog} o WHERE ${where} ${inSchema}`;
  });
  const inScope = `relnamespace IN (SELECT oid FROM schemas)`;
  const parameters = list(`SELECT parname AS name, ${grantsOf('paracl')} AS acl FROM pg_parameter_acl ORDER BY 1`);
  return `WITH schemas AS MATERIALIZED (
      SELECT oid, nspname FROM pg_namespace WHERE nspname = 'pg_catalog'
        OR nspname !~ '^pg_' AND nspname <> ALL (${arrayLiteral(['information_schema', ...excludedSchemas])})
    ), objects AS MATERIALIZED (
      SELECT o.*, lists.*, ${digestSql('acl::text')} AS acl_key, ${digestSql('initial::text')} AS initial_key
      FROM (${selects.join('\nUNION ALL ')}) AS o (catalog, classid, oid, owner, own, standard)
        LEFT JOIN pg_init_privs ON classoid = classid AND objoid = oid AND objsubid = 0
          AND (catalog, oid) <> ('pg_namespace', 2200),
        LATERAL (SELECT coalesce(own, standard) AS acl, coalesce(initprivs, standard) AS initial) AS lists
    ) SELECT ${list(`SELECT catalog, o.oid::int8, rolname AS owner, acl_key AS acl, initial_key AS initial,
          CASE catalog WHEN 'pg_database' THEN 'the database' ELSE concat(type, ' ', identity) END AS name,
          (classid, o.oid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e') AS "isInExtension"
        FROM objects o JOIN pg_roles r ON r.oid = owner, pg_identify_object(classid, o.oid, 0)`)} AS owned,
      (SELECT json_object_agg(key, ${grantsOf('acl')}) FROM (SELECT DISTINCT ON (key) key, pair.acl
        FROM objects, LATERAL (VALUES (acl_key, acl), (initial_key, initial)) AS pair (key, acl)
        WHERE key IS NOT NULL) AS lists) AS acls,
      ${list(`SELECT attrelid::int8 AS oid, attname AS name, ${grantsOf('attacl')} AS acl FROM pg_attribute
        WHERE attacl IS NOT NULL AND NOT attisdropped AND NOT EXISTS (SELECT FROM pg_init_privs
          WHERE objoid = attrelid AND objsubid = attnum AND initprivs = attacl)`)} AS columns,
      ${list(`SELECT ${nameOf('defaclrole')} AS role, nspname AS schema, defaclobjtype AS kind,
          ${grantsOf('defaclacl')} AS acl
        FROM pg_default_acl LEFT JOIN schemas n ON n.oid = defaclnamespace
        WHERE defaclnamespace = 0 OR nspname IS NOT NULL`)} AS defaults,
      ${list(`SELECT p.oid::int8, format('policy %I on %s', polname, polrelid::regclass) AS name,
          ARRAY(SELECT ${nameOf('role')} FROM unnest(polroles) AS role) AS roles
        FROM pg_policy p JOIN pg_class c ON c.oid = polrelid
        WHERE ${inScope} AND polroles <> '{0}' ORDER BY p.oid`)} AS policies,
      ${major >= 15 ? parameters : `'[]'::json`} AS parameters,
      (SELECT json_agg(nspname) FROM schemas) AS schemas`;
}
