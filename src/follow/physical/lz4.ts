/** Finds where a database uses LZ4. A physical copy keeps such values, and only a build with LZ4 can read them. */
import { literal } from '../../postgres/sql-text.ts';
import { glance } from '../source/connect.ts';
import type { CatalogSessions } from '../source/visit.ts';

const SAMPLE_BYTES = 1024 * 1024;
const SAMPLING_MS = 3_000;

export const DECLARED_LZ4 = `
  SELECT 'the setting default_toast_compression' AS place WHERE current_setting('default_toast_compression') = 'lz4'
    OR EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS config
      WHERE lower(config) = 'default_toast_compression=lz4')
  UNION ALL SELECT format('%I.%s.%I', current_database(), attrelid::regclass, attname)
  FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid
  WHERE attcompression = 'l' AND NOT attisdropped AND relkind IN ('r', 'm') AND relpersistence <> 't'`;

// This includes the catalogs, in which the definitions of views and functions are compressed.
const CANDIDATES = `
  SELECT c.oid::regclass::text AS name, string_agg(format('pg_column_compression(%I)', attname), ', ') AS methods
  FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid
  WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence = 'p' AND attlen = -1 AND NOT attisdropped
    AND has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
    AND EXISTS (SELECT FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals))
  GROUP BY c.oid, relpages ORDER BY relpages DESC`;

/** A value keeps its compression after the settings have changed, so this also samples the tables, largest first. */
export async function findLz4(visit: CatalogSessions): Promise<string[]> {
  const declared = await visit.read((client) => client.query<{ place: string }>(DECLARED_LZ4));
  const places = declared.rows.map(({ place }) => place);
  if (places.length > 0) return places;
  const deadlineMs = performance.now() + SAMPLING_MS;
  const { rows } = await visit.read((client) => client.query<{ name: string; methods: string }>(CANDIDATES));
  for (const { name, methods } of rows) {
    if (performance.now() > deadlineMs) break;
    const percent = `100.0 * ${SAMPLE_BYTES} / greatest(pg_relation_size(${literal(name)}), ${SAMPLE_BYTES})`;
    const sample = `SELECT FROM ONLY ${name} TABLESAMPLE SYSTEM (${percent}) WHERE 'lz4' IN (${methods}) LIMIT 1`;
    await visit.read(async (client) => {
      if ((await glance(client, sample)).length > 0) places.push(`rows of ${client.database}.${name}`);
    });
  }
  return places;
}
