/** Reads how far a shard has used its blocks of sequence values (sequences.sql). */
import type { Client } from 'pg';
import { SEQUENCE_BLOCK } from '../buckets.ts';

/**
 * Selects, as JSON, the last value that this shard has taken from each sequence. When a split is undone, the result
 * goes to the shard that takes the rows back (row-changes.sql). Run the query with a search path that excludes user
 * schemas.
 */
export const DRAWN_SEQUENCES = `
  SELECT jsonb_build_object('sequences',
    coalesce(jsonb_object_agg(format('%I.%I', schemaname, sequencename), last_value), '{}'))
  FROM strata_shards.shard, pg_sequences
  WHERE schemaname <> 'strata_shards' AND increment_by > 0 AND NOT cycle
    AND last_value > (number - 1) * ${SEQUENCE_BLOCK} AND last_value < max_value`;

/**
 * Finds the highest ID in use, so that new shards can get sequence ranges above it. It checks both the sequences and
 * the columns that they fill. The columns matter after restoring a dump of a sharded database, whose rows have IDs from
 * several shards' ranges.
 */
const HIGHEST_ID = `
  SELECT greatest(
    (SELECT max(last_value) FROM pg_sequences WHERE last_value <= ${Number.MAX_SAFE_INTEGER}),
    max(strata_shards.as_owner(relation,
      format('SELECT max(%1$I) FROM ONLY %2$s WHERE %1$I <= ${Number.MAX_SAFE_INTEGER}', attname, relation))::bigint),
    0)::float8 AS id
  FROM strata_shards.user_tables()
  JOIN pg_attribute ON attrelid = coalesce(pg_partition_root(relation), relation) AND atttypid = 'int8'::regtype
  LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
  WHERE class = 'sharded' AND (attidentity <> '' OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%')`;

/**
 * Returns the lowest number that a new shard can have. A shard's number determines its range of sequence values, which
 * must lie above all IDs in use. Finding those IDs can require a scan of the sharded tables.
 */
export async function firstFreeNumber(client: Client): Promise<number> {
  await client.query('SET search_path = pg_catalog, pg_temp');
  const { rows } = await client.query<{ id: number }>(HIGHEST_ID);
  return Math.floor(rows[0]!.id / SEQUENCE_BLOCK) + 2;
}
