/**
 * Sequences that go on some steps further, so that new rows of one copy of a database and those of another have different numbers. A step is the room that each has
 * until it comes upon another's numbers.
 */
import type { Client } from 'pg';
import { literal } from './sql-text.ts';

/** In rows; int has room for some thousand steps. */
export const STEP = 'CASE WHEN seqmax > 2147483647 THEN 1000000 ELSE 100000 END * seqincrement::numeric';

/** A condition on a row of pg_sequence: it can give the value, and the columns whose default it is can have that. They may be narrower than it is. */
export const hasRoomFor = (value: string): string => `(${value} BETWEEN seqmin AND seqmax AND NOT EXISTS (
  SELECT FROM pg_depend JOIN pg_attrdef d ON d.oid = objid JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
  WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = seqrelid
    AND atttypid IN ('int2'::regtype, 'int4'::regtype) AND abs(${value}) >= 2::numeric ^ (8 * attlen - 1)))`;

/** Those that have no room for it, as of smallint, and cyclic ones stay where they are. */
const moves = (steps: number): string => `
  SELECT format('SELECT setval(%s::regclass, (last_value + %s)::bigint, is_called) FROM %s AS s, pg_sequence, (SELECT %s AS move) AS m WHERE seqrelid = %s AND %s',
    seqrelid::int8, move, seqrelid::regclass, move, seqrelid::int8, ${literal(hasRoomFor('last_value::numeric + move'))}) AS statement
  FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid, LATERAL (SELECT ${STEP} * ${steps} AS move) AS m
  WHERE NOT seqcycle AND c.relpersistence <> 't'`;

/** In a session that finds nothing before Postgres' own functions. */
export async function moveSequences(client: Client, steps: number): Promise<void> {
  const { rows } = await client.query<{ statement: string }>(moves(steps));
  if (rows.length > 0) await client.query(rows.map(({ statement }) => statement).join('; '));
}
