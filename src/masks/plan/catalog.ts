/** Reads what the rules need to know about the tables of a source database. */
import type { Client } from 'pg';
import type { AppliedFilter } from '../../api/masker/masker.ts';
import { not, pick, read, type RowOf, sql } from '../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  foreignKeys,
  INDEX,
  indexes,
  RELATION,
  relations,
  rootOf,
} from '../../postgres/catalog/relations.ts';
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
export const IS_USERS = `NOT ${RELATION.isBuiltIn} AND NOT ${RELATION.isTemporary} AND NOT ${RELATION.isOfExtension}`;

const ROOT = sql<number>(`${rootOf('c.oid')}::int8`);

const COLUMNS = columns(
  {
    ...pick(COLUMN, 'name', 'quotedName', 'number', 'type', 'typeOid', 'modifier', 'isNotNull', 'isGenerated'),
    isCaseInsensitive: not(COLUMN.isDeterministic),
  },
  { where: not(RELATION.isPartition) },
);

const RELATIONS = relations(
  {
    ...pick(RELATION, 'oid', 'schema', 'name', 'isPartitioned', 'file'),
    root: ROOT,
    isHashed: RELATION.isHashed,
    isOfExtension: sql<boolean>(`NOT (${IS_USERS})`),
    columns: COLUMNS.all,
  },
  {
    where: `${RELATION.isTable} AND (${IS_USERS} OR c.oid IN (SELECT unnest(extconfig) FROM pg_extension)
      AND (n.nspname, c.relname) IN (SELECT * FROM unnest($1::name[], $2::name[])))`,
  },
);

/** Selects what each table and partition says about the columns of its root. */
const FACTS = relations(
  {
    root: ROOT,
    partitionKey: RELATION.partitionKey,
    unique: indexes({ names: INDEX.usedColumns }, { where: INDEX.isConstraining }).all,
    references: foreignKeys(
      {
        table: sql<number>(`${rootOf('k.confrelid')}::int8`),
        ...pick(CONSTRAINT, 'columns', 'targetColumns'),
      },
      { orderBy: 'k.oid' },
    ).all,
    expressions: columns(pick(COLUMN, 'name', 'expression', 'inputs'), { where: COLUMN.hasExpression }).all,
  },
  { where: `c.relkind IN ('r', 'p', 'f') AND NOT ${RELATION.isBuiltIn}`, orderBy: 'c.oid' },
);

const TYPES = `SELECT oid, typname AS name, typtype AS kind, typbasetype AS base, typtypmod AS modifier,
    typnotnull AS "isNotNull", CASE WHEN typlen = -1 THEN typelem ELSE 0 END AS element
  FROM pg_type WHERE typrelid = 0`;

interface TypeRow {
  readonly oid: number;
  readonly name: string;
  readonly kind: string;
  readonly base: number;
  readonly modifier: number;
  readonly isNotNull: boolean;
  readonly element: number;
}

/** The type modifier of `varchar(n)` and `char(n)` is n plus this. */
const LENGTH_HEADER = 4;
const NAME_LENGTH_MAX = 63;

/** The configuration of an extension can hold secrets, so such a table is included only if it is among `named`. */
export async function readTables(client: Client, named: readonly Pick<Relation, 'schema' | 'name'>[] = []) {
  const found = await read(client, RELATIONS, [named.map(({ schema }) => schema), named.map(({ name }) => name)]);
  const roots = found.filter(({ oid, root }) => oid === root);
  if (roots.length === 0) return [];
  const trees = Map.groupBy(
    found.map(({ columns: _columns, ...relation }) => relation),
    ({ root }) => root,
  );
  const types = new Map((await client.query<TypeRow>(TYPES)).rows.map((type) => [type.oid, type]));
  const facts = Map.groupBy(await read(client, FACTS), ({ root }) => root);
  return roots.map(({ oid, schema, name, isPartitioned, isOfExtension, columns: rows }): Table => {
    const tree = trees.get(oid)!;
    const own = joinFacts(facts.get(oid) ?? []);
    return {
      ...{ oid, schema, name, isPartitioned, tree, ...(isOfExtension && { isOfExtension }) },
      columns: rows.map((row) => columnOf(row, types, own)),
      parts: tree.filter((each) => !each.isPartitioned),
      isHashed: tree.some(({ isHashed }) => isHashed),
    };
  });
}

function joinFacts(tree: readonly RowOf<typeof FACTS>[]) {
  const expressions = tree.flatMap((each) => each.expressions);
  const indexed = new Set(tree.flatMap((each) => each.unique).flatMap(({ names }) => names));
  // If a generated column is unique, the columns from which it is computed count as unique too.
  const inputs = expressions.flatMap((each) => (indexed.has(each.name) ? each.inputs : []));
  const references = tree
    .flatMap((each) => each.references)
    .flatMap((key) => key.columns.map((name, at) => ({ name, table: key.table, column: key.targetColumns[at]! })));
  return {
    unique: new Set([...indexed, ...inputs]),
    partitionKeys: new Set(tree.flatMap((each) => each.partitionKey)),
    references: references.sort((a, b) => byBytes(a.column, b.column)),
    expressions,
  };
}

function byBytes(a: string, b: string): number {
  return a === b ? 0 : Buffer.compare(Buffer.from(a), Buffer.from(b));
}

function columnOf(
  row: RowOf<typeof COLUMNS>,
  types: ReadonlyMap<number, TypeRow>,
  facts: ReturnType<typeof joinFacts>,
): Column {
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
  const expressions = facts.expressions.filter((each) => each.name === name);
  return {
    ...{ name, quotedName, number, type, baseType, isArray, isNotNull, isGenerated },
    isEnum: base?.kind === 'e',
    lengthMax: hasLength ? modifier - LENGTH_HEADER : baseType === 'name' ? NAME_LENGTH_MAX : null,
    isUnique: facts.unique.has(name),
    isCaseInsensitive: row.isCaseInsensitive || baseType === 'citext',
    isPartitionKey: facts.partitionKeys.has(name),
    inputs: expressions.flatMap(({ inputs }) => inputs).sort(byBytes),
    references: facts.references.filter((each) => each.name === name).map(({ table, column }) => ({ table, column })),
    defaults: isGenerated ? [] : [...new Set(expressions.map(({ expression }) => expression!))].sort(byBytes),
  };
}

export function nameOf({ schema, name }: Pick<Relation, 'schema' | 'name'>): string {
  return `${schema}.${name}`;
}

/** Returns a map key that, unlike `nameOf`, is unambiguous for names with dots. */
export function keyOf({ schema, name }: Pick<Relation, 'schema' | 'name'>): string {
  return `${schema}\0${name}`;
}
