/** Reads what the rules need to know about the tables of a source database. */
import type { Client } from 'pg';
import type { AppliedFilter } from '../../api/masker/masker.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import type { ValueShape } from '../values/value-mask.ts';

export interface Relation {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  /** The OID in a logically followed server (origins.ts). */
  readonly origin?: number | undefined;
}

/** A table that stores rows. */
export interface Part extends Relation {
  /** The relfilenode. */
  readonly file: number;
}

/** A table that is not a partition. Facts about its partitions are attributed to it. */
export interface Table extends Relation {
  readonly columns: readonly Column[];
  /** The table itself, or the leaves of its partition tree. */
  readonly parts: readonly Part[];
  /** The table and all its partitions, including those that are partitioned further. */
  readonly tree: readonly Relation[];
  /** True if any level is partitioned by hash. */
  readonly isHashed: boolean;
  /** True for a configuration table of an extension. The extension's script creates it, and may give it rows. */
  readonly isOfExtension?: boolean;
  /** Set in a plan, if only some rows are copied (filters.ts). */
  readonly filter?: AppliedFilter;
}

export interface Column extends ValueShape {
  readonly name: string;
  /** The name as pg_dump quotes it. */
  readonly quotedName: string;
  /** The `attnum`, which a rename keeps and a new column does not reuse. */
  readonly number: number;
  /** The `attnum` in a logically followed server. */
  readonly origin?: number | undefined;
  readonly type: string;
  readonly isEnum: boolean;
  readonly isNotNull: boolean;
  readonly isPartitionKey: boolean;
  readonly isGenerated: boolean;
  /** The columns from which a generated column is computed. */
  readonly inputs: readonly string[];
  readonly references: readonly { readonly table: number; readonly column: string }[];
  /** The default expressions of the column, in the table and its partitions. */
  readonly defaults: readonly string[];
}

/** SQL for the condition that the relation `c` belongs to the user, and not to Postgres, a session or an extension. */
export const IS_USERS = `c.oid >= ${FIRST_NORMAL_OID} AND c.relpersistence <> 't' AND NOT EXISTS (
  SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')`;

const rootOf = (oid: string): string => `coalesce(pg_partition_root(${oid})::oid, ${oid})`;

const RELATIONS = `SELECT c.oid, nspname AS schema, relname AS name, relkind = 'p' AS "isPartitioned",
    relfilenode AS file, ${rootOf('c.oid')} AS root, partstrat IS NOT DISTINCT FROM 'h' AS "isHashed",
    NOT (${IS_USERS}) AS "isOfExtension"
  FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace LEFT JOIN pg_partitioned_table ON partrelid = c.oid
  WHERE relkind IN ('r', 'p') AND (${IS_USERS} OR c.oid IN (SELECT unnest(extconfig) FROM pg_extension)
    AND (nspname, relname) IN (SELECT * FROM unnest($1::name[], $2::name[])))
  ORDER BY nspname, relname`;

const COLUMNS = `SELECT attrelid AS "table", attname AS name, quote_ident(attname) AS "quotedName", attnum AS number,
    format_type(atttypid, atttypmod) AS type, atttypid AS "typeOid", atttypmod AS modifier, attnotnull AS "isNotNull",
    attgenerated <> '' AS "isGenerated", collisdeterministic IS FALSE AS "isCaseInsensitive"
  FROM pg_attribute LEFT JOIN pg_collation AS l ON l.oid = attcollation
  WHERE attrelid = ANY ($1) AND attnum > 0 AND NOT attisdropped ORDER BY attrelid, attnum`;

const TYPES = `SELECT oid, typname AS name, typtype AS kind, typbasetype AS base, typtypmod AS modifier,
    typnotnull AS "isNotNull", CASE WHEN typlen = -1 THEN typelem ELSE 0 END AS element
  FROM pg_type WHERE typrelid = 0`;

/** Selects the facts that attach to a column. An index uses the columns of its key, expressions and predicate. */
const FACTS = `SELECT kind, ${rootOf('relation')} AS "table", attname AS column, ${rootOf('other')} AS other, detail
  FROM (
    SELECT 'unique', indrelid, unnest(indkey[:indnkeyatts - 1]), NULL::oid, NULL::text
      FROM pg_index WHERE indisunique OR indisexclusion
    UNION ALL SELECT 'unique', indrelid, refobjsubid, NULL, NULL
      FROM pg_index JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = indexrelid AND refobjid = indrelid
      WHERE (indisunique OR indisexclusion) AND indexprs IS NOT NULL
    UNION ALL SELECT 'partition', partrelid, objsubid, NULL, NULL
      FROM pg_partitioned_table JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = partrelid AND deptype = 'i'
    UNION ALL SELECT 'reference', conrelid, own, confrelid, attname
      FROM pg_constraint, unnest(conkey, confkey) AS pair (own, theirs), pg_attribute
      WHERE contype = 'f' AND conparentid = 0 AND attrelid = confrelid AND attnum = theirs
    UNION ALL SELECT 'input', adrelid, adnum, NULL, attname
      FROM pg_attrdef AS d JOIN pg_depend ON classid = d.tableoid AND objid = d.oid AND refobjid = adrelid
        JOIN pg_attribute ON attrelid = adrelid AND attnum = refobjsubid AND attnum <> adnum
    UNION ALL SELECT 'default', adrelid, adnum, NULL, pg_get_expr(adbin, adrelid) FROM pg_attrdef
  ) AS facts (kind, relation, number, other, detail) JOIN pg_attribute ON attrelid = relation AND attnum = number
  WHERE relation >= ${FIRST_NORMAL_OID} ORDER BY detail COLLATE "C"`;

interface TypeRow {
  readonly oid: number;
  readonly name: string;
  readonly kind: string;
  readonly base: number;
  readonly modifier: number;
  readonly isNotNull: boolean;
  readonly element: number;
}

interface Fact {
  readonly kind: 'unique' | 'partition' | 'reference' | 'input' | 'default';
  readonly table: number;
  readonly column: string;
  readonly other: number;
  readonly detail: string;
}

type ColumnRow = Pick<
  Column,
  'name' | 'quotedName' | 'number' | 'type' | 'isNotNull' | 'isGenerated' | 'isCaseInsensitive'
> & { readonly table: number; readonly typeOid: number; readonly modifier: number };

/** The type modifier of `varchar(n)` and `char(n)` is n plus this. */
const LENGTH_HEADER = 4;
const NAME_LENGTH_MAX = 63;

/** The configuration of an extension can hold secrets, so such a table is included only if it is among `named`. */
export async function readTables(client: Client, named: readonly Pick<Relation, 'schema' | 'name'>[] = []) {
  const relations = await client.query<Part & { root: number; isHashed: boolean; isOfExtension: boolean }>(RELATIONS, [
    named.map(({ schema }) => schema),
    named.map(({ name }) => name),
  ]);
  const roots = relations.rows.filter(({ oid, root }) => oid === root);
  if (roots.length === 0) return [];
  const trees = Map.groupBy(relations.rows, ({ root }) => root);
  const columnRows = await client.query<ColumnRow>(COLUMNS, [roots.map(({ oid }) => oid)]);
  const columns = Map.groupBy(columnRows.rows, ({ table }) => table);
  const types = new Map((await client.query<TypeRow>(TYPES)).rows.map((type) => [type.oid, type]));
  const facts = Map.groupBy((await client.query<Fact>(FACTS)).rows, ({ table }) => table);
  return roots.map(({ oid, schema, name, isPartitioned, isOfExtension }): Table => {
    const tree = trees.get(oid)!;
    return {
      ...{ oid, schema, name, isPartitioned, tree, ...(isOfExtension && { isOfExtension }) },
      columns: (columns.get(oid) ?? []).map((row) => columnOf(row, types, facts.get(oid) ?? [])),
      parts: tree.filter((each) => !each.isPartitioned),
      isHashed: tree.some(({ isHashed }) => isHashed),
    };
  });
}

function columnOf(row: ColumnRow, types: ReadonlyMap<number, TypeRow>, facts: readonly Fact[]): Column {
  const { name, quotedName, number, type, isGenerated } = row;
  let { modifier, isNotNull } = row;
  let isArray = false;
  let base = types.get(row.typeOid);
  while (base !== undefined && (base.kind === 'd' || (base.element !== 0 && !isArray))) {
    if (base.kind !== 'd') isArray = true;
    else if (modifier < 0) ({ modifier } = base);
    isNotNull ||= base.isNotNull && !isArray;
    base = types.get(base.kind === 'd' ? base.base : base.element);
  }
  const baseType = base?.name ?? 'record';
  const hasLength = (baseType === 'varchar' || baseType === 'bpchar') && modifier >= 0;
  const own = (kind: Fact['kind']): Fact[] => facts.filter((fact) => fact.kind === kind && fact.column === name);
  // Find the generated columns that are computed from this column. If one of them is unique, this column counts as
  // unique too.
  const users = facts.filter(({ kind, detail }) => kind === 'input' && detail === name).map(({ column }) => column);
  return {
    ...{ name, quotedName, number, type, baseType, isArray, isNotNull, isGenerated },
    isEnum: base?.kind === 'e',
    lengthMax: hasLength ? modifier - LENGTH_HEADER : baseType === 'name' ? NAME_LENGTH_MAX : null,
    isUnique: facts.some(({ kind, column }) => kind === 'unique' && (column === name || users.includes(column))),
    isCaseInsensitive: row.isCaseInsensitive || baseType === 'citext',
    isPartitionKey: own('partition').length > 0,
    inputs: own('input').map(({ detail }) => detail),
    references: own('reference').map(({ other, detail }) => ({ table: other, column: detail })),
    defaults: isGenerated ? [] : [...new Set(own('default').map(({ detail }) => detail))],
  };
}

export function nameOf({ schema, name }: Pick<Relation, 'schema' | 'name'>): string {
  return `${schema}.${name}`;
}

/** Returns a map key that, unlike `nameOf`, is unambiguous for names with dots. */
export function keyOf({ schema, name }: Pick<Relation, 'schema' | 'name'>): string {
  return `${schema}\0${name}`;
}
