/**
 * Finds the rounds of the random merge test in which a migration drops a table or column that the other side wrote to.
 * In those rounds, the merge is expected to lose the written values.
 */
import type { Client } from 'pg';

/**
 * All values in a database's tables, as text, grouped by column. A key consists of the schema, the table's OID and the
 * column number. The entry for column number 0 has each entire row as one text value.
 */
export type StoredValues = ReadonlyMap<string, readonly string[]>;

const QUERIES = `SELECT string_agg(format('SELECT %L, ARRAY(SELECT %s::text FROM ONLY %s AS whole_row)', concat_ws(' ',
  nspname, c.oid, number), name, c.oid::regclass), ' UNION ALL ')
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
    SELECT 0, 'whole_row' UNION ALL
    SELECT attnum, quote_ident(attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
      AND attgenerated = ''
  ) AS columns (number, name)
  WHERE nspname ~ '^s\\d' AND relkind = 'r' GROUP BY nspname`;

export async function storedValuesOf(client: Client): Promise<StoredValues> {
  const stored = new Map<string, string[]>();
  for (const [text] of (await client.query<[string]>({ text: QUERIES, rowMode: 'array' })).rows) {
    const { rows } = await client.query<[string, (string | null)[]]>({ text, rowMode: 'array' });
    for (const [place, values] of rows)
      stored.set(
        place,
        values.filter((value) => value !== null),
      );
  }
  return stored;
}

/**
 * Returns the names of the schemas in which a migration drops newly written values. The arguments are the stored values
 * before the writes (`base`), after the writes (`written`), and after the migration (`migrated`). A schema counts if
 * one of its tables or columns gained a value and is missing from `migrated`.
 */
export function discardingSchemas(base: StoredValues, written: StoredValues, migrated: StoredValues): Set<string> {
  const count = (values: readonly string[], value: string): number => values.filter((each) => each === value).length;
  const discarded = [...written].filter(
    ([place, values]) =>
      !migrated.has(place) && values.some((each) => count(values, each) > count(base.get(place)!, each)),
  );
  return new Set(discarded.map(([place]) => place.split(' ')[0]!));
}
