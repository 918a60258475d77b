/** The tables of a database whose rows are its users', as its catalogs have them. Rows of partitions are those of their root. */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { equalityOf, operatorNamed } from '../../postgres/operators.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { inScope } from './scope.ts';

/** The types of a query whose values are wanted as Postgres writes them. */
export const AS_TEXT = { getTypeParser: () => String };

const DEFAULT_COLLATION = 100;

export interface Column {
  readonly name: string;
  readonly number: number;
  readonly type: string;
  /** Without a length, and of a domain what it is over: a cast to it cuts nothing off, and the assignment to the column refuses what is too long. */
  readonly bareType: string;
  /** As SQL has it; null: it is the database's, or there is none. */
  readonly collation: string | null;
  /** What rows have that are older than the column. */
  readonly missing: string | null;
  /** SQL, or words for an identity. */
  readonly default: string | null;
  readonly isNotNull: boolean;
  /** An identity that no UPDATE may set. */
  readonly isAlwaysGenerated: boolean;
  /** A merge has dropped it, and is undone. */
  readonly isBack?: true;
}

/** What has a file of its own. */
export interface Part {
  readonly schema: string;
  readonly name: string;
  readonly relfilenode: number;
}

/** A unique index that tells all rows apart. */
interface Key {
  /** Columns by which a row is the same row; null: there are none. */
  readonly key: readonly string[] | null;
  /** Its name. */
  readonly keyIndex: string | null;
  /** By which the key's index finds each of them equal; null: it is no B-tree. */
  readonly keyOperators: readonly (string | null)[];
}

/** Its key is the first of `keys`. */
export interface Table extends Key {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** But for generated ones. */
  readonly columns: readonly Column[];
  /** Names of those. */
  readonly generated: readonly string[];
  /** The highest number that a column has, or had. */
  readonly lastNumber: number;
  /** The primary key comes first, and then the oldest index. */
  readonly keys: readonly Key[];
  readonly parts: readonly Part[];
  /** Columns that unique and exclusion constraints look at, and those that no UPDATE may set: a row in which one has changed is made anew. */
  readonly constrained: readonly string[];
  /** Oids of others that its foreign keys are about. */
  readonly references: readonly number[];
  /** By a foreign key of any table. */
  readonly isReferenced: boolean;
  /** Some of its rows are in other servers. */
  readonly has_foreign_parts: boolean;
  /** For a configuration table of an extension: its version, and the WHERE clause that leaves out its own rows. */
  readonly extension: { readonly version: string; readonly filter: string } | null;
}

/** Also where an extension says that its table's rows are the users'. */
export const IS_USERS = `n.nspname NOT IN ('pg_catalog', 'information_schema') AND n.nspname !~ '^pg_(toast|temp)' AND NOT EXISTS (
  SELECT FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
  WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e'
    AND c.oid <> ALL (COALESCE(e.extconfig, '{}')))`;

/** As `bareType` of a column. `type`: SQL for its oid. */
export const bareTypeOf = (type: string): string => `(WITH RECURSIVE over (type, base) AS (
    SELECT oid, typbasetype FROM pg_type WHERE oid = ${type}
    UNION ALL SELECT base, (SELECT typbasetype FROM pg_type WHERE oid = base) FROM over WHERE base <> 0)
  SELECT format_type(type, -1) FROM over WHERE base = 0)`;

const MISSING_IN_PARTS = `SELECT p.attmissingval::text FROM pg_partition_tree(c.oid) JOIN pg_attribute p ON p.attrelid = relid
  WHERE p.attname = a.attname AND p.atthasmissing ORDER BY relid LIMIT 1`;

const COLUMNS = `SELECT json_agg(json_build_object('name', attname, 'number', attnum, 'type', format_type(atttypid, atttypmod), 'bareType', ${bareTypeOf('atttypid')},
    'collation', CASE WHEN attcollation NOT IN (0, ${DEFAULT_COLLATION}) THEN attcollation::regcollation::text END,
    'missing', (COALESCE(attmissingval::text, CASE WHEN c.relkind = 'p' THEN (${MISSING_IN_PARTS}) END)::text[])[1],
    'default', CASE WHEN attidentity <> '' THEN 'GENERATED AS IDENTITY' WHEN atthasdef THEN (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)
      ELSE (SELECT typdefault FROM pg_type WHERE oid = atttypid) END,
    'isNotNull', attnotnull, 'isAlwaysGenerated', attidentity = 'a') ORDER BY attnum)
  FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''`;

const KEYS = `SELECT json_agg(key ORDER BY indisprimary DESC, indexrelid) FROM pg_index i, LATERAL (
    SELECT json_build_object('keyIndex', (SELECT relname FROM pg_class WHERE oid = i.indexrelid), 'key', json_agg(a.attname ORDER BY place),
      'keyOperators', json_agg(${operatorNamed(equalityOf('i.indclass[place::int - 1]'))} ORDER BY place)) AS key
    FROM unnest(i.indkey) WITH ORDINALITY AS k (number, place) JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.number
    WHERE k.place <= i.indnkeyatts HAVING bool_and(a.attnotnull AND a.attgenerated = '')) AS found
  WHERE i.indrelid = c.oid AND i.indisunique AND i.indimmediate AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL`;
const NO_KEY: Key = { key: null, keyIndex: null, keyOperators: [] };

const PARTS = `SELECT json_agg(json_build_object('schema', pn.nspname, 'name', p.relname, 'relfilenode', pg_relation_filenode(p.oid)::int8) ORDER BY p.oid)
  FROM pg_class p JOIN pg_namespace pn ON pn.oid = p.relnamespace
  WHERE p.relkind = 'r' AND p.oid = ANY (CASE c.relkind WHEN 'r' THEN ARRAY[c.oid] ELSE ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid) WHERE isleaf) END)`;

const CONSTRAINED = `SELECT json_agg(a.attname) FROM pg_attribute a
  WHERE a.attrelid = c.oid AND a.attnum > 0 AND (a.attidentity = 'a' OR EXISTS (
    SELECT FROM pg_index i
    WHERE i.indrelid = c.oid AND (i.indisunique OR i.indisexclusion) AND NOT i.indisprimary
      AND (a.attnum = ANY (i.indkey) OR i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)))`;

const REFERENCES = `SELECT json_agg(DISTINCT confrelid::int8) FROM pg_constraint WHERE conrelid = c.oid AND contype = 'f' AND confrelid <> c.oid`;

/** The referencing table may be outside the scope. */
const IS_REFERENCED = `EXISTS (SELECT FROM pg_catalog.pg_depend
  WHERE refclassid = 'pg_class'::regclass AND refobjid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)))
    AND classid = 'pg_constraint'::regclass AND refobjid = (SELECT confrelid FROM pg_catalog.pg_constraint WHERE oid = objid))`;

const EXTENSION = `SELECT json_build_object('version', extversion, 'filter',
  extcondition[array_position(extconfig, c.oid)])
  FROM pg_extension WHERE c.oid = ANY (extconfig)`;

/** One JSON text for each table. */
const tablesWhere = (
  condition: string,
): string => `SELECT json_build_object('oid', c.oid::int8, 'schema', n.nspname, 'name', c.relname, 'isPartitioned', c.relkind = 'p', 'lastNumber', c.relnatts,
    'generated', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped AND attgenerated <> ''),
    'constrained', COALESCE((${CONSTRAINED}), '[]'), 'references', COALESCE((${REFERENCES}), '[]'), 'columns', COALESCE((${COLUMNS}), '[]'), 'keys', COALESCE((${KEYS}), '[]'),
    'parts', COALESCE((${PARTS}), '[]'), 'extension', (${EXTENSION}),
    'isReferenced', ${IS_REFERENCED}, 'has_foreign_parts', c.relkind = 'p' AND EXISTS (
      SELECT FROM pg_partition_tree(c.oid) t JOIN pg_class f ON f.oid = t.relid WHERE f.relkind = 'f'))::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p') AND ${condition}
  ORDER BY n.nspname, c.relname`;
const TABLES = tablesWhere(`NOT c.relispartition AND c.relpersistence = 'p' AND ${IS_USERS}`);

const SEQUENCES = `SELECT json_build_object('schema', n.nspname, 'name', c.relname, 'relfilenode', c.relfilenode::int8)::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind = 'S' AND c.relpersistence = 'p' AND ${IS_USERS}
  ORDER BY n.nspname, c.relname`;

/** Whose rows nobody compares, by name. */
const LEFT_OUT = `SELECT format('%I.%I: %s', n.nspname, c.relname, CASE WHEN c.relkind = 'f' THEN 'foreign table, not compared (its rows are on another server)'
      WHEN c.relkind = 'm' THEN 'materialized view, not compared (REFRESH rebuilds it)' ELSE 'unlogged table, not compared (it is empty in a new branch)' END)
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE (c.relkind IN ('f', 'm') AND NOT c.relispartition OR c.relkind = 'r' AND c.relpersistence = 'u') AND ${IS_USERS}
  ORDER BY n.nspname, c.relname`;

/** Those that others refer to come first, as far as there is such an order. */
export async function readTables(client: Client): Promise<Table[]> {
  const tables = new Map((await readWithKeys(client, inScope(client, TABLES))).map((table) => [table.oid, table]));
  const ordered = new Set<Table>();
  const visited = new Set<Table>();
  const visit = (table: Table | undefined): void => {
    if (table === undefined || visited.has(table)) return;
    visited.add(table);
    for (const oid of table.references) visit(tables.get(oid));
    ordered.add(table);
  };
  for (const table of tables.values()) visit(table);
  return [...ordered];
}

/** By name, in the order of names. A partition, an unlogged table or a catalog too. */
export function readNamed(client: Client, tables: readonly Pick<Table, 'schema' | 'name'>[]): Promise<Table[]> {
  const oids = tables.map(({ schema, name }) => `to_regclass(${literal(quoteName(schema, name))})`);
  return readWithKeys(client, tablesWhere(`c.oid IN (${oids.join(', ')})`));
}

async function readWithKeys(client: Client, query: string): Promise<Table[]> {
  const tables = await readJson<Omit<Table, keyof Key>>(client, query);
  return tables.map((table) => ({ ...table, ...(table.keys[0] ?? NO_KEY) }));
}

/** The table with these columns as its key. Undefined if it has no such unique index. */
export function withKey(table: Table, columns: readonly string[]): Table | undefined {
  const found = table.keys.find(
    ({ key }) => key!.length === columns.length && key!.every((name) => columns.includes(name)),
  );
  return found && { ...table, ...found };
}

export function readSequences(client: Client): Promise<Part[]> {
  return readJson<Part>(client, inScope(client, SEQUENCES));
}

export async function readLeftOut(client: Client): Promise<string[]> {
  return (await client.query<[string]>({ text: LEFT_OUT, rowMode: 'array' })).rows.map(([text]) => text);
}

/** The rows of a query, with their values as Postgres writes them. */
export async function readCells(client: Client, text: string, values: readonly unknown[] = []): Promise<Cells[]> {
  return (await client.query<(string | null)[]>({ text, values: [...values], rowMode: 'array', types: AS_TEXT })).rows;
}

/** Of a query that gives one JSON text for each row. */
export async function readJson<T>(client: Client, text: string): Promise<T[]> {
  const { rows } = await client.query<[string]>({ text, rowMode: 'array' });
  return rows.map(([json]) => JSON.parse(json) as T);
}
