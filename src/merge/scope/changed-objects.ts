/** Finds the objects that differ between two databases from the pages that were written, without reading the schema. */
import type { Client } from 'pg';
import type { ChangedRows } from '../../api/pageserver.ts';
import { type ChangedPages, fileKey } from '../../api/row-comparison.ts';
import { DATA_CATALOGS, type ObjectAddress } from '../core/scope.ts';

export interface ChangedObjects {
  /** For each of the two databases, the objects whose catalog rows or files were written. */
  readonly objects: readonly (readonly ObjectAddress[])[];
  /** True if a catalog row was written. If false, only table rows and sequence values were written. */
  readonly hasCatalogChanges: boolean;
  /** The OIDs of the database's catalogs. */
  readonly catalogs: readonly number[];
}

interface Catalog {
  readonly oid: number;
  readonly name: string;
  readonly file: number;
}

const relation = (column: string): string => `('pg_class'::regclass::oid, ${column})`;
const type = (column: string): string => `('pg_type'::regclass::oid, ${column})`;
const routine = (column: string): string => `('pg_proc'::regclass::oid, ${column})`;

/**
 * For each system catalog, the database objects that one of its rows describes, as a SQL VALUES list. A change in a
 * catalog that is not listed here cannot be attributed to an object.
 */
const DESCRIBED: Readonly<Record<string, string>> = {
  pg_aggregate: routine('aggfnoid::oid'),
  pg_attrdef: relation('adrelid'),
  pg_attribute: relation('attrelid'),
  pg_class: relation('oid'),
  pg_constraint: `${relation('conrelid')}, ${type('contypid')}`,
  pg_depend: '(classid, objid)',
  pg_description: '(classoid, objoid)',
  pg_enum: type('enumtypid'),
  pg_foreign_table: relation('ftrelid'),
  pg_index: relation('indrelid'),
  pg_inherits: `${relation('inhrelid')}, ${relation('inhparent')}`,
  pg_namespace: `('pg_namespace'::regclass::oid, oid)`,
  pg_partitioned_table: relation('partrelid'),
  pg_policy: relation('polrelid'),
  pg_proc: routine('oid'),
  pg_range: type('rngtypid'),
  pg_rewrite: relation('ev_class'),
  pg_sequence: relation('seqrelid'),
  pg_statistic_ext: relation('stxrelid'),
  pg_trigger: relation('tgrelid'),
  pg_type: type('oid'),
};
const UNKNOWN = '(0::oid, tableoid)';

const CATALOGS = `SELECT oid, relname AS name, pg_relation_filenode(oid) AS file FROM pg_class
  WHERE oid < 16384 AND relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared ORDER BY oid`;

const ROLES = 'SELECT oid, rolname AS name FROM pg_roles';

const WRITTEN = `SELECT 'pg_class'::regclass::oid AS catalog, oid::oid, false AS "isInCatalog"
  FROM unnest($1::oid[]) AS file, pg_filenode_relation(0, file) AS oid
  WHERE oid::oid >= 16384`;

/**
 * Returns the objects that the changed pages belong to, or undefined if the changes cannot be attributed to objects.
 * Requires superuser sessions.
 */
export async function findChangedObjects(
  clients: readonly [Client, Client],
  changed: Pick<ChangedPages, 'files' | 'rows'>,
  databaseOid: number,
): Promise<ChangedObjects | undefined> {
  const [before, after] = await Promise.all(
    clients.map(async (client) => (await client.query<Catalog>(CATALOGS)).rows),
  );
  const catalogs = after!.filter(({ name }) => !DATA_CATALOGS.includes(name));
  // Give up if a system catalog was rewritten into a new file, for example by VACUUM FULL. It is then unknown which of
  // its rows changed.
  if (catalogs.some(({ oid, file }) => before!.find((each) => each.oid === oid)?.file !== file)) return undefined;
  if (await hasRenamedRole(clients)) return undefined;
  const queries = await Promise.all(
    catalogs
      .filter(({ file }) => changed.files.has(fileKey(databaseOid, file)))
      .map(async ({ name, file }) => describedBy(name, await changed.rows(fileKey(databaseOid, file)))),
  );
  const prefix = fileKey(databaseOid, '');
  const files = [...changed.files].flatMap((file) => (file.startsWith(prefix) ? file.slice(prefix.length) : []));
  const text = [WRITTEN, ...queries].join(' UNION ');
  const objects = await Promise.all(
    clients.map(async (client) => (await client.query<ObjectAddress & { isInCatalog: boolean }>(text, [files])).rows),
  );
  if (objects.flat().some(({ catalog }) => catalog === 0)) return undefined;
  const hasCatalogChanges = objects.flat().some(({ isInCatalog }) => isInCatalog);
  return { objects, hasCatalogChanges, catalogs: after!.map(({ oid }) => oid) };
}

/**
 * Returns true if a role was renamed. That changes the definition of every object that names the role, without changing
 * their catalog rows.
 */
async function hasRenamedRole(clients: readonly Client[]): Promise<boolean> {
  const [before, after] = await Promise.all(
    clients.map(async (client) => (await client.query<{ oid: number; name: string }>(ROLES)).rows),
  );
  const names = new Map(before!.map(({ oid, name }) => [oid, name]));
  return after!.some(({ oid, name }) => (names.get(oid) ?? name) !== name);
}

function describedBy(catalog: string, { whole, places }: ChangedRows): string {
  const rows = `SELECT tableoid, * FROM ${catalog} WHERE`;
  const tids = places.map(([block, item]) => `"(${block},${item})"`);
  const bounds = (at: 0 | 1): string => `'{${whole.map((range) => `"(${range[at]},0)"`).join()}}'::tid[]`;
  const parts = [
    `${rows} ctid = ANY ('{${tids.join()}}')`,
    `SELECT pages.* FROM unnest(${bounds(0)}, ${bounds(1)}) AS bounds (low, high),
      LATERAL (${rows} ctid > low AND ctid < high OFFSET 0) AS pages`,
  ];
  return `SELECT described.*, true FROM (${parts.join(' UNION ALL ')}) AS written,
    LATERAL (VALUES ${DESCRIBED[catalog] ?? UNKNOWN}) AS described (catalog, object) WHERE object <> 0`;
}
