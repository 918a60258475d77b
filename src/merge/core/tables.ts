/**
 * Reads the definitions of a database's user tables from its catalogs. The rows of a partition count as rows of its
 * root table.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { IS_EXTENSION_HISTORY } from '../../postgres/catalog/extension-history.ts';
import { equalityOf, operatorNamed } from '../../postgres/operators.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { inScope } from './scope.ts';

/** Type parsers that return every value in Postgres' text format. */
export const AS_TEXT = { getTypeParser: () => String };

const DEFAULT_COLLATION = 100;

export interface Column {
  readonly name: string;
  readonly number: number;
  readonly type: string;
  /**
   * The type without a length modifier, or the base type of a domain. A cast to it never truncates, so the assignment
   * to the column rejects values that are too long.
   */
  readonly bareType: string;
  /** The collation's SQL name. Null if the column has the default collation or none. */
  readonly collation: string | null;
  /** The value that this column has in rows that were written before the column was added (`attmissingval`). */
  readonly missing: string | null;
  /** The default expression, or `GENERATED AS IDENTITY` for an identity column. */
  readonly default: string | null;
  readonly isNotNull: boolean;
  /** True for a GENERATED ALWAYS identity column, which an UPDATE cannot set. */
  readonly isAlwaysGenerated: boolean;
  /** Set if a merge dropped the column, and the undo of that merge restores it. */
  readonly isBack?: true;
}

/** A relation with its own storage: a plain table or a leaf partition. */
export interface Part {
  readonly schema: string;
  readonly name: string;
  readonly relfilenode: number;
}

/** A unique index that identifies every row. */
interface Key {
  /** The columns that identify a row. Null if the table has no key. */
  readonly key: readonly string[] | null;
  /** The name of the key's index. */
  readonly keyIndex: string | null;
  /** The equality operator of each key column in the index. Null if the index is not a B-tree. */
  readonly keyOperators: readonly (string | null)[];
}

/** A user table. The fields that describe its key repeat those of the first candidate key in `keys`. */
export interface Table extends Key {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** The table's columns, except generated ones. */
  readonly columns: readonly Column[];
  /** The names of the generated columns. */
  readonly generated: readonly string[];
  /** The highest attribute number, including dropped columns. */
  readonly lastNumber: number;
  /** The candidate keys: the primary key first, and then the others from oldest to newest. */
  readonly keys: readonly Key[];
  readonly parts: readonly Part[];
  /**
   * The columns in unique or exclusion constraints, and GENERATED ALWAYS identity columns. A merge may have to delete
   * and reinsert a row in which one of them changed.
   */
  readonly constrained: readonly string[];
  /** The OIDs of the other tables that this table's foreign keys reference. */
  readonly references: readonly number[];
  /** True if a foreign key of any table references this table. */
  readonly isReferenced: boolean;
  /** True if some of the table's partitions are foreign tables. */
  readonly has_foreign_parts: boolean;
  /**
   * For an extension's configuration table: the extension's version, and the WHERE clause that excludes the extension's
   * own rows.
   */
  readonly extension: { readonly version: string; readonly filter: string } | null;
}

/** Condition that a relation belongs to users. This includes the configuration tables of extensions. */
export const IS_USERS = `n.nspname NOT IN ('pg_catalog', 'information_schema') AND n.nspname !~ '^pg_(toast|temp)'
  AND NOT EXISTS (
    SELECT FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
    WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_extension'::regclass
      AND d.deptype = 'e' AND c.oid <> ALL (COALESCE(e.extconfig, '{}')))`;

/** Returns SQL that computes `Column.bareType`. `type` is a SQL expression for the type's OID. */
export const bareTypeOf = (type: string): string => `(WITH RECURSIVE over (type, base) AS (
    SELECT oid, typbasetype FROM pg_type WHERE oid = ${type}
    UNION ALL SELECT base, (SELECT typbasetype FROM pg_type WHERE oid = base) FROM over WHERE base <> 0)
  SELECT format_type(type, -1) FROM over WHERE base = 0)`;

const MISSING_IN_PARTS = `SELECT p.attmissingval::text
  FROM pg_partition_tree(c.oid) JOIN pg_attribute p ON p.attrelid = relid
  WHERE p.attname = a.attname AND p.atthasmissing ORDER BY relid LIMIT 1`;

const COLUMNS = `SELECT json_agg(json_build_object(
    'name', attname,
    'number', attnum,
    'type', format_type(atttypid, atttypmod),
    'bareType', ${bareTypeOf('atttypid')},
    'collation', CASE WHEN attcollation NOT IN (0, ${DEFAULT_COLLATION}) THEN attcollation::regcollation::text END,
    'missing', (COALESCE(attmissingval::text, CASE WHEN c.relkind = 'p' THEN (${MISSING_IN_PARTS}) END)::text[])[1],
    'default', CASE
      WHEN attidentity <> '' THEN 'GENERATED AS IDENTITY'
      WHEN atthasdef THEN (
        SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum)
      ELSE (SELECT typdefault FROM pg_type WHERE oid = atttypid) END,
    'isNotNull', attnotnull,
    'isAlwaysGenerated', attidentity = 'a') ORDER BY attnum)
  FROM pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''`;

const KEYS = `SELECT json_agg(key ORDER BY indisprimary DESC, indexrelid) FROM pg_index i, LATERAL (
    SELECT json_build_object(
      'keyIndex', (SELECT relname FROM pg_class WHERE oid = i.indexrelid),
      'key', json_agg(a.attname ORDER BY place),
      'keyOperators', json_agg(${operatorNamed(equalityOf('i.indclass[place::int - 1]'))} ORDER BY place)) AS key
    FROM unnest(i.indkey) WITH ORDINALITY AS k (number, place)
      JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.number
    WHERE k.place <= i.indnkeyatts HAVING bool_and(a.attnotnull AND a.attgenerated = '')) AS found
  WHERE i.indrelid = c.oid AND i.indisunique AND i.indimmediate AND i.indisvalid
    AND i.indpred IS NULL AND i.indexprs IS NULL`;
const NO_KEY: Key = { key: null, keyIndex: null, keyOperators: [] };

const PARTS = `SELECT json_agg(json_build_object(
    'schema', pn.nspname,
    'name', p.relname,
    'relfilenode', pg_relation_filenode(p.oid)::int8) ORDER BY p.oid)
  FROM pg_class p JOIN pg_namespace pn ON pn.oid = p.relnamespace
  WHERE p.relkind = 'r' AND p.oid = ANY (CASE c.relkind
    WHEN 'r' THEN ARRAY[c.oid]
    ELSE ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid) WHERE isleaf) END)`;

const CONSTRAINED = `SELECT json_agg(a.attname) FROM pg_attribute a
  WHERE a.attrelid = c.oid AND a.attnum > 0 AND (a.attidentity = 'a' OR EXISTS (
    SELECT FROM pg_index i
    WHERE i.indrelid = c.oid AND (i.indisunique OR i.indisexclusion) AND NOT i.indisprimary
      AND (a.attnum = ANY (i.indkey) OR i.indexprs IS NOT NULL OR i.indpred IS NOT NULL)))`;

const REFERENCES = `SELECT json_agg(DISTINCT confrelid::int8) FROM pg_constraint
  WHERE conrelid = c.oid AND contype = 'f' AND confrelid <> c.oid`;

/**
 * Condition that a foreign key references the table. It reads the catalogs without the merge's scope, because the
 * referencing table may be outside it.
 */
const IS_REFERENCED = `EXISTS (SELECT FROM pg_catalog.pg_depend
  WHERE refclassid = 'pg_class'::regclass
    AND refobjid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)))
    AND classid = 'pg_constraint'::regclass
    AND refobjid = (SELECT confrelid FROM pg_catalog.pg_constraint WHERE oid = objid))`;

const EXTENSION = `SELECT json_build_object('version', extversion, 'filter',
  extcondition[array_position(extconfig, c.oid)])
  FROM pg_extension WHERE c.oid = ANY (extconfig)`;

/** Returns a query with one JSON description for each table that matches `condition`. */
const tablesWhere = (condition: string): string => `SELECT json_build_object(
    'oid', c.oid::int8,
    'schema', n.nspname,
    'name', c.relname,
    'isPartitioned', c.relkind = 'p',
    'lastNumber', c.relnatts,
    'generated', ARRAY(
      SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped AND attgenerated <> ''),
    'constrained', COALESCE((${CONSTRAINED}), '[]'),
    'references', COALESCE((${REFERENCES}), '[]'),
    'columns', COALESCE((${COLUMNS}), '[]'),
    'keys', COALESCE((${KEYS}), '[]'),
    'parts', COALESCE((${PARTS}), '[]'),
    'extension', (${EXTENSION}),
    'isReferenced', ${IS_REFERENCED},
    'has_foreign_parts', c.relkind = 'p' AND EXISTS (
      SELECT FROM pg_partition_tree(c.oid) t JOIN pg_class f ON f.oid = t.relid WHERE f.relkind = 'f'))::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p') AND ${condition}
  ORDER BY n.nspname, c.relname`;
const HAS_COMPARED_DATA = `c.relpersistence = 'p' AND ${IS_USERS} AND NOT ${IS_EXTENSION_HISTORY}`;
const TABLES = tablesWhere(`NOT c.relispartition AND ${HAS_COMPARED_DATA}`);

const SEQUENCES = `SELECT json_build_object(
    'schema', n.nspname, 'name', c.relname, 'relfilenode', c.relfilenode::int8)::text
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind = 'S' AND ${HAS_COMPARED_DATA}
  ORDER BY n.nspname, c.relname`;

/** Selects a note for each relation whose rows a diff or merge does not compare, ordered by name. */
const LEFT_OUT = `SELECT format('%I.%I: %s', n.nspname, c.relname, CASE
      WHEN c.relkind = 'f' THEN 'foreign table, not compared (its rows are on another server)'
      WHEN c.relkind = 'm' THEN 'materialized view, not compared (REFRESH rebuilds it)'
      ELSE 'unlogged table, not compared (it is empty in a new branch)' END)
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE (c.relkind IN ('f', 'm') AND NOT c.relispartition OR c.relkind = 'r' AND c.relpersistence = 'u') AND ${IS_USERS}
  ORDER BY n.nspname, c.relname`;

/** Reads the user tables. Referenced tables come before the tables that reference them, except in cycles. */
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

/**
 * Reads the named tables, ordered by name. Unlike `readTables`, this also accepts partitions, unlogged tables and
 * catalogs.
 */
export function readNamed(client: Client, tables: readonly Pick<Table, 'schema' | 'name'>[]): Promise<Table[]> {
  const oids = tables.map(({ schema, name }) => `to_regclass(${literal(quoteName(schema, name))})`);
  return readWithKeys(client, tablesWhere(`c.oid IN (${oids.join(', ')})`));
}

async function readWithKeys(client: Client, query: string): Promise<Table[]> {
  const tables = await readJson<Omit<Table, keyof Key>>(client, query);
  return tables.map((table) => ({ ...table, ...(table.keys[0] ?? NO_KEY) }));
}

/**
 * Returns a copy of the table's description that uses `columns` as the key. Returns undefined if the table has no
 * unique index on exactly those columns.
 */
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

/** Returns the rows of a query, with the values in Postgres' text format. */
export async function readCells(client: Client, text: string, values: readonly unknown[] = []): Promise<Cells[]> {
  return (await client.query<(string | null)[]>({ text, values: [...values], rowMode: 'array', types: AS_TEXT })).rows;
}

/** Runs a query that returns one JSON text per row, and parses the rows. */
export async function readJson<T>(client: Client, text: string): Promise<T[]> {
  const { rows } = await client.query<[string]>({ text, rowMode: 'array' });
  return rows.map(([json]) => JSON.parse(json) as T);
}
