/**
 * Reads the definitions of a database's user tables from its catalogs. The rows of a partition count as rows of its
 * root table.
 */
import type { Client } from 'pg';
import type { Cells } from '../../api/row-comparison.ts';
import { IS_EXTENSION_HISTORY } from '../../postgres/catalog/extension-history.ts';
import { not, pick, read, sql } from '../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  INDEX,
  INDEX_COLUMN,
  indexColumns,
  indexes,
  related,
  RELATION,
  relations,
} from '../../postgres/catalog/relations.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { scoped } from './scope.ts';

/** Type parsers that return every value in Postgres' text format. */
export const AS_TEXT = { getTypeParser: () => String };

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

const COLUMNS = columns(
  {
    ...pick(COLUMN, 'name', 'number', 'type', 'bareType', 'collation'),
    missing: sql<string | null>(
      `CASE WHEN ${RELATION.isPartitioned} THEN ${COLUMN.missingInPartitions} ELSE ${COLUMN.missing} END`,
    ),
    default: sql<string | null>(`CASE WHEN ${COLUMN.isIdentity} THEN 'GENERATED AS IDENTITY'
      ELSE coalesce(${COLUMN.expression}, ${COLUMN.typeDefault}) END`),
    isNotNull: COLUMN.isNotNull,
    isAlwaysGenerated: COLUMN.isAlwaysIdentity,
  },
  { where: not(COLUMN.isGenerated) },
);

const KEYS = indexes(
  {
    name: INDEX.name,
    parts: indexColumns({ ...pick(COLUMN, 'name', 'canHoldNull', 'isGenerated'), equals: INDEX_COLUMN.equals }).all,
  },
  { where: INDEX.isKey },
);
const NO_KEY: Key = { key: null, keyIndex: null, keyOperators: [] };

/** The function also finds the files of catalogs. */
const PART = { ...pick(RELATION, 'schema', 'name'), relfilenode: sql<number>('pg_relation_filenode(c.oid)::int8') };

const IS_CONSTRAINED = indexes(INDEX.name, {
  where: `${INDEX.isConstraining} AND NOT ${INDEX.isPrimary}
    AND (a.attnum = ANY (i.indkey) OR ${INDEX.hasExpression} OR ${INDEX.isPartial})`,
}).exists;

const REFERENCES = constraints(CONSTRAINT.target, {
  where: `k.contype = 'f' AND k.confrelid <> c.oid`,
  orderBy: CONSTRAINT.target,
});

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

const TABLE = {
  ...pick(RELATION, 'oid', 'schema', 'name', 'isPartitioned', 'lastNumber'),
  generated: columns(COLUMN.name, { where: COLUMN.isGenerated }).all,
  constrained: columns(COLUMN.name, { where: `${COLUMN.isAlwaysIdentity} OR ${IS_CONSTRAINED}` }).all,
  references: REFERENCES.all,
  columns: COLUMNS.all,
  keys: KEYS.all,
  parts: related(RELATION.tree, PART, { where: `c.relkind = 'r'`, orderBy: 'c.oid' }).all,
  extension: sql<Table['extension']>(EXTENSION),
  isReferenced: sql<boolean>(IS_REFERENCED),
  has_foreign_parts: sql<boolean>(
    `${RELATION.isPartitioned} AND ${related(RELATION.tree, RELATION.oid, { where: `c.relkind = 'f'` }).exists}`,
  ),
};
const tablesWhere = (condition: string) => relations(TABLE, { where: `${RELATION.isTable} AND ${condition}` });
const HAS_COMPARED_DATA = `${RELATION.isLogged} AND ${IS_USERS} AND NOT ${IS_EXTENSION_HISTORY}`;
const TABLES = tablesWhere(`NOT ${RELATION.isPartition} AND ${HAS_COMPARED_DATA}`);

const SEQUENCES = relations(
  { ...pick(RELATION, 'schema', 'name'), relfilenode: RELATION.file },
  { where: `c.relkind = 'S' AND ${HAS_COMPARED_DATA}` },
);

/** Selects a note for each relation whose rows a diff or merge does not compare, ordered by name. */
const LEFT_OUT = `SELECT format('%I.%I: %s', n.nspname, c.relname, CASE
      WHEN c.relkind = 'f' THEN 'foreign table, not compared (its rows are on another server)'
      WHEN c.relkind = 'm' THEN 'materialized view, not compared (REFRESH rebuilds it)'
      ELSE 'unlogged table, not compared (it is empty in a new branch)' END)
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE (c.relkind IN ('f', 'm') AND NOT ${RELATION.isPartition} OR c.relkind = 'r' AND c.relpersistence = 'u')
    AND ${IS_USERS}
  ORDER BY n.nspname, c.relname`;

/** Reads the user tables. Referenced tables come before the tables that reference them, except in cycles. */
export async function readTables(client: Client): Promise<Table[]> {
  const tables = new Map((await readWithKeys(client, scoped(client, TABLES))).map((table) => [table.oid, table]));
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

async function readWithKeys(client: Client, query: typeof TABLES): Promise<Table[]> {
  return (await read(client, query)).map((table) => {
    const keys = table.keys
      .filter(({ parts }) => parts.every(({ canHoldNull, isGenerated }) => !canHoldNull && !isGenerated))
      .map(({ name, parts }) => ({
        keyIndex: name,
        key: parts.map((part) => part.name),
        keyOperators: parts.map((part) => part.equals),
      }));
    return { ...table, references: [...new Set(table.references)], keys, ...(keys[0] ?? NO_KEY) };
  });
}

/**
 * Returns a copy of the table's description that uses the named columns as the key. Returns undefined if the table has
 * no unique index on exactly those columns.
 */
export function withKey(table: Table, names: readonly string[]): Table | undefined {
  const found = table.keys.find(
    ({ key }) => key!.length === names.length && key!.every((name) => names.includes(name)),
  );
  return found && { ...table, ...found };
}

export function readSequences(client: Client): Promise<Part[]> {
  return read(client, scoped(client, SEQUENCES));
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
