/**
 * Gives another role what the bootstrap superuser had in one database of an imported cluster: its objects, privileges,
 * default privileges, policies and user mappings.
 *
 * REASSIGN OWNED rejects the bootstrap superuser, because Postgres records no dependencies on it. So each object is
 * recorded as owned by a temporary role, and that role's objects are reassigned. The catalogs say which kinds of
 * objects have an owner, and Postgres changes each kind in its own way. Members of extensions remain the platform's, as
 * they do in any project.
 *
 * Speed matters, because the first start of a followed branch's child waits for this. Most catalogs have nothing to
 * change, so one query first finds those that do.
 */
import { randomBytes } from 'node:crypto';
import type { LimitFunction } from 'p-limit';
import { type Client, DatabaseError, escapeIdentifier } from 'pg';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { ADMIN_ROLE } from '../process/settings.ts';

const BATCH = 200;
const LOCK_NOT_AVAILABLE = '55P03';
const THIS_DATABASE = '(SELECT oid FROM pg_database WHERE datname = current_database())';
const IS_USER_OBJECT = `oid >= ${FIRST_NORMAL_OID}`;
/**
 * Matches the platform's superuser as the grantee or the grantor in an ACL item, whose form is
 * `grantee=privileges/grantor`.
 */
const ADMIN_IN_ACL = `^${ADMIN_ROLE}(?==)|(?<=/)${ADMIN_ROLE}$`;

/**
 * Selects the owner column of each per-database system catalog. Also includes pg_subscription: it is a shared catalog,
 * but each subscription belongs to one database.
 */
const OWNER_COLUMNS = `
  SELECT fktable::text AS catalog, fkcols[1] AS column FROM pg_get_catalog_foreign_keys() JOIN pg_class ON oid = fktable
   WHERE pktable = 'pg_authid'::regclass AND fkcols[1] LIKE '%owner'
     AND (NOT relisshared OR relname = 'pg_subscription')`;

const ACL_COLUMNS = `
  SELECT relname AS catalog, attname AS column, relisshared AS "isShared"
    FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid
   WHERE atttypid = 'aclitem[]'::regtype AND relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace
     AND c.oid < ${FIRST_NORMAL_OID} AND attrelid < ${FIRST_NORMAL_OID}
     AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = 'oid')`;

/**
 * For each system catalog, the SQL condition that selects the objects to reassign. Catalogs that are not listed use
 * IS_USER_OBJECT. Indexes and serial sequences are excluded, because they change owner with their table.
 */
const CONDITIONS: Readonly<Record<string, string>> = {
  pg_class: `${IS_USER_OBJECT} AND relkind NOT IN ('i', 'I') AND NOT (relkind = 'S' AND EXISTS (SELECT FROM pg_depend
    WHERE classid = o.tableoid AND objid = o.oid AND refclassid = o.tableoid AND deptype = 'a'))`,
  pg_extension: `extname <> 'plpgsql'`,
  // Select all large objects. Their OIDs do not show whether a user created them, because users can choose any OID.
  pg_largeobject_metadata: 'true',
  pg_namespace: `nspname = 'public' OR ${IS_USER_OBJECT} AND nspname !~ '^pg_'`,
  pg_subscription: `subdbid = ${THIS_DATABASE}`,
};

/** The catalogs with many built-in objects. Those belong to the bootstrap superuser, so their ACLs need no change. */
const LARGE_CATALOGS = ['pg_proc', 'pg_type', 'pg_class'];

const OTHER_REFERENCES: readonly References[] = [
  {
    catalog: 'pg_policy',
    condition: '10 = ANY (polroles)',
    change: 'polroles = array_replace(polroles, 10::oid, id)',
    deptype: 'r',
  },
  { catalog: 'pg_user_mapping', condition: 'umuser = 10', change: 'umuser = id', deptype: 'o' },
  {
    catalog: 'pg_default_acl',
    condition: 'defaclrole = 10',
    change: `defaclrole = id, ${withHeir('defaclacl')}`,
    deptype: 'o',
  },
];

interface CatalogColumn {
  readonly catalog: string;
  readonly column: string;
}

/** The catalog columns that refer to roles. They are the same in all databases of a cluster. */
interface OwnedColumns {
  readonly owners: readonly CatalogColumn[];
  readonly acls: readonly (CatalogColumn & { readonly isShared: boolean })[];
}

export interface Reassignment {
  readonly heir: string;
  readonly columns: OwnedColumns;
  /** Lets only one database at a time reassign its objects, because each reassignment alters the receiving role. */
  readonly turns: LimitFunction;
}

/** The rows of a catalog for which the SQL `condition` is true. */
interface CatalogRows {
  readonly catalog: string;
  readonly condition: string;
}

/** References to the bootstrap superuser, and the assignments that replace them. */
interface References extends CatalogRows {
  readonly change: string;
  /** The dependency type to record in pg_shdepend for the role that replaces the bootstrap superuser. */
  readonly deptype: string;
}

/** Identifies an object as pg_shdepend does. */
interface OwnedObject {
  readonly dbid: number;
  readonly classid: number;
  readonly objid: number;
}

export async function readOwnedColumns(client: Client): Promise<OwnedColumns> {
  return {
    owners: (await client.query<OwnedColumns['owners'][number]>(OWNER_COLUMNS)).rows,
    acls: (await client.query<OwnedColumns['acls'][number]>(ACL_COLUMNS)).rows,
  };
}

/**
 * Reassigns the bootstrap superuser's objects, and resolves to a message for each object that could not be reassigned.
 * The session must have a lock timeout.
 */
export async function reassignOwned(client: Client, { heir, columns, turns }: Reassignment): Promise<string[]> {
  const notes: string[] = [];
  const owned = columns.owners.map(({ catalog, column }) => ({
    catalog,
    condition: `${column} = 10 AND (${CONDITIONS[catalog] ?? IS_USER_OBJECT})`,
  }));
  for (const candidates of await withoutEmpty(client, owned)) {
    const { rows } = await client.query<OwnedObject>(ownedObjects(candidates));
    for (let at = 0; at < rows.length; at += BATCH) {
      const batch = rows.slice(at, at + BATCH);
      if ((await turns(() => reassign(client, batch, heir))) === undefined) continue;
      for (const object of batch) {
        const error = await turns(() => reassign(client, [object], heir));
        if (error !== undefined) notes.push(await describeFailure(client, object, heir, error));
      }
    }
  }
  const acls = columns.acls.filter(({ isShared }) => !isShared).map(aclReferences);
  await replaceReferences(client, [...OTHER_REFERENCES, ...acls], heir, THIS_DATABASE);
  return notes;
}

/** Transfers the bootstrap superuser's privileges on cluster-wide objects to the role that replaces it. */
export function replaceSharedReferences(client: Client, { heir, columns }: Reassignment): Promise<void> {
  return replaceReferences(client, columns.acls.filter(({ isShared }) => isShared).map(aclReferences), heir, '0');
}

async function withoutEmpty<Rows extends CatalogRows>(client: Client, all: readonly Rows[]): Promise<Rows[]> {
  const tests = all.map(({ catalog, condition }) => `EXISTS (SELECT FROM ${catalog} AS o WHERE ${condition})`);
  const { rows } = await client.query<{ found: boolean[] }>(`SELECT ARRAY[${tests.join()}] AS found`);
  return all.filter((_, at) => rows[0]!.found[at]);
}

/**
 * Returns a query for the bootstrap superuser's objects in one catalog. It omits extension members. It also omits
 * internal parts such as row types and TOAST tables, which change owner with their parent object.
 */
function ownedObjects({ catalog, condition }: CatalogRows): string {
  const classid = `'${catalog === 'pg_largeobject_metadata' ? 'pg_largeobject' : catalog}'::regclass::oid`;
  return `SELECT ${catalog === 'pg_subscription' ? 0 : THIS_DATABASE} AS dbid, ${classid} AS classid, oid AS objid
      FROM ${catalog} AS o
     WHERE ${condition} AND NOT EXISTS (SELECT FROM pg_depend
       WHERE classid = ${classid} AND objid = o.oid AND objsubid = 0 AND deptype IN ('e', 'i'))`;
}

/**
 * Transfers ownership of `objects` to the role named by `heir`. That role is made a superuser for the duration of the
 * transaction, because Postgres lets only a superuser own a foreign-data wrapper or an event trigger.
 */
async function reassign(client: Client, objects: readonly OwnedObject[], heir: string) {
  const [holder, name] = [`strata_import_${randomBytes(8).toString('hex')}`, escapeIdentifier(heir)];
  const dependencies = objects.map(
    ({ dbid, classid, objid }) =>
      `(${dbid}, ${classid}, ${objid}, 0, 'pg_authid'::regclass, to_regrole('${holder}'), 'o')`,
  );
  try {
    // The statements are sent as one string, so that they run in one transaction.
    await client.query(`CREATE ROLE ${holder};
      INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
        VALUES ${dependencies.join()};
      ALTER ROLE ${name} SUPERUSER; REASSIGN OWNED BY ${holder} TO ${name}; ALTER ROLE ${name} NOSUPERUSER;
      DROP ROLE ${holder}`);
    return undefined;
  } catch (error) {
    if (error instanceof DatabaseError) return error;
    throw error;
  }
}

async function describeFailure(client: Client, object: OwnedObject, heir: string, error: DatabaseError) {
  const { rows } = await client.query<{ name: string }>(
    `SELECT upper(type) || ' ' || identity AS name FROM pg_identify_object($1, $2, 0)`,
    [object.classid, object.objid],
  );
  const statement = `ALTER ${rows[0]!.name} OWNER TO ${escapeIdentifier(heir)}`;
  const held =
    'a prepared transaction holds a lock on the object; finish the transaction (COMMIT PREPARED) before the import';
  const reason = error.code === LOCK_NOT_AVAILABLE ? held : error.message;
  return `an object is still owned by the platform (${statement}): ${reason}`;
}

/**
 * Replaces references to the bootstrap superuser other than ownership, such as in ACLs and policies. No SQL statement
 * does that, so this updates the catalogs.
 */
async function replaceReferences(client: Client, all: readonly References[], heir: string, dbid: string) {
  for (const { catalog, condition, change, deptype } of await withoutEmpty(client, all)) {
    await client.query(
      `WITH heir (name, id) AS (SELECT $1::text, $1::text::regrole::oid),
       updated AS (UPDATE ${catalog} AS o SET ${change} FROM heir WHERE ${condition} RETURNING tableoid AS catalog, oid)
       INSERT INTO pg_shdepend (dbid, classid, objid, objsubid, refclassid, refobjid, deptype)
       SELECT ${dbid}, CASE catalog WHEN 'pg_largeobject_metadata'::regclass THEN 'pg_largeobject'::regclass::oid
         ELSE catalog END, oid, 0, 'pg_authid'::regclass, id, '${deptype}' FROM updated, heir`,
      [escapeIdentifier(heir)],
    );
  }
}

/** Describes the privileges that other roles have granted to the bootstrap superuser. */
function aclReferences({ catalog, column }: CatalogColumn): References {
  const isGranted = `(SELECT bool_or(grantee = 10) AND NOT bool_or(grantor = 10) FROM aclexplode(${column}))`;
  const among = LARGE_CATALOGS.includes(catalog) ? IS_USER_OBJECT : 'true';
  const condition = `${among} AND ${column} IS NOT NULL AND ${isGranted}`;
  return { catalog, condition, change: withHeir(column), deptype: 'a' };
}

/** Leaves an empty ACL unchanged, because ARRAY() would give a zero-dimensional array, which is not a valid ACL. */
function withHeir(acl: string): string {
  return `${acl} = CASE cardinality(${acl}) WHEN 0 THEN ${acl} ELSE ARRAY(
    SELECT regexp_replace(item::text, '${ADMIN_IN_ACL}', replace(name, chr(92), repeat(chr(92), 2)), 'g')::aclitem
      FROM unnest(${acl}) AS item) END`;
}
