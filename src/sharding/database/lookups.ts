/**
 * Triggers that make each value of an ID column or of a keyless foreign key belong to one shard key
 * (schema/implied-keys.ts).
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
import type { Column, Relation } from '../schema/catalog.ts';
import { qualifiedName, type ShardedSchema } from '../schema/declaration.ts';
import {
  idColumns,
  isOnly,
  type KeylessForeignKey,
  keylessForeignKeys,
  keyOf,
  withPartitionParents,
} from '../schema/implied-keys.ts';
import { SAFE_PATH } from './tables.ts';

/** The SQL of one lookup. The shards store it, and build triggers from it (guards.ts). */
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

export const LOOKUPS = `
  -- The shim changes the user until the calling SECURITY DEFINER function returns. A STABLE function cannot run LOAD.
  CREATE FUNCTION strata_shards.become(owner oid) RETURNS void LANGUAGE plpgsql AS $$
    BEGIN EXECUTE pg_catalog.format('LOAD ''strata: become %s''', owner); END $$;

  -- Returns true if the statement has just drawn this ID. The shim discards currval() after each statement. Unless
  -- "key" is NULL, only one shard key can claim the ID. Triggers depend on this function, so an upgrade keeps its OID.
  CREATE OR REPLACE FUNCTION strata_shards.claim_id(sequence regclass, id bigint, key text) RETURNS boolean
  LANGUAGE plpgsql SECURITY DEFINER ${SAFE_PATH} AS $$
    DECLARE setting text; drawn text;
    BEGIN
      IF id <> currval(sequence) THEN RETURN false; END IF;
      IF key IS NULL THEN RETURN true; END IF;
      setting := concat('strata.claim_', sequence::oid);
      drawn := concat(pg_relation_filenode(sequence), ' ', id, ' ');
      IF starts_with(current_setting(setting, true), drawn) THEN RETURN current_setting(setting) = drawn || key; END IF;
      RETURN set_config(setting, drawn || key, true) IS NOT NULL;
    EXCEPTION WHEN object_not_in_prerequisite_state THEN RETURN false;
    END $$;

  -- A lookup gets a new name when its foreign key is recreated, or when its sequence is altered or replaced.
  CREATE FUNCTION strata_shards.lookups() RETURNS TABLE (relation regclass, name text, lookup jsonb)
  LANGUAGE sql ${SAFE_PATH} AS $$
    SELECT relation, coalesce(
        (SELECT 'fk_' || oid FROM pg_constraint
         WHERE conrelid = (lookup ->> 'table')::regclass AND conname = lookup ->> 'constraint'),
        (SELECT concat('id_', attnum, '_', pg_relation_filenode((lookup ->> 'sequence')::regclass)) FROM pg_attribute
         WHERE attrelid = relation AND attname = lookup ->> 'column')),
      lookup || jsonb_build_object('function', format('RETURNS trigger LANGUAGE plpgsql %s SECURITY DEFINER AS %L',
        lookup ->> 'volatility', format('BEGIN PERFORM strata_shards.become(%s); %s END', relowner, lookup ->> 'body')))
    FROM strata_shards.schema CROSS JOIN strata_shards.user_tables()
    CROSS JOIN jsonb_array_elements(tables -> (place::int - 1) -> 'lookups') AS l (lookup)
    JOIN pg_class c ON c.oid = (lookup ->> 'target')::regclass $$;

  CREATE FUNCTION strata_shards.reject_schema(message text) RETURNS boolean LANGUAGE plpgsql AS $$
    BEGIN RAISE 'ST-S015: %', message USING ERRCODE = 'feature_not_supported'; END $$;

  -- Checks the existing rows for a new lookup. Planning a query can run users' code, so REFRESH runs it as the table's
  -- owner. Unlike as_owner(), that works before the compute is a shard. The view bypasses privileges and row security.
  CREATE FUNCTION strata_shards.validate_lookup(relation regclass, lookup jsonb) RETURNS void
  LANGUAGE plpgsql ${SAFE_PATH} SET strata.require_key = off SET max_parallel_workers_per_gather = 0 AS $$
    DECLARE owner regrole := (SELECT relowner FROM pg_class WHERE oid = relation::oid);
    BEGIN
      IF lookup ? 'sequence' THEN
        EXECUTE format($q$SELECT strata_shards.reject_schema(format(
            'sequence %%s starts at %%s, too close to the IDs of another shard: start it below %2$s', %1$L, last_value))
          FROM %1$s WHERE NOT is_called AND last_value >= %2$s$q$, lookup ->> 'sequence', ${SEQUENCE_BLOCK / 2});
      END IF;
      IF pg_relation_size(relation) = 0 THEN RETURN; END IF;
      IF current_setting('transaction_isolation') NOT LIKE 'read %' THEN
        PERFORM strata_shards.reject_schema(format(
          'the rows of table %s cannot be validated with an earlier snapshot: use READ COMMITTED', relation));
      END IF;
      EXECUTE format('CREATE VIEW strata_shards.violations (message) AS %s LIMIT 1;
        GRANT SELECT ON strata_shards.violations TO PUBLIC', lookup ->> 'violations');
      EXECUTE format('CREATE MATERIALIZED VIEW strata_shards.validation AS
          SELECT strata_shards.reject_schema(message) FROM strata_shards.violations WITH NO DATA;
        ALTER MATERIALIZED VIEW strata_shards.validation OWNER TO %s', owner);
      PERFORM set_config('search_path', strata_shards.path_of(owner), true);
      REFRESH MATERIALIZED VIEW strata_shards.validation;
      DROP MATERIALIZED VIEW strata_shards.validation;
      DROP VIEW strata_shards.violations;
    END $$`;

/** Returns the lookups of a table that stores rows. `isFirst` is true for `shards init`, when one shard has all rows. */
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
      ${raise(literal(`the explicit value `), `new.${id}`, literal(` for column ${what} could exist on another shard`))}`,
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
