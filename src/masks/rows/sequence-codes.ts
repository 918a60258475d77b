/**
 * Places a sequence that numbers a masked text column, as in `DEFAULT 'A-' || lpad(nextval(...)::text, 6, '0')`. Masked
 * codes lie all over their format, and the format may end soon after the highest. Postgres therefore evaluates the
 * default at a few positions. Only masked values are read.
 */
import type { Client } from 'pg';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf } from '../core/sessions.ts';
import type { Column, Table } from '../plan/catalog.ts';

export interface SequenceRange {
  readonly start: string;
  readonly max: string;
  readonly increment: string;
}

const TRIED_CODES = 10_000;
const NEXT_VALUE = /nextval\((?:'(?:[^']|'')*'|\('(?:[^']|'')*'::text\))::regclass\)/g;

/**
 * Returns the last value that a rising sequence should have used, or null for its start. The candidates are the highest
 * number in the codes, the number before their widest gap, and the start. The one before the most free codes wins.
 */
export async function positionAmongCodes(client: Client, table: Table, column: Column, range: SequenceRange) {
  const { start, max, increment } = range;
  const [name, rows] = [quoteName(column.name), ownRows(table)];
  const { rows: found } = await client.query<{ highest: string | null; gap: string | null }>(`WITH
    numbers AS (SELECT DISTINCT found.digits[1]::numeric AS number
      FROM ${rows} AS codes, regexp_matches(codes.${name}::text, '[0-9]{1,19}', 'g') AS found (digits)),
    gaps AS (SELECT number, lead(number) OVER (ORDER BY number) - number AS width FROM numbers
      WHERE number >= ${start} AND number < ${max})
    SELECT (SELECT max(number) FROM gaps)::text AS highest,
      (SELECT number FROM gaps WHERE width > 1 ORDER BY width DESC, number LIMIT 1)::text AS gap`);
  const { highest, gap } = found[0]!;
  const code = column.defaults.find((sql) => sql.includes('nextval('))?.replace(NEXT_VALUE, 'tried.number');
  if (highest === null || code === undefined) return highest;
  let best: { position: string | null; freeCount: number } = { position: highest, freeCount: 0 };
  for (const position of new Set([highest, gap, null])) {
    const first = position === null ? start : `${position}::numeric + ${increment}`;
    const text = `WITH tried AS (SELECT step, (${first} + step::numeric * ${increment})::int8 AS number
        FROM generate_series(0, ${TRIED_CODES - 1}) AS step WHERE ${first} + step::numeric * ${increment} <= ${max}),
      made AS (SELECT step, (${code})::text AS code FROM tried),
      ranked AS (SELECT *, row_number() OVER (PARTITION BY code ORDER BY step) AS repetition FROM made)
      SELECT least((SELECT count(*) FROM tried), min(step))::int AS "freeCount"
      FROM ranked LEFT JOIN (SELECT ${name}::text AS taken FROM ${rows}) AS codes ON taken = code
      WHERE taken IS NOT NULL OR repetition > 1 OR length(code) > ${column.lengthMax ?? 'length(code)'}`;
    // The default can reject a number, as a cast to `integer` does.
    await rejectionOf(client, async () => {
      const { freeCount } = (await client.query<{ freeCount: number }>(text)).rows[0]!;
      if (freeCount > best.freeCount) best = { position, freeCount };
    });
    if (best.freeCount === TRIED_CODES) break;
  }
  return best.position;
}
