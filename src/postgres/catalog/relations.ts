/**
 * The model of Postgres' catalog: relations with their columns, indexes and constraints, and sequences. Each property
 * is defined once, as SQL for Postgres 13 and later that needs no privileges. A query has only the properties that its
 * caller selects:
 *
 *   relations({ name: RELATION.name, columns: columns(pick(COLUMN, 'name', 'type')).all }, { where: RELATION.isTable })
 *
 * A caller's own conditions and fields can use these aliases: `c` (pg_class), `n` (pg_namespace), `a` (pg_attribute),
 * `t` (the column's pg_type), `i` (pg_index), `k` (pg_constraint) and `s` (pg_sequence).
 *
 * Catalogs are named without their schema, so that a merge can restrict them (merge/core/scope.ts). A privileged
 * session must therefore set a safe search path. A property locks no user table, unless its comment says so.
 */
import type { Client } from 'pg';
import { equalityOf, operatorNamed } from '../operators.ts';
import { FIRST_NORMAL_OID } from '../relation.ts';
import { type Filter, read, select, type Selected, type Selection, type Sql, sql } from './query.ts';

const DEFAULT_COLLATION = 100;
const IN_SCHEMA = 'JOIN pg_namespace n ON n.oid = c.relnamespace';
/** Postgres removes this join from a query that does not use the type. */
const WITH_TYPE = 'LEFT JOIN pg_type t ON t.oid = a.atttypid';
const OWN_DEFAULT = 'pg_attrdef d WHERE d.adrelid = a.attrelid AND d.adnum = a.attnum';
const IS_FOREIGN_KEY = `k.contype = 'f' AND k.conparentid = 0`;
/** `pg_partition_root` stops at a pending detach. Postgres 13 lacks `pg_inherits.inhdetachpending`. */
const IS_OWN_ROOT = 'pg_catalog.pg_partition_root(c.oid)::oid IS NOT DISTINCT FROM c.oid';
const BY_NAME = 'n.nspname, c.relname';

interface Source extends Filter {
  /** A subquery or CTE with the columns of pg_class, to read instead of all relations. */
  readonly from?: string;
}

/** Selects relations of every kind, ordered by schema and name. */
export function relations<S extends Selection>(selection: S, { from = 'pg_class', ...filter }: Source = {}) {
  return select(selection, `${from} c ${IN_SCHEMA}`, { orderBy: BY_NAME }, filter);
}

/** Reads one relation, which is given by its OID or its SQL name. Throws if it does not exist. */
export async function readRelation<S extends Selection>(
  client: Client,
  relation: number | string,
  selection: S,
): Promise<Selected<S>> {
  const rows = await read(client, relations(selection, { where: 'c.oid = $1::regclass' }), [relation]);
  if (rows.length === 0) throw new Error(`relation ${relation} does not exist`);
  return rows[0]!;
}

/** Selects the relations with `RELATION.isDetaching`. It reads only the rows of pg_class that have a parent. */
export function detachingPartitions<S extends Selection>(selection: S) {
  return relations(selection, {
    where: `c.oid = ANY (ARRAY(SELECT inhrelid FROM pg_inherits)) AND ${RELATION.isDetaching}`,
  });
}

/** Selects sequences, which have the properties of both `RELATION` and `SEQUENCE`. */
export function sequences<S extends Selection>(selection: S, { from = 'pg_class', ...filter }: Source = {}) {
  const source = `${from} c ${IN_SCHEMA} JOIN pg_sequence s ON s.seqrelid = c.oid`;
  return select(selection, source, { orderBy: BY_NAME }, filter);
}

/** Selects the relations in an array of OIDs, such as `RELATION.parents`, in that order. */
export function related<S extends Selection>(oids: string, selection: S, filter?: Filter) {
  const source = `(SELECT ${oids}::oid[]) AS listed (oids), pg_class c ${IN_SCHEMA}`;
  const base = { where: 'c.oid = ANY (listed.oids)', orderBy: 'pg_catalog.array_position(listed.oids, c.oid)' };
  return select(selection, source, base, filter);
}

/** Returns a field for the relation with an OID, such as `CONSTRAINT.target`. The relation must exist. */
export function relationAt<S extends Selection>(oid: string, selection: S): Sql<Selected<S>> {
  const source = `(SELECT ${oid}) AS wanted (oid), pg_class c ${IN_SCHEMA}`;
  return sql(select(selection, source, { where: 'c.oid = wanted.oid' }).first);
}

/** Selects a relation's columns in their order, without system columns and dropped ones. */
export function columns<S extends Selection>(selection: S, filter?: Filter) {
  const where = 'a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped';
  return select(selection, `pg_attribute a ${WITH_TYPE}`, { where, orderBy: 'a.attnum' }, filter);
}

/** Selects a relation's indexes: the primary key first, and then the others from oldest to newest. */
export function indexes<S extends Selection>(selection: S, filter?: Filter) {
  const base = { where: 'i.indrelid = c.oid', orderBy: 'i.indisprimary DESC, i.indexrelid' };
  return select(selection, 'pg_index i', base, filter);
}

/** Selects the key columns of an index in its order, without expressions and INCLUDE columns. See `INDEX_COLUMN`. */
export function indexColumns<S extends Selection>(selection: S, filter?: Filter) {
  return listedColumns('i.indrelid', 'i.indkey[:i.indnkeyatts - 1]', selection, filter);
}

/** Selects a relation's constraints, ordered by name. */
export function constraints<S extends Selection>(selection: S, filter?: Filter) {
  return select(selection, 'pg_constraint k', { where: 'k.conrelid = c.oid', orderBy: 'k.conname' }, filter);
}

/** Selects the foreign keys that were declared on a relation, without the copies that Postgres adds for partitions. */
export function foreignKeys<S extends Selection>(selection: S, filter?: Filter) {
  const where = `k.conrelid = c.oid AND ${IS_FOREIGN_KEY}`;
  return select(selection, 'pg_constraint k', { where, orderBy: 'k.conname' }, filter);
}

/** Selects those of all relations, from oldest to newest. `RELATION` describes the referencing table. */
export function allForeignKeys<S extends Selection>(selection: S, filter?: Filter) {
  const source = `pg_constraint k JOIN pg_class c ON c.oid = k.conrelid ${IN_SCHEMA}`;
  return select(selection, source, { where: IS_FOREIGN_KEY, orderBy: 'k.oid' }, filter);
}

/** Selects the columns of a constraint, in its order. */
export function constraintColumns<S extends Selection>(selection: S, filter?: Filter) {
  return listedColumns('k.conrelid', 'k.conkey', selection, filter);
}

/** Selects the columns that a foreign key references, in its order. */
export function referencedColumns<S extends Selection>(selection: S, filter?: Filter) {
  return listedColumns('k.confrelid', 'k.confkey', selection, filter);
}

function listedColumns<S extends Selection>(relation: string, numbers: string, selection: S, filter?: Filter) {
  const source = `pg_catalog.unnest(${numbers}) WITH ORDINALITY AS part (number, place)
    JOIN pg_attribute a ON a.attrelid = ${relation} AND a.attnum = part.number ${WITH_TYPE}`;
  // The condition keeps a hash join from reading all columns of the relation.
  return select(selection, source, { where: `a.attnum = ANY (${numbers})`, orderBy: 'part.place' }, filter);
}

/** Returns SQL for the OID of the root of a relation's partition tree, or of the relation itself if it is in none. */
export function rootOf(oid: string): string {
  return `coalesce(pg_partition_root(${oid})::oid, ${oid})`;
}

/** Returns SQL for `COLUMN.bareType`. `type` is an SQL expression for the type's OID. */
export function bareTypeOf(type: string): string {
  return `format_type(${baseTypeOf(type)}, -1)`;
}

function baseTypeOf(type: string): string {
  return `(WITH RECURSIVE over (type, base) AS (
      SELECT oid, typbasetype FROM pg_type WHERE oid = ${type}
      UNION ALL SELECT base, (SELECT typbasetype FROM pg_type WHERE oid = base) FROM over WHERE base <> 0)
    SELECT type FROM over WHERE base = 0)`;
}

export const COLUMN = {
  name: sql<string>('a.attname'),
  /** The name as pg_dump quotes it. */
  quotedName: sql<string>('quote_ident(a.attname)'),
  /** The `attnum`, which a rename keeps and a new column does not reuse. It can differ in a partition. */
  number: sql<number>('a.attnum'),
  /** The type in SQL syntax, with its modifier. */
  type: sql<string>('format_type(a.atttypid, a.atttypmod)'),
  typeOid: sql<number>('a.atttypid::int8'),
  modifier: sql<number>('a.atttypmod'),
  /** The type without a modifier, or the base type of a domain. A cast to it never truncates. */
  bareType: sql<string>(bareTypeOf('a.atttypid')),
  bareTypeOid: sql<number>(`${baseTypeOf('a.atttypid')}::int8`),
  /** The collation's SQL name. Null if the column has the database's collation or none. */
  collation: sql<string | null>(
    `CASE WHEN a.attcollation NOT IN (0, ${DEFAULT_COLLATION}) THEN a.attcollation::regcollation::text END`,
  ),
  /** False if the collation takes different bytes for equal. */
  isDeterministic: sql<boolean>(
    `a.attcollation IN (0, ${DEFAULT_COLLATION})
      OR (SELECT collisdeterministic FROM pg_collation WHERE oid = a.attcollation)`,
  ),
  isNotNull: sql<boolean>('a.attnotnull'),
  /** Also true under a NOT NULL constraint that is NOT VALID. */
  canHoldNull: sql<boolean>(`NOT a.attnotnull OR EXISTS (SELECT FROM pg_constraint
    WHERE conrelid = a.attrelid AND contype = 'n' AND conkey[1] = a.attnum AND NOT convalidated)`),
  isGenerated: sql<boolean>(`a.attgenerated <> ''`),
  /** True for a generated column that is not stored. */
  isVirtual: sql<boolean>(`a.attgenerated = 'v'`),
  isIdentity: sql<boolean>(`a.attidentity <> ''`),
  /** True for GENERATED ALWAYS AS IDENTITY, which an UPDATE cannot set. */
  isAlwaysIdentity: sql<boolean>(`a.attidentity = 'a'`),
  isInherited: sql<boolean>('a.attinhcount > 0'),
  /** True if the table declares the column itself. It may inherit the column as well. */
  isLocal: sql<boolean>('a.attislocal'),
  hasExpression: sql<boolean>('a.atthasdef'),
  /** The default or generation expression. Locks the table. */
  expression: sql<string | null>(
    `CASE WHEN a.atthasdef THEN (SELECT pg_get_expr(d.adbin, d.adrelid) FROM ${OWN_DEFAULT}) END`,
  ),
  /** Setting an expression gives it a new OID. */
  expressionOid: sql<number | null>(`SELECT d.oid::int8 FROM ${OWN_DEFAULT}`),
  /** The default of the column's type, such as a domain. */
  typeDefault: sql<string | null>('t.typdefault'),
  /** The columns from which a generated column is computed. Before Postgres 15, the column itself depends on them. */
  inputs: sql<string[]>(`CASE WHEN a.attgenerated = '' THEN '{}' ELSE ARRAY(SELECT attname FROM pg_attribute
    WHERE attrelid = a.attrelid AND attnum <> a.attnum AND attnum = ANY (ARRAY(
      SELECT refobjsubid FROM pg_depend WHERE refobjid = a.attrelid
        AND classid = 'pg_attrdef'::regclass AND objid = (SELECT d.oid FROM ${OWN_DEFAULT})
      UNION ALL SELECT refobjsubid FROM pg_depend WHERE refobjid = a.attrelid
        AND classid = 'pg_class'::regclass AND objid = a.attrelid AND objsubid = a.attnum))
    ORDER BY attname) END`),
  /** The value in rows that were stored before the column was added. A partitioned table has none of its own. */
  missing: sql<string | null>(`CASE WHEN a.atthasmissing THEN pg_catalog.array_to_string(a.attmissingval, '') END`),
  /** That value in the oldest partition that has one. Locks the partitions. */
  missingInPartitions: sql<string | null>(`SELECT pg_catalog.array_to_string(p.attmissingval, '')
    FROM pg_partition_tree(a.attrelid) JOIN pg_attribute p ON p.attrelid = relid
    WHERE p.attname = a.attname AND p.atthasmissing ORDER BY relid LIMIT 1`),
  /** The OIDs of the sequence of an identity column, or of those that the default uses. */
  sequences: sql<number[]>(`ARRAY(SELECT seqrelid::int8 FROM pg_sequence
    WHERE (a.atthasdef OR a.attidentity <> '') AND seqrelid IN (
      SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = a.attrelid
        AND refobjsubid = a.attnum AND classid = 'pg_class'::regclass AND deptype = 'i'
      UNION ALL SELECT refobjid FROM pg_depend, ${OWN_DEFAULT}
        AND classid = 'pg_attrdef'::regclass AND objid = d.oid AND refclassid = 'pg_class'::regclass))`),
};

/** What a column has within `indexColumns`, in addition to `COLUMN`. */
export const INDEX_COLUMN = {
  /** The index's equality operator, as `OPERATOR(…)`. Null if the index is not a B-tree. */
  equals: sql<string | null>(operatorNamed(equalityOf('i.indclass[part.place::int - 1]'))),
  /** False if the index's collation takes different bytes for equal. */
  isDeterministic: sql<boolean>(`NOT EXISTS (SELECT FROM pg_collation
    WHERE oid = i.indcollation[part.place::int - 1] AND NOT collisdeterministic)`),
  /** True if the index rejects equal values: it is unique, or its exclusion constraint compares the column with `=`. */
  excludesEqual: sql<boolean>(`i.indisunique OR EXISTS (
    SELECT FROM pg_constraint JOIN pg_operator o ON o.oid = conexclop[part.place::int]
    WHERE conrelid = i.indrelid AND conindid = i.indexrelid AND oprname = '=')`),
};

export const INDEX = {
  name: sql<string>('SELECT relname FROM pg_class WHERE oid = i.indexrelid'),
  /** The CREATE INDEX statement. Locks the table. */
  definition: sql<string>('pg_get_indexdef(i.indexrelid)'),
  isPrimary: sql<boolean>('i.indisprimary'),
  isUnique: sql<boolean>('i.indisunique'),
  isExclusion: sql<boolean>('i.indisexclusion'),
  /** True if the index rejects some rows because of others. */
  isConstraining: sql<boolean>('i.indisunique OR i.indisexclusion'),
  isValid: sql<boolean>('i.indisvalid'),
  isDeferrable: sql<boolean>('NOT i.indimmediate'),
  isPartial: sql<boolean>('i.indpred IS NOT NULL'),
  hasExpression: sql<boolean>('i.indexprs IS NOT NULL'),
  /** True if no two rows ever have equal values in the key columns, unless one of the values is NULL. */
  isKey: sql<boolean>('i.indisunique AND i.indimmediate AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL'),
  /** True for the index by which logical decoding identifies the table's rows. */
  isReplicaIdentity: sql<boolean>(`i.indisvalid AND i.indimmediate
    AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'n' THEN false ELSE i.indisprimary END`),
  /** The key columns, by name. An index with an expression has all columns that it depends on. */
  usedColumns: sql<string[]>(`ARRAY(SELECT attname FROM pg_attribute
    WHERE attrelid = i.indrelid AND attnum > 0 AND attnum = ANY (i.indkey[:i.indnkeyatts - 1]::int2[] || ARRAY(
      SELECT refobjsubid::int2 FROM pg_depend WHERE i.indexprs IS NOT NULL
        AND classid = 'pg_class'::regclass AND objid = i.indexrelid AND refobjid = i.indrelid))
    ORDER BY attname)`),
};

export const CONSTRAINT = {
  oid: sql<number>('k.oid::int8'),
  name: sql<string>('k.conname'),
  /** As in `pg_constraint.contype`. */
  kind: sql<'c' | 'f' | 'n' | 'p' | 't' | 'u' | 'x'>('k.contype'),
  /** Locks the table. */
  definition: sql<string>('pg_get_constraintdef(k.oid)'),
  isValid: sql<boolean>('k.convalidated'),
  /** True if the table does not declare the constraint itself. */
  isInherited: sql<boolean>('NOT k.conislocal'),
  columns: constraintColumns(COLUMN.name).all,
  /** The OID of the table that a foreign key references. */
  target: sql<number>('k.confrelid::int8'),
  targetColumns: referencedColumns(COLUMN.name).all,
  /** True if a write to the referenced table can change the referencing table. */
  cascades: sql<boolean>(`k.confupdtype NOT IN ('a', 'r') OR k.confdeltype NOT IN ('a', 'r')`),
};

export const RELATION = {
  oid: sql<number>('c.oid::int8'),
  schema: sql<string>('n.nspname'),
  name: sql<string>('c.relname'),
  /** The schema and the name, quoted where necessary. */
  qualifiedName: sql<string>(`pg_catalog.format('%I.%I', n.nspname, c.relname)`),
  /** As in `pg_class.relkind`. */
  kind: sql<string>('c.relkind'),
  /** True for a plain or partitioned table, including a partition. */
  isTable: sql<boolean>(`c.relkind IN ('r', 'p')`),
  isPartitioned: sql<boolean>(`c.relkind = 'p'`),
  /** False once `DETACH PARTITION CONCURRENTLY` has begun, because the parent then no longer has the table's rows. */
  isPartition: sql<boolean>(`c.relispartition AND NOT (${IS_OWN_ROOT})`),
  /** True from then until the detach is finished. The table may be foreign, and still has its parent in `parents`. */
  isDetaching: sql<boolean>(`c.relispartition AND ${IS_OWN_ROOT}`),
  isLogged: sql<boolean>(`c.relpersistence = 'p'`),
  isUnlogged: sql<boolean>(`c.relpersistence = 'u'`),
  isTemporary: sql<boolean>(`c.relpersistence = 't'`),
  isBuiltIn: sql<boolean>(`c.oid < ${FIRST_NORMAL_OID}`),
  isOfExtension: sql<boolean>(
    `EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')`,
  ),
  /** The relfilenode. Zero for a relation without storage, and for the catalogs in the relation map. */
  file: sql<number>('c.relfilenode::int8'),
  /** The highest column number, including dropped columns. */
  lastNumber: sql<number>('c.relnatts'),
  /** The OIDs of the tables that the relation inherits from, or is a partition of. */
  parents: sql<number[]>('ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno)'),
  /** The OIDs of the tables that inherit from it directly, or are its direct partitions. */
  children: sql<number[]>('ARRAY(SELECT inhrelid::int8 FROM pg_inherits WHERE inhparent = c.oid ORDER BY inhrelid)'),
  /** The root of its partition tree. Null if it is in none. */
  root: sql<number | null>('pg_partition_root(c.oid)::oid::int8'),
  /** The OIDs of the relation itself and of its partitions at all levels. Locks the partitions. */
  tree: sql<number[]>(`CASE c.relkind WHEN 'p' THEN ARRAY(SELECT relid::oid::int8 FROM pg_partition_tree(c.oid))
    ELSE ARRAY[c.oid::int8] END`),
  isHashed: sql<boolean>(
    `c.relkind = 'p' AND EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = c.oid AND partstrat = 'h')`,
  ),
  /** The columns of the partition key, including those in its expressions. */
  partitionKey: columns(COLUMN.name, {
    where: `c.relkind = 'p' AND EXISTS (SELECT FROM pg_depend
      WHERE classid = 'pg_class'::regclass AND objid = a.attrelid AND objsubid = a.attnum AND deptype = 'i')`,
  }).all,
  /** The columns of the primary key, which may be deferrable. Empty if there is none. */
  primaryKey: sql<string[]>(`coalesce(${constraints(CONSTRAINT.columns, { where: `k.contype = 'p'` }).first}, '{}')`),
};

/** The numbers are text, because they can exceed JavaScript's integers. */
export const SEQUENCE = {
  start: sql<string>('s.seqstart::text'),
  min: sql<string>('s.seqmin::text'),
  max: sql<string>('s.seqmax::text'),
  increment: sql<string>('s.seqincrement::text'),
  isAscending: sql<boolean>('s.seqincrement > 0'),
  /** The clauses of ALTER SEQUENCE. */
  options: sql<string>(`pg_catalog.format('AS %s INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s',
    s.seqtypid::regtype, s.seqincrement, s.seqmin, s.seqmax, s.seqstart, s.seqcache,
    CASE WHEN s.seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END)`),
  /** The columns that own the sequence, or have it in their default. */
  columns: select(
    { table: sql<number>('a.attrelid::int8'), name: COLUMN.name },
    `(SELECT refobjid, refobjsubid FROM pg_depend
        WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = classid
      UNION SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON classid = 'pg_attrdef'::regclass AND objid = d.oid
        WHERE refclassid = 'pg_class'::regclass AND refobjid = c.oid) AS fed
      JOIN pg_attribute a ON a.attrelid = refobjid AND a.attnum = refobjsubid`,
    {},
  ).all,
};
