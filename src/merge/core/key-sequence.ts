/** Finds the sequence that generates a column's values. */
import type { Client } from 'pg';
import { pick, read, select, sql } from '../../postgres/catalog/query.ts';
import { COLUMN, RELATION, SEQUENCE } from '../../postgres/catalog/relations.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { type Column, IS_USERS, type Table } from './tables.ts';
import { scoped } from './scope.ts';

export interface NumberedColumn {
  readonly table: Pick<Table, 'schema' | 'name' | 'isPartitioned'>;
  readonly name: string;
  readonly bareType: string;
  readonly isIdentity: boolean;
  readonly sequence: {
    readonly oid: number;
    readonly schema: string;
    readonly name: string;
    readonly isRising: boolean;
    readonly isCyclic: boolean;
    readonly min: string;
    readonly max: string;
  };
}

/**
 * Joins each column to its identity sequence, or to the sequence of its `nextval` default. `pg_get_expr()` is called
 * without a table, because it would otherwise wait for an ALTER TABLE. That form rejects expressions with column
 * references, so those are skipped.
 */
const COLUMN_SEQUENCES = `(
  SELECT refobjid, refobjsubid, objid FROM pg_depend
  WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype = 'i'
  UNION ALL
  SELECT adrelid, adnum, refobjid FROM pg_attrdef d
    JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid AND refclassid = 'pg_class'::regclass
  WHERE CASE WHEN adbin::text NOT LIKE '%{VAR %' THEN pg_get_expr(adbin, 0) LIKE 'nextval(%::regclass)' END
) AS giving (relation, number, sequence) JOIN pg_sequence s ON s.seqrelid = sequence`;

const SEQUENCE_NAME = `SELECT sequence::regclass::text AS name FROM ${COLUMN_SEQUENCES}
  WHERE relation = $1 AND number = $2`;

/** `$3` has the names that ORMs give to the sequence of a table's key, if the client calls `nextval` itself. */
const RELATED_SEQUENCE = `SELECT FROM pg_sequence WHERE seqrelid IN (
  SELECT objid FROM pg_depend
  WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = $1 AND refobjsubid = $2
  UNION ALL
  SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
  WHERE adrelid = $1 AND adnum = $2 AND refclassid = 'pg_class'::regclass
  UNION ALL
  SELECT oid FROM pg_class
  WHERE relname = ANY ($3::name[]) AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = $1))`;

const NUMBERED = select(
  {
    table: sql<NumberedColumn['table']>(`json_build_object(
      'schema', ${RELATION.schema}, 'name', ${RELATION.name}, 'isPartitioned', ${RELATION.isPartitioned})`),
    ...pick(COLUMN, 'name', 'bareType', 'isIdentity'),
    sequence: sql<NumberedColumn['sequence']>(`json_build_object(
      'oid', sc.oid::int8, 'schema', sn.nspname, 'name', sc.relname,
      'isRising', ${SEQUENCE.isAscending}, 'isCyclic', s.seqcycle, 'min', ${SEQUENCE.min}, 'max', ${SEQUENCE.max})`),
  },
  `${COLUMN_SEQUENCES}
    JOIN pg_class sc ON sc.oid = sequence
    JOIN pg_namespace sn ON sn.oid = sc.relnamespace
    JOIN pg_attribute a ON a.attrelid = relation AND a.attnum = number
    JOIN pg_class c ON c.oid = relation
    JOIN pg_namespace n ON n.oid = c.relnamespace`,
  {
    where: `${RELATION.isTable} AND NOT ${RELATION.isPartition} AND ${RELATION.isLogged}
      AND sc.relpersistence = 'p' AND ${IS_USERS}`,
  },
);

/** Returns the SQL name of the column's sequence, or undefined if it has none. */
export async function sequenceOf(client: Client, table: Table, column: Column): Promise<string | undefined> {
  return (await client.query<{ name: string }>(SEQUENCE_NAME, [table.oid, column.number])).rows[0]?.name;
}

/** Returns true if the column's default uses a sequence in any way, or if a sequence belongs to it by owner or name. */
export async function mayUseSequence(client: Client, table: Table, column: Column): Promise<boolean> {
  const isCounted = table.key?.length === 1 && /^(?:smallint|integer|bigint|numeric)$/.test(column.bareType);
  const names = isCounted ? [`${table.name}_seq`, `${table.name}_${column.name}_seq`, 'hibernate_sequence'] : [];
  return (await client.query(RELATED_SEQUENCE, [table.oid, column.number, names])).rows.length > 0;
}

/** Returns all columns that have a sequence, keyed by `"schema"."table"."column"`. */
export async function readNumberedColumns(client: Client): Promise<Map<string, NumberedColumn>> {
  const columns = await read(client, scoped(client, NUMBERED));
  return new Map(columns.map((column) => [quoteName(column.table.schema, column.table.name, column.name), column]));
}
