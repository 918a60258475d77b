/**
 * Builds the SQL of the triggers that make each value of an ID column or of a keyless foreign key belong to one shard
 * key (implied-keys.ts).
 *
 * Both use a *lookup*: a table must have a row with the new row's values and shard key. For a foreign key, that is the
 * referenced table. For an ID, it is the table itself, and no lookup is needed if the statement has just drawn the ID
 * from the sequence. A lookup reads only rows of one key, so its result does not depend on the layout.
 *
 * An inserted row is checked in a BEFORE trigger, so that ON CONFLICT cannot match a leftover row of another key.
 */
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { SEQUENCE_BLOCK } from '../buckets.ts';
import { REJECTIONS } from '../rejection.ts';
import type { Column, Relation } from './catalog.ts';
import { qualifiedName, type ShardedSchema } from './declaration.ts';
import {
  idColumns,
  isOnly,
  type KeylessForeignKey,
  keylessForeignKeys,
  keyOf,
  withPartitionParents,
} from './implied-keys.ts';

/** The SQL of one lookup. The shards store it, and build triggers from it (database/guards.sql). */
export type Lookup = {
  /** The quoted name of the table that the lookup reads, as that table's owner. */
  readonly target: string;
  /** The conditions under which an inserted or updated row is checked. */
  readonly onInsert: string;
  readonly onUpdate: string;
  /** PL/pgSQL statements for the trigger function. They qualify all names, because they run under any search path. */
  readonly body: string;
  readonly volatility: 'STABLE' | 'VOLATILE';
  /** A query that returns a message for each existing row that prevents the creation of the triggers. */
  readonly violations: string;
} & ({ readonly column: string; readonly sequence: string } | { readonly table: string; readonly constraint: string });

/** Returns the lookups of a table that stores rows. `isFirst` is true for `shards init`. */
export function lookupsOf(schema: ShardedSchema, table: Relation, isFirst: boolean): Lookup[] {
  if (table.kind !== 'r') return [];
  return [
    ...idColumns(schema, table).map((column) => idLookup(schema, table, column, isFirst)),
    ...keylessForeignKeys(schema, table).map((foreignKey) => foreignKeyLookup(schema, table, foreignKey)),
  ];
}

/**
 * The function is STABLE, so it reads the statement's snapshot. It thus finds a row that an UPDATE has just deleted
 * from another partition.
 */
function idLookup(schema: ShardedSchema, table: Relation, { name, idSequence }: Column, isFirst: boolean): Lookup {
  const root = withPartitionParents(schema, table).at(-1)!;
  const key = keyOf(schema, table)!;
  const [id, keyColumn] = [quoteName(name), quoteName(key)];
  const what = `${name} of table ${qualifiedName(table)}`;
  const isUnique = root === table && isOnly(name, table.primaryKey);
  const claimant = isUnique ? 'NULL' : `new.${keyColumn}::text`;
  const violation = (...parts: string[]): string => `SELECT concat(${parts.join(', ')}) FROM ${rowsOf(table)} t`;
  const ofSequence = (value: string): string => `(SELECT ${value} FROM ${idSequence})`;
  const stored = `${literal(`column ${what} has the value `)}, t.${id}`;
  const undrawn = `${violation(stored, literal(`, which is ahead of sequence ${idSequence}: advance it with setval`))}
    WHERE t.${id} BETWEEN ${ofSequence('last_value + is_called::int')}
      AND ${ofSequence(`last_value | ${SEQUENCE_BLOCK - 1}`)}`;
  const shared = `${violation(stored, literal(` for several values of ${key}: add ${key} to its unique indexes`))}
    WHERE EXISTS (SELECT FROM ${rowsOf(root)} p WHERE p.${id} = t.${id} AND p.${keyColumn} <> t.${keyColumn})`;
  // A shard cannot compare its existing IDs with those of other shards, so only an empty table gets a new ID column.
  const hasRows =
    `column ${what} cannot get a unique index without ${key}, or a changed sequence, while the table has rows: ` +
    `add ${key} to its unique indexes, or empty the table first`;
  const raise = (...parts: string[]): string => `RAISE feature_not_supported USING
    MESSAGE = pg_catalog.concat('ST-S019: ', ${parts.join(', ')}),
    HINT = ${literal(REJECTIONS['ST-S019'])};`;
  return {
    column: name,
    sequence: idSequence!,
    target: quoteName(root.schema, root.name),
    onInsert: `${haveValues('new', [name, key])}
      AND NOT strata_shards.claim_id(${literal(idSequence!)}, new.${id}, ${claimant})`,
    onUpdate: haveChanged([name]),
    volatility: 'STABLE',
    body: `
      IF TG_OP OPERATOR(pg_catalog.=) 'UPDATE' THEN ${raise(literal(`the statement changes column ${what}`))} END IF;
      IF ${hasRow(root, [name, key], 'new', [name, key])} THEN RETURN new; END IF;
      ${raise(`'the explicit value '`, `new.${id}`, literal(` for column ${what} could exist on another shard`))}`,
    violations: isFirst ? [undrawn, ...(isUnique ? [] : [shared])].join(' UNION ALL ') : violation(literal(hasRows)),
  };
}

/** The error is that of Postgres, because one shard cannot tell a missing row from a row of another shard. */
function foreignKeyLookup(schema: ShardedSchema, table: Relation, foreignKey: KeylessForeignKey): Lookup {
  const { name, columns, targetColumns, declaredOn } = foreignKey;
  const target = schema.relation(foreignKey.target);
  const key = keyOf(schema, table)!;
  const exists = (row: string): string =>
    hasRow(target, [...targetColumns, keyOf(schema, target)!], row, [...columns, key]);
  const values = (row: string): string =>
    `${literal(`(${columns.join(', ')})=(`)}, pg_catalog.concat_ws(', ', ${fieldsOf(row, columns)}), ')'`;
  const missing = ` is not present in table "${target.name}" with the same ${key}`;
  return {
    table: quoteName(declaredOn.schema, declaredOn.name),
    constraint: name,
    target: quoteName(target.schema, target.name),
    onInsert: haveValues('new', [...columns, key]),
    onUpdate: `${haveValues('new', columns)} AND ${haveChanged(columns)}`,
    volatility: 'VOLATILE',
    body: `
      IF ${exists('new')} THEN RETURN new; END IF;
      RAISE foreign_key_violation USING
        MESSAGE = ${literal(`insert or update on table "${table.name}" violates foreign key constraint "${name}"`)},
        DETAIL = pg_catalog.concat('Key ', ${values('new')}, ${literal(`${missing}.`)}),
        HINT = ${literal(`In a sharded database, the referenced row must exist first, and have the same ${key}.`)},
        SCHEMA = TG_TABLE_SCHEMA, TABLE = TG_TABLE_NAME, CONSTRAINT = ${literal(name)};`,
    violations: `
      SELECT concat(${literal(`foreign key ${name} of table ${qualifiedName(table)}: key `)}, ${values('t')},
        ${literal(`${missing}: correct such rows, or drop the foreign key`)})
      FROM ${rowsOf(table)} t WHERE ${haveValues('t', columns)} AND NOT ${exists('t')}`,
  };
}

/** Builds the condition that `table` has a row whose `columns` equal the `fields` of the record `row`. */
function hasRow(table: Relation, columns: readonly string[], row: string, fields: readonly string[]): string {
  const equalities = columns.map(
    (column, index) => `p.${quoteName(column)} OPERATOR(pg_catalog.=) ${row}.${quoteName(fields[index]!)}`,
  );
  return `EXISTS (SELECT FROM ${rowsOf(table)} p WHERE ${equalities.join(' AND ')})`;
}

function haveValues(row: string, columns: readonly string[]): string {
  return columns.map((column) => `${row}.${quoteName(column)} IS NOT NULL`).join(' AND ');
}

function haveChanged(columns: readonly string[]): string {
  return `record_image_ne(ROW(${fieldsOf('old', columns)}), ROW(${fieldsOf('new', columns)}))`;
}

function fieldsOf(row: string, columns: readonly string[]): string {
  return columns.map((column) => `${row}.${quoteName(column)}`).join(', ');
}

function rowsOf({ schema, name, kind }: Relation): string {
  return ownRows({ schema, name, isPartitioned: kind === 'p' });
}
