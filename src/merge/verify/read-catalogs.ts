/**
 * Reads catalog columns in a form that is comparable between databases: OIDs and column numbers become names, and
 * expression trees become SQL. The sessions must have `pg_catalog` as their search path.
 */
import type { Client } from 'pg';
import { inScope } from '../core/scope.ts';
import { readJson } from '../core/tables.ts';
import { CATALOGS, columnsIn, type Reported } from './catalogs.ts';

export interface Selection extends Pick<Reported, 'columns' | 'where'> {
  readonly catalog: string;
}

export interface CatalogColumn {
  readonly catalog: string;
  readonly name: string;
  readonly type: string;
  /** The catalog that the column's OIDs reference, if any. */
  readonly target: string | null;
  /** If the column holds attribute numbers, the name of the column that holds their relation. */
  readonly relation: string | null;
}

/** For each object, such as `table public.t`, its values as text. They can contain passwords: never show them. */
export type CatalogValues = ReadonlyMap<string, string>;

const columnsOf = (
  catalogs: readonly string[],
): string => `SELECT json_build_object('catalog', attrelid::regclass, 'name', attname, 'type', atttypid::regtype,
    'target', min(pktable::text) FILTER (WHERE cardinality(fkcols) = 1),
    'relation', min(fkcols[1]) FILTER (WHERE pkcols[2] = 'attnum'))::text
  FROM pg_attribute
    LEFT JOIN pg_get_catalog_foreign_keys() ON fktable = attrelid AND fkcols[cardinality(fkcols)] = attname::text
  WHERE attrelid = ANY ('{${catalogs.join()}}'::regclass[]) AND attnum > 0 GROUP BY attrelid, attname, atttypid`;

/**
 * SQL expressions that make catalog columns comparable between databases, keyed by column name. Only special cases are
 * listed. For other columns, the expression follows from the column's type.
 */
const EXPRESSIONS: Readonly<Record<string, string>> = {
  adbin: 'pg_get_expr(adbin, adrelid)',
  attoptions: `ARRAY(SELECT item FROM unnest(attoptions) AS item WHERE item !~ '^pg_attver=' ORDER BY 1)`,
  conbin: 'pg_get_constraintdef(t.oid)',
  ev_action: 'pg_get_ruledef(t.oid)',
  ev_qual: 'pg_get_ruledef(t.oid)',
  indexprs: 'pg_get_expr(indexprs, indrelid)',
  indpred: 'pg_get_expr(indpred, indrelid)',
  loid: 'loid',
  objid: 'o.name',
  objoid: 'o.name',
  objsubid: 'o.name',
  partexprs: 'pg_get_expr(partexprs, partrelid)',
  polqual: 'pg_get_expr(polqual, polrelid)',
  polwithcheck: 'pg_get_expr(polwithcheck, polrelid)',
  proargdefaults: 'pg_get_function_arguments(t.oid)',
  prosqlbody: 'pg_get_function_sqlbody(t.oid)',
  prqual: 'pg_get_expr(prqual, prrelid)',
  refobjid: 'pg_identify_object(refclassid, refobjid, refobjsubid)',
  refobjsubid: 'pg_identify_object(refclassid, refobjid, refobjsubid)',
  relpartbound: 'pg_get_expr(relpartbound, t.oid)',
  stxexprs: 'pg_get_statisticsobjdef_expressions(t.oid)',
  tgname: 'CASE WHEN NOT tgisinternal THEN tgname END',
  tgqual: 'CASE WHEN NOT tgisinternal THEN pg_get_triggerdef(t.oid) END',
  typdefaultbin: 'pg_get_expr(typdefaultbin, 0)',
};

/**
 * SQL for an object's type and name, such as `table public.t`. Null for a temporary object, and for one that no longer
 * exists.
 */
const OBJECT_NAME = `CASE WHEN class = 'pg_database'::regclass THEN 'the database' ELSE (
  SELECT type || ' ' || identity FROM pg_identify_object(class, id, part)
  WHERE identity !~ '\\mpg_(toast_)?temp(_\\d+)?\\.') END`;

/** Returns the columns that the selected catalogs have in the server's major version. */
export function readCatalogColumns(client: Client, selections: readonly Selection[]): Promise<CatalogColumn[]> {
  return readJson<CatalogColumn>(client, columnsOf([...new Set(selections.map(({ catalog }) => catalog))]));
}

/**
 * Reads the selected catalog columns in a single query, and returns one result per selection. Some catalogs require a
 * superuser.
 */
export async function readCatalogs(
  client: Client,
  known: readonly CatalogColumn[],
  selections: readonly Selection[],
): Promise<CatalogValues[]> {
  const found = selections.map(() => new Map<string, string>());
  if (selections.length === 0) return found;
  const byCatalog = Map.groupBy(known, ({ catalog }) => catalog);
  const queries = selections.map(({ catalog, columns, where }, at) => {
    const wanted = columnsIn(columns);
    const values = byCatalog.get(catalog)!.filter(({ name }) => wanted.includes(name));
    return `SELECT ${at}, o.name, jsonb_build_object(${values.map((each) => `'${each.name}', ${valueOf(each)}`).join()})
      FROM ${catalog} t, LATERAL (SELECT *, ${OBJECT_NAME} AS name
        FROM (SELECT ${CATALOGS[catalog]!.object ?? 't.tableoid, t.oid, 0'}) AS address (class, id, part)) AS o
      WHERE ${where}`;
  });
  const text = `SELECT at, name, jsonb_agg(value ORDER BY value::text COLLATE "C")::text
    FROM (${queries.join(' UNION ALL ')} OFFSET 0) AS found (at, name, value) WHERE name IS NOT NULL GROUP BY at, name`;
  // Disable JIT, because compiling this query takes longer than running it.
  await client.query('SET LOCAL jit = off');
  const { rows } = await client.query<[number, string, string]>({ text: inScope(client, text), rowMode: 'array' });
  for (const [at, name, value] of rows) found[at]!.set(name, value);
  return found;
}

function valueOf({ name, type, target, relation }: CatalogColumn): string {
  const column = `t.${name}`;
  const isList = /\[\]$|vector$/.test(type);
  const each = (expression: (value: string) => string): string =>
    isList ? `ARRAY(SELECT ${expression('item')} FROM unnest(${column}) AS item)` : expression(column);
  if (name in EXPRESSIONS) return EXPRESSIONS[name]!;
  if (type === 'aclitem[]' || name.endsWith('options')) return `ARRAY(SELECT unnest(${column})::text ORDER BY 1)`;
  if (relation !== null)
    return each(
      (number) => `(SELECT attname FROM pg_attribute a WHERE a.attrelid = t.${relation} AND a.attnum = ${number})`,
    );
  if (target === null || target === 'pg_database') return `${column}::text`;
  return each((oid) => `(pg_identify_object('${target}'::regclass, NULLIF(${oid}, 0), 0)).identity`);
}
