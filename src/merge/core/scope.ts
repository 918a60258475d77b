/**
 * Restricts catalog queries to the objects that a merge or comparison concerns. scope/find-scope.ts selects them.
 *
 * A CTE shadows a table of the same name. Each large catalog is shadowed by a CTE that selects only the rows in scope.
 * This one mechanism restricts every query, including those of pg-delta.
 */
import type { Client } from 'pg';
import type { Query } from '../../postgres/catalog/query.ts';

/** The OIDs of the system catalogs that are filtered by a merge's scope. */
export const SCOPED_CATALOGS = {
  pg_type: 1247,
  pg_proc: 1255,
  pg_class: 1259,
  pg_attrdef: 2604,
  pg_constraint: 2606,
  pg_rewrite: 2618,
  pg_trigger: 2620,
  pg_policy: 3256,
} as const;

/** The system catalogs that hold data or statistics rather than schema. */
export const DATA_CATALOGS: readonly string[] = [
  'pg_largeobject',
  'pg_largeobject_metadata',
  'pg_statistic',
  'pg_statistic_ext_data',
  'pg_subscription_rel',
];

/** An object, as pg_depend identifies it. */
export interface ObjectAddress {
  readonly catalog: number;
  readonly oid: number;
}

/**
 * Postgres plans an inlined CTE again for each reference, which takes longer than running the query on a small scope.
 * Up to this many objects, it copies the rows once instead. A copy has no index, so a large scope is inlined.
 */
const COPIED_OBJECTS_MAX = 300;
/**
 * An index scan processes the whole list of OIDs each time that a subquery runs, which takes quadratic time. For more
 * objects than this, a cast hides the index, and Postgres hashes the list.
 */
const INDEXED_OBJECTS_MAX = 1500;
/** These catalogs can have thousands of rows in a small scope. */
const NEVER_COPIED: readonly string[] = ['pg_attribute', 'pg_enum', 'pg_proc', 'pg_type'];

/** For each system catalog, the CTE that selects the rows of the objects in the merge's scope. */
const scopes = new WeakMap<Client, ReadonlyMap<string, string>>();

/**
 * Restricts a query to the session's scope, or returns it unchanged if there is none. `sql` is one query that names
 * catalogs without their schema.
 */
export function inScope(client: Client, sql: string): string {
  const hidden = [...(scopes.get(client) ?? [])]
    .filter(([catalog]) => new RegExp(`(?<!')\\b${catalog}\\b`).test(sql))
    .map(([, definition]) => definition);
  return hidden.length === 0 ? sql : `WITH ${hidden.join(', ')} SELECT * FROM (${sql}\n) AS scoped`;
}

/** Like `inScope`, for a query that is passed to `read`. */
export function scoped<Row>(client: Client, query: Query<Row>): Query<Row> {
  return { ...query, json: inScope(client, query.json) };
}

/**
 * Restricts the session's catalog queries to the objects in the merge's scope. `catalogs` are the OIDs of all catalogs.
 */
export function setScope(client: Client, objects: readonly ObjectAddress[], catalogs: readonly number[]): void {
  const any = (oids: readonly number[]): string =>
    objects.length <= INDEXED_OBJECTS_MAX ? `= ANY ('{${oids.join()}}'::oid[])` : `::int8 = ANY ('{${oids.join()}}')`;
  const inCatalog = (catalog: number): string =>
    any(objects.flatMap((each) => (each.catalog === catalog ? each.oid : [])));
  const filtered: readonly number[] = Object.values(SCOPED_CATALOGS);
  const [relations, types] = [inCatalog(SCOPED_CATALOGS.pg_class), inCatalog(SCOPED_CATALOGS.pg_type)];
  const conditions = {
    pg_class: `oid ${relations}`,
    pg_attribute: `attrelid ${relations}`,
    pg_attrdef: `adrelid ${relations}`,
    pg_constraint: `conrelid ${relations} OR contypid ${types}`,
    pg_enum: `enumtypid ${types}`,
    pg_index: `indrelid ${relations}`,
    pg_inherits: `inhrelid ${relations}`,
    pg_policy: `polrelid ${relations}`,
    pg_rewrite: `ev_class ${relations}`,
    pg_sequence: `seqrelid ${relations}`,
    pg_trigger: `tgrelid ${relations}`,
    // Built-in objects are always in a merge's scope, because Postgres records no dependencies on them.
    pg_type: `oid < 16384 OR oid ${types}`,
    pg_proc: `oid < 16384 OR oid ${inCatalog(SCOPED_CATALOGS.pg_proc)}`,
    pg_depend: [
      ...filtered.map((catalog) => `classid = ${catalog} AND objid ${inCatalog(catalog)}`),
      `classid ${any(catalogs.filter((catalog) => !filtered.includes(catalog)))}`,
    ].join(' OR '),
  };
  const definitions = Object.entries(conditions).map(([catalog, rows]) => {
    const isCopied = objects.length <= COPIED_OBJECTS_MAX && !NEVER_COPIED.includes(catalog);
    const query = `SELECT tableoid, * FROM pg_catalog.${catalog} WHERE ${rows}`;
    return [catalog, `${catalog} AS ${isCopied ? '' : 'NOT '}MATERIALIZED (${query})`] as const;
  });
  scopes.set(client, new Map(definitions));
}

export function clearScope(client: Client): void {
  scopes.delete(client);
}
