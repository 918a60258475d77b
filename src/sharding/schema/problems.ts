/**
 * Finds the parts of a schema that would break after sharding, such as unique constraints that each shard could enforce
 * only on its own rows, and functions that may need other shards' rows.
 */
import { type Column, type ForeignKey, ID_INCREMENT_MAX, type Relation } from './catalog.ts';
import { isUserTable, qualifiedName, type ShardedSchema } from './declaration.ts';
import { impliesKey, keylessForeignKeys, originOf } from './implied-keys.ts';

export interface SchemaProblem {
  readonly kind:
    | 'undeclared_table'
    | 'nullable_key'
    | 'unique_index'
    | 'foreign_key'
    | 'small_sequence'
    | 'function'
    | 'unlogged_table'
    | 'primary_key';
  /** Name of the affected table or function. */
  readonly object: string;
  readonly message: string;
}

export function schemaProblems(schema: ShardedSchema): SchemaProblem[] {
  const tables = schema.catalog.relations.filter(isUserTable);
  const routines = new Set([...tables.flatMap((table) => table.writeRoutines), ...schema.catalog.implicitRoutines]);
  return [
    ...tables.filter(({ parents }) => parents.length === 0).flatMap((table) => [...tableProblems(schema, table)]),
    ...[...routines]
      .map((oid) => schema.routine(oid))
      .filter((routine) => schema.needsConfirmation(routine))
      .map((routine) => ({
        kind: 'function' as const,
        object: qualifiedName(routine),
        message: 'runs without being called by name: confirm it if it uses no rows of other keys',
      })),
  ];
}

function* tableProblems(schema: ShardedSchema, table: Relation): Generator<SchemaProblem> {
  const object = qualifiedName(table);
  const tableClass = schema.classOf(table);
  if (tableClass.kind === 'undeclared') {
    const message = 'has no shard key: add one, or declare the table as reference or unsharded';
    yield { kind: 'undeclared_table', object, message };
    return;
  }
  const members = schema.withDescendants(table);
  for (const member of members) {
    for (const foreignKey of member.foreignKeys) {
      const reason = foreignKeyProblem(schema, member, foreignKey);
      if (reason !== undefined)
        yield { kind: 'foreign_key', object, message: `foreign key ${foreignKey.name} ${reason}` };
    }
  }
  if (tableClass.kind === 'unsharded') return;
  for (const member of members.filter(({ isUnlogged }) => isUnlogged)) {
    yield {
      kind: 'unlogged_table',
      object: qualifiedName(member),
      message: 'would be empty on a new shard: make it logged',
    };
  }
  if (tableClass.kind !== 'sharded') {
    for (const member of members.filter(({ kind, primaryKey }) => kind === 'r' && primaryKey.length === 0)) {
      yield { kind: 'primary_key', object: qualifiedName(member), message: 'is a reference table: add a primary key' };
    }
    return;
  }
  const { key } = tableClass;
  const numbered = table.columns.filter((each) => each.hasSmallSequence || (each.hasSequence && isNarrow(each)));
  const small = new Set(numbered.map(({ name }) => name));
  for (const column of table.columns) {
    const { name, hasSequence, hasSmallSequence } = column;
    if (isNarrow(column) && (hasSequence || originOf(schema, table, name) !== undefined)) {
      const message =
        `column ${name} is too small for a separate range of values on each shard: change it to bigint` +
        (hasSequence ? ', and also its sequence (ALTER SEQUENCE ... AS bigint) and the columns that refer to it' : '');
      yield { kind: 'small_sequence', object, message };
    } else if (hasSmallSequence) {
      const message =
        `the sequence of column ${name} has no room for all shards: ` +
        'make it ascending, AS bigint NO MAXVALUE NO CYCLE';
      yield { kind: 'small_sequence', object, message };
    }
  }
  // The shard key must be NOT NULL, because a row without one belongs to no shard. Check child tables too, which need
  // not have their parent's constraint.
  const nullable = members.find(({ columns }) => columns.some(({ name, isNullable }) => name === key && isNullable));
  if (nullable !== undefined) {
    const message = `shard key ${key} can be NULL: add a NOT NULL constraint, or validate it`;
    yield { kind: 'nullable_key', object: qualifiedName(nullable), message };
  }
  for (const member of members) {
    for (const index of member.uniqueIndexes.filter((each) => !impliesKey(schema, member, each))) {
      const columns = member.columns.filter(({ name }) => index.columns.includes(name));
      // A too small ID is already reported. Widening it corrects its index too, so the index needs no shard key.
      if (columns.some((column) => small.has(column.name))) continue;
      const step = indexRemedy(columns, key);
      yield {
        kind: 'unique_index',
        object,
        message: `index ${index.name} would be enforced only within a shard: ${step}`,
      };
    }
  }
}

function indexRemedy(columns: readonly Column[], key: string): string {
  const numbered = columns.find(({ hasSequence, idSequence }) => hasSequence && !idSequence);
  if (numbered !== undefined) {
    const sequence = `a logged bigint sequence with an increment up to ${ID_INCREMENT_MAX}`;
    return `fill ${numbered.name} from ${sequence}, or add ${key}`;
  }
  return columns.some(({ builtInType }) => builtInType === 'uuid')
    ? `add ${key} to it and to the foreign keys that use it, because a client could repeat a UUID on another shard`
    : `add ${key}`;
}

function isNarrow({ builtInType }: Column): boolean {
  return builtInType === 'int2' || builtInType === 'int4';
}

function foreignKeyProblem(schema: ShardedSchema, table: Relation, foreignKey: ForeignKey): string | undefined {
  const target = schema.relation(foreignKey.target);
  const [from, to] = [schema.classOf(table), schema.classOf(target)];
  if (to.kind === 'reference' || to.kind === 'undeclared') return undefined;
  if (to.kind !== 'sharded') {
    return from.kind === 'unsharded'
      ? undefined
      : `refers to unsharded table ${qualifiedName(target)}: declare that table as a reference table`;
  }
  if (from.kind !== 'sharded') return `refers to sharded table ${qualifiedName(target)}: shard this table too`;
  const hasKey = foreignKey.targetColumns[foreignKey.columns.indexOf(from.key)] === to.key;
  const isEnforced = hasKey || keylessForeignKeys(schema, table).some(({ name }) => name === foreignKey.name);
  return isEnforced ? undefined : `can refer to a row on another shard: add ${from.key} to it`;
}
