/**
 * Describes a database's tables in the format of Neon's API: columns, keys and foreign keys. Like pg_dump, it omits
 * members of extensions.
 */
import type { DescribedTable } from '../api/v2/diffs.ts';
import type { Compute } from '../compute/compute.ts';

/**
 * Returns an SQL expression that converts an array of a table's column numbers to a JSON array of the column names, in
 * the same order.
 */
const namesOf = (table: string, numbers: string): string => `(
  SELECT json_agg(attname ORDER BY place) FROM unnest(${numbers}) WITH ORDINALITY AS key (number, place)
  JOIN pg_attribute ON attrelid = ${table} AND attnum = number)`;

const TABLES = `
  SELECT nspname AS schema, relname AS name,
    (SELECT coalesce(json_agg(json_build_object(
        'name', attname,
        'type', format_type(atttypid, atttypmod),
        'nullable', NOT attnotnull,
        'generated', attgenerated <> ''
      ) ORDER BY attnum), '[]')
      FROM pg_attribute WHERE attrelid = t.oid AND attnum > 0 AND NOT attisdropped) AS columns,
    (SELECT coalesce(json_agg(json_strip_nulls(json_build_object(
        'type', CASE contype WHEN 'p' THEN 'primary_key' WHEN 'u' THEN 'unique' ELSE 'foreign_key' END,
        'name', conname,
        'columns', ${namesOf('conrelid', 'conkey')},
        'referenced_table', (
          SELECT json_build_object('schema', nspname, 'table', relname, 'columns', ${namesOf('confrelid', 'confkey')})
          FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE pg_class.oid = confrelid)
      )) ORDER BY contype <> 'p', contype = 'f', conname), '[]')
      FROM pg_constraint WHERE conrelid = t.oid AND contype IN ('p', 'u', 'f')) AS constraints
  FROM pg_class AS t JOIN pg_namespace AS n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND nspname NOT IN ('pg_catalog', 'information_schema')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = t.oid AND deptype = 'e')
  ORDER BY nspname, relname`;

export async function readTables(compute: Compute, database: string): Promise<DescribedTable[]> {
  const client = await compute.openSession(database);
  try {
    return (await client.query<DescribedTable>(TABLES)).rows;
  } finally {
    await client.end();
  }
}
