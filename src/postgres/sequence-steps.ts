/**
 * Advances sequences, so that different copies of a database generate different values for new rows. Each copy gets its
 * own range of values. The size of one such range is called a *step*, and sequences are advanced by whole steps.
 */
import type { Client } from 'pg';
import { literal } from './sql-text.ts';

/**
 * SQL for the size of a step, the range of sequence values reserved for one copy of a database: 100,000 values, or
 * 1,000,000 for a sequence wider than int. An int sequence has room for thousands of steps.
 */
export const STEP = 'CASE WHEN seqmax > 2147483647 THEN 1000000 ELSE 100000 END * seqincrement::numeric';

/**
 * Returns an SQL condition on a pg_sequence row. It is true if `value` is within the sequence's range, and also fits
 * the type of every column that takes its default from the sequence. Such a column may have a narrower type than the
 * sequence.
 */
export const hasRoomFor = (value: string): string => `(${value} BETWEEN seqmin AND seqmax AND NOT EXISTS (
  SELECT FROM pg_depend JOIN pg_attrdef d ON d.oid = objid JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
  WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = seqrelid
    AND atttypid IN ('int2'::regtype, 'int4'::regtype) AND abs(${value}) >= 2::numeric ^ (8 * attlen - 1)))`;

const MOVE_FORMAT =
  'SELECT setval(%s::regclass, (last_value + %s)::bigint, is_called) ' +
  'FROM %s AS s, pg_sequence, (SELECT %s AS move) AS m WHERE seqrelid = %s AND %s';

/**
 * Returns a query that generates the statements to advance each sequence by `steps` times a fixed distance (`STEP`).
 * Cyclic sequences are not advanced, nor are sequences that are too close to their limit, such as smallint sequences.
 */
const moves = (steps: number): string => `
  SELECT format('${MOVE_FORMAT}',
    seqrelid::int8, move, seqrelid::regclass, move, seqrelid::int8,
    ${literal(hasRoomFor('last_value::numeric + move'))}) AS statement
  FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid, LATERAL (SELECT ${STEP} * ${steps} AS move) AS m
  WHERE NOT seqcycle AND c.relpersistence <> 't'`;

/**
 * Advances each of the database's sequences by `steps` times a fixed distance (`STEP`), so that copies of the database
 * generate different values. The caller must set a search_path in which no user-defined function can shadow one in
 * pg_catalog.
 */
export async function moveSequences(client: Client, steps: number): Promise<void> {
  const { rows } = await client.query<{ statement: string }>(moves(steps));
  if (rows.length > 0) await client.query(rows.map(({ statement }) => statement).join('; '));
}
