/**
 * Finds the columns whose values imply the shard key, because rows with equal values always have the same key. Each
 * shard can enforce a unique index on such columns alone, and a join on them is a join on the key.
 *
 * There are two kinds. An *ID column* takes its values from a sequence, of which each shard has its own range. A
 * *keyless foreign key* lacks the shard key, and can refer only to a row with the same key. Triggers on the shards
 * enforce both (lookups.ts).
 */
import type { Column, ForeignKey, Relation, UniqueIndex } from './catalog.ts';
import type { ShardedSchema } from './declaration.ts';

export interface KeylessForeignKey extends ForeignKey {
  /** The table that declares the foreign key. Its partitions have the foreign key too. */
  readonly declaredOn: Relation;
}

type Index = Omit<UniqueIndex, 'name'>;

const knownIdColumns = new WeakMap<ShardedSchema, Map<Relation, readonly Column[]>>();

/** Returns true if two rows that conflict in this index always have the same shard key. */
export function impliesKey(schema: ShardedSchema, table: Relation, index: Index): boolean {
  const columns = comparedColumns(table, index);
  return isLocalAnyway(schema, table, index) || idColumns(schema, table).some(({ name }) => columns.includes(name));
}

/**
 * Returns the columns with a sequence on which the table's unique indexes depend. Other columns with a sequence accept
 * any value. All partitions of a table have the same ID columns.
 */
export function idColumns(schema: ShardedSchema, table: Relation): readonly Column[] {
  const root = withPartitionParents(schema, table).at(-1)!;
  if (!knownIdColumns.has(schema)) knownIdColumns.set(schema, new Map());
  const known = knownIdColumns.get(schema)!;
  if (known.has(root)) return known.get(root)!;
  const indexes = (root.kind === 'p' ? schema.withDescendants(root) : [root]).flatMap((member) =>
    member.uniqueIndexes
      .filter((index) => !isLocalAnyway(schema, member, index))
      .map((index) => comparedColumns(member, index)),
  );
  const found: Column[] = [];
  for (const columns of indexes.sort((a, b) => a.length - b.length)) {
    const candidates = root.columns.filter(({ name, idSequence }) => idSequence && columns.includes(name));
    if (!candidates.some((column) => found.includes(column))) found.push(...candidates.slice(0, 1));
  }
  known.set(root, found);
  return found;
}

/** Returns the table's foreign keys to sharded tables that lack the shard key, if the shards can enforce them. */
export function keylessForeignKeys(schema: ShardedSchema, table: Relation): KeylessForeignKey[] {
  if (keyOf(schema, table) === undefined) return [];
  return withPartitionParents(schema, table).flatMap((declaredOn) =>
    declaredOn.foreignKeys.flatMap((foreignKey) => {
      const target = schema.relation(foreignKey.target);
      const targetKey = keyOf(schema, target);
      const canCompare =
        columnsNamed(table, foreignKey.columns).every((column) => column.builtInType !== null && !column.isGenerated) &&
        columnsNamed(target, foreignKey.targetColumns).every(({ builtInType }) => builtInType !== null);
      const isKeyless = targetKey !== undefined && !foreignKey.targetColumns.includes(targetKey);
      return isKeyless && canCompare ? [{ ...foreignKey, declaredOn }] : [];
    }),
  );
}

/**
 * Identifies the ID column whose values this column has, either as that column itself or through keyless foreign keys.
 * If two columns have the same origin, then rows with equal values in them have the same shard key.
 */
export function originOf(
  schema: ShardedSchema,
  table: Relation,
  column: string,
  visited: readonly Relation[] = [],
): string | undefined {
  // A query also reads the table's child tables, which inherit neither its indexes nor its foreign keys.
  const hasChildren = table.kind === 'r' && schema.withDescendants(table).length > 1;
  if (hasChildren || keyOf(schema, table) === undefined) return undefined;
  if (idColumns(schema, table).some(({ name }) => name === column))
    return `${withPartitionParents(schema, table).at(-1)!.oid} ${column}`;
  const foreignKey = keylessForeignKeys(schema, table).find(({ columns }) => isOnly(column, columns));
  if (foreignKey === undefined || visited.includes(table)) return undefined;
  return originOf(schema, schema.relation(foreignKey.target), foreignKey.targetColumns[0]!, [...visited, table]);
}

/** Returns the table, followed by the partitioned tables of which it is a part, up to their root. */
export function withPartitionParents(schema: ShardedSchema, table: Relation): Relation[] {
  const parent = table.parents.map((oid) => schema.relation(oid)).find(({ kind }) => kind === 'p');
  return parent === undefined ? [table] : [table, ...withPartitionParents(schema, parent)];
}

/** Returns the name of the table's shard key, or undefined if the table is not sharded. */
export function keyOf(schema: ShardedSchema, table: Relation): string | undefined {
  const tableClass = schema.classOf(table);
  return tableClass.kind === 'sharded' ? tableClass.key : undefined;
}

export function isOnly(column: string, columns: readonly string[]): boolean {
  return columns.length === 1 && columns[0] === column;
}

/** Returns true if the index needs no ID column: it has the shard key, or all columns of a keyless foreign key. */
function isLocalAnyway(schema: ShardedSchema, table: Relation, index: Index): boolean {
  const key = keyOf(schema, table);
  if (key === undefined || index.columns.includes(key)) return true;
  const compared = comparedColumns(table, index);
  return keylessForeignKeys(schema, table).some(({ columns }) => columns.every((name) => compared.includes(name)));
}

/** Returns the columns in which two conflicting rows have the same value other than NULL. NULL belongs to no key. */
function comparedColumns(table: Relation, { columns, hasEqualNulls }: Index): readonly string[] {
  if (hasEqualNulls !== true) return columns;
  return columnsNamed(table, columns).flatMap(({ name, isNullable }) => (isNullable ? [] : [name]));
}

function columnsNamed(table: Relation, names: readonly string[]): Column[] {
  return table.columns.filter(({ name }) => names.includes(name));
}
