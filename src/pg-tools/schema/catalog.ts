/** What the schema planner reads from the catalogs in addition to pg_dump's output. Identities are OIDs. */
import { list, pick, type Query, sql } from '../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  detachingPartitions,
  INDEX,
  indexColumns,
  indexes,
  RELATION,
  relations,
  SEQUENCE,
  sequences,
} from '../../postgres/catalog/relations.ts';

export interface Column {
  /** The `attnum`, which survives a rename and is never used again. */
  readonly number: number;
  readonly name: string;
  /** The type's name without its modifier, as test_decoding prints it. */
  readonly typeName: string;
  /** The type's OID, its modifier and the collation's OID. */
  readonly typeId: string;
  readonly type: string;
  /** A COLLATE clause, or empty. */
  readonly collation: string;
  readonly isNotNull: boolean;
  readonly isGenerated: boolean;
  /** True for a generated column that is not stored. */
  readonly isVirtual?: boolean;
  readonly isInherited: boolean;
  /** The default or generation expression. Setting one gives it a new OID. */
  readonly default: { readonly oid: number; readonly sql: string } | null;
  /** The column's value in rows that were stored before it was added (`attmissingval`). */
  readonly missing: string | null;
  /** Clauses of ALTER COLUMN that set the statistics target, storage and compression. */
  readonly settings: readonly string[];
  readonly hasDefaultSettings: boolean;
  readonly options: readonly string[];
}

/** A validated constraint that is part of CREATE TABLE: a check or, from Postgres 18, NOT NULL. */
export interface Constraint {
  readonly oid: number;
  readonly name: string;
  readonly sql: string;
  readonly isCheck: boolean;
  readonly isInherited: boolean;
}

/** An object's identity. `name` is qualified and quoted. */
export interface Named {
  readonly oid: number;
  readonly schema: string;
  readonly ownName: string;
  readonly name: string;
}

export interface Table extends Named {
  /** False for partitioned and unlogged tables. */
  readonly hasRows: boolean;
  readonly file: number;
  /** See `STORAGE`. */
  readonly storage: string;
  /**
   * Versions that change whenever the table, or respectively its schema, is renamed. Some other DDL changes them too.
   */
  readonly nameVersion: string;
  readonly schemaVersion: string;
  /** The unique index by which streamed changes find their rows. `oid` is that of its constraint, if it has one. */
  readonly key: { readonly oid: number; readonly columns: readonly number[]; readonly columnsVersion: string } | null;
  /** False if the stream cannot tell which rows an update or a deletion has changed. */
  readonly hasIdentity: boolean;
  /** Changes whenever a column's row in pg_attribute does. */
  readonly columnsVersion: string;
  /** The number of columns that the table has ever had. */
  readonly columnCount: number;
  readonly columns: readonly Column[];
  readonly constraints: readonly Constraint[];
  readonly parents: readonly number[];
  /** The root of the partition tree, if the table is in one. */
  readonly root: number | null;
  /** Clauses of ALTER TABLE that set the replica identity and FORCE ROW LEVEL SECURITY. */
  readonly settings: readonly string[];
  readonly options: readonly string[];
  /** The table's properties that cannot be altered in place. If they differ, the table is recreated. */
  readonly fixed: string;
}

export interface Sequence extends Named {
  /** The clauses of ALTER SEQUENCE. */
  readonly options: string;
  readonly isLogged: boolean;
  readonly isAscending: boolean;
}

export interface EnumType extends Named {
  readonly labels: readonly { readonly oid: number; readonly label: string }[];
}

/** The `xmin` of each label of an enum by its OID, or of each attribute of a composite type by its number. */
export type MemberVersions = Readonly<Record<number, string>>;

/** An index of a partition that is attached to an index of the parent. Keys are `catalog/oid`, as `keyOf` has them. */
export interface AttachedIndex {
  readonly schema: string;
  readonly name: string;
  readonly key: string;
  readonly parentKey: string;
  readonly table: number;
}

export interface SchemaCatalog {
  readonly major: number;
  readonly tables: readonly Table[];
  readonly sequences: readonly Sequence[];
  readonly enums: readonly EnumType[];
  readonly typeMembers: readonly { readonly oid: number; readonly versions: MemberVersions }[];
  readonly attachedIndexes: readonly AttachedIndex[];
  /** The partitions, including foreign ones, whose `DETACH PARTITION CONCURRENTLY` is unfinished. */
  readonly detaching: readonly Named[];
  /** The keys of the objects to leave out, together with everything that depends on them. */
  readonly excludedKeys: readonly string[];
}

/**
 * An expression on pg_class that changes whenever rows may have changed without logical decoding showing it: by
 * REFRESH, or between SET UNLOGGED and SET LOGGED. These commands replace the TOAST table, which TRUNCATE and VACUUM
 * FULL keep. For a table without a TOAST table it is the relfilenode, which all of these commands change.
 */
export const STORAGE = `CASE WHEN relkind = 'r' AND reltoastrelid <> 0 THEN reltoastrelid ELSE relfilenode END::text`;

/** An expression on pg_class that changes whenever the schema's row does, even if it is renamed and renamed back. */
export const SCHEMA_VERSION = `(SELECT oid || ' ' || xmin FROM pg_namespace WHERE oid = relnamespace)`;

const NAMED = { ...pick(RELATION, 'oid', 'schema'), ownName: RELATION.name, name: RELATION.qualifiedName };

export const columnsVersion = (table: string): string =>
  `(SELECT count(*) || ':' || coalesce(sum(xmin::text::int8), 0) FROM pg_attribute WHERE attrelid = ${table})`;

/** The index by which streamed changes find their rows. The stream lacks generated columns. */
const IS_STREAMED_KEY = `${INDEX.isReplicaIdentity}
  AND NOT ${indexColumns(COLUMN.number, { where: COLUMN.isGenerated }).exists}`;

/** Unlike `indexColumns`, this has the columns in the table's order, and each of them once. */
const IS_IN_KEY = 'a.attnum = ANY (i.indkey[:i.indnkeyatts - 1])';
const KEY = indexes(
  {
    // Identify a key by its constraint's OID if it has one, because REINDEX CONCURRENTLY changes the index's OID.
    oid: sql<number>(`coalesce((SELECT oid FROM pg_constraint
      WHERE conrelid = i.indrelid AND conindid = i.indexrelid AND contype IN ('p', 'u')), i.indexrelid)::int8`),
    columns: columns(COLUMN.number, { where: IS_IN_KEY }).all,
    columnsVersion: sql<string>(
      `SELECT sum(value)::text FROM (${columns(sql('a.xmin::text::int8'), { where: IS_IN_KEY }).text}) AS versions`,
    ),
  },
  { where: IS_STREAMED_KEY },
);

/** The condition that the table `c` has a `Table.key`. */
export const HAS_KEY = KEY.exists;

const CONSTRAINTS = constraints(
  {
    ...pick(CONSTRAINT, 'oid', 'name'),
    sql: CONSTRAINT.definition,
    isCheck: sql<boolean>(`k.contype = 'c'`),
    isInherited: CONSTRAINT.isInherited,
  },
  { where: `k.contype IN ('c', 'n') AND ${CONSTRAINT.isValid}`, orderBy: 'k.oid' },
);

function columnsIn(major: number): Query<Column> {
  const compression = major >= 14 ? 'attcompression' : `''::"char"`;
  return columns({
    ...pick(COLUMN, 'number', 'name'),
    typeName: sql<string>('format_type(atttypid, NULL)'),
    typeId: sql<string>(`concat_ws(' ', atttypid, atttypmod, attcollation)`),
    type: COLUMN.type,
    collation: sql<string>(
      `CASE WHEN attcollation <> typcollation THEN ' COLLATE ' || attcollation::regcollation ELSE '' END`,
    ),
    ...pick(COLUMN, 'isNotNull', 'isGenerated', 'isInherited', 'isVirtual'),
    default: sql<Column['default']>(`CASE WHEN ${COLUMN.hasExpression}
      THEN json_build_object('oid', ${COLUMN.expressionOid}, 'sql', ${COLUMN.expression}) END`),
    missing: COLUMN.missing,
    settings: sql<string[]>(`array_remove(ARRAY['SET STATISTICS ' || coalesce(attstattarget, -1),
      'SET STORAGE ' || CASE attstorage WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN'
        ELSE 'EXTENDED' END,
      CASE WHEN typstorage <> 'p' THEN 'SET COMPRESSION ' ||
        CASE ${compression} WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' ELSE 'default' END END], NULL)`),
    hasDefaultSettings: sql<boolean>(
      `coalesce(attstattarget, -1) = -1 AND attstorage = typstorage AND ${compression} = ''`,
    ),
    options: sql<string[]>(`ARRAY(SELECT o FROM unnest(attoptions) AS o WHERE o !~ '^pg_attver=')`),
  });
}

/** Returns a query for `Table` rows. `from` has the columns of pg_class. */
export function tablesQuery(from: string, major: number): string {
  const table = {
    ...NAMED,
    hasRows: sql<boolean>(`relkind = 'r' AND ${RELATION.isLogged}`),
    file: RELATION.file,
    storage: sql<string>(STORAGE),
    nameVersion: sql<string>('SELECT xmin::text FROM pg_type WHERE oid = reltype'),
    schemaVersion: sql<string>(SCHEMA_VERSION),
    key: KEY.first,
    hasIdentity: sql<boolean>(`relreplident = 'f' OR ${HAS_KEY}`),
    columnsVersion: sql<string>(columnsVersion('c.oid')),
    columnCount: RELATION.lastNumber,
    columns: columnsIn(major).all,
    constraints: CONSTRAINTS.all,
    ...pick(RELATION, 'parents', 'root'),
    settings: sql<string[]>(`array_remove(ARRAY[
      CASE WHEN relforcerowsecurity THEN '' ELSE 'NO ' END || 'FORCE ROW LEVEL SECURITY',
      'REPLICA IDENTITY ' || CASE relreplident WHEN 'd' THEN 'DEFAULT' WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING'
      END], NULL)`),
    options: sql<string[]>(`coalesce(reloptions, '{}') ||
      ARRAY(SELECT 'toast.' || unnest(t.reloptions) FROM pg_class t WHERE t.oid = c.reltoastrelid)`),
    fixed: sql<string>(`concat_ws(' ', relkind, relpersistence, reloftype)`),
  };
  return (relations(table, { from, where: RELATION.isTable, orderBy: 'c.oid' }) satisfies Query<Table>).text;
}

/** Returns a query for each list of `SchemaCatalog` that describes objects. `from` is as for `tablesQuery`. */
export function catalogQueries(from: string, major: number): Record<string, string> {
  const indexKey = (index: string): string => `coalesce((SELECT '2606/' || oid FROM pg_constraint
    WHERE conindid = ${index} AND contype IN ('p', 'u', 'x')), '1259/' || ${index})`;
  return {
    tables: tablesQuery(from, major),
    sequences: sequences(
      { ...NAMED, isLogged: RELATION.isLogged, ...pick(SEQUENCE, 'isAscending', 'options') },
      { from, orderBy: 'c.oid' },
    ).text,
    enums: `SELECT t.oid::int8, nspname AS schema, typname AS "ownName", format('%I.%I', nspname, typname) AS name,
        ${list(`SELECT e.oid::int8, enumlabel AS label FROM pg_enum e WHERE enumtypid = t.oid ORDER BY enumsortorder`)}
          AS labels
      FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE typtype = 'e'`,
    typeMembers: `SELECT enumtypid::int8 AS oid, json_object_agg(oid, xmin) AS versions FROM pg_enum GROUP BY enumtypid
      UNION ALL SELECT reltype::int8, json_object_agg(attnum, a.xmin)
      FROM pg_class c JOIN pg_attribute a ON attrelid = c.oid WHERE relkind = 'c' GROUP BY reltype`,
    detaching: detachingPartitions(NAMED).text,
    attachedIndexes: `SELECT nspname AS schema, relname AS name, ${indexKey('c.oid')} AS key,
        ${indexKey('inhparent')} AS "parentKey", indrelid::int8 AS table
      FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid JOIN pg_class c ON c.oid = inhrelid
        JOIN pg_namespace n ON n.oid = relnamespace`,
  };
}
