/**
 * Keeps sequence values unique across shards. Each shard allocates from its own range of each sequence, called a block.
 *
 * The IDs generated for one shard key never decrease, even when its rows move. After a split, the new shard gets a
 * block above all others. After a split is undone, the shard that takes the rows back continues from the removed
 * shard's last values.
 */
import type { Client } from 'pg';
import { SEQUENCE_BLOCK } from '../buckets.ts';
import { SAFE_PATH } from './tables.ts';

export const SEQUENCES = `
  -- A sequence that has no room for the shard's block is exhausted, so that it cannot repeat the home shard's values.
  -- Only a new shard leaves a later block, because an older shard may have taken that block over in an undo.
  CREATE FUNCTION strata_shards.move_sequences(is_new boolean DEFAULT true) RETURNS void LANGUAGE sql ${SAFE_PATH} AS $$
    SELECT setval(seqrelid, CASE WHEN has_room THEN first WHEN seqincrement > 0 THEN seqmax ELSE seqmin END)
    FROM strata_shards.shard, pg_sequence JOIN pg_class c ON c.oid = seqrelid,
      LATERAL (SELECT (number - 1) * ${SEQUENCE_BLOCK} AS first) AS block,
      LATERAL (SELECT seqincrement > 0 AND first BETWEEN seqmin AND seqmax AS has_room) AS room
    WHERE number > 1 AND NOT seqcycle AND relpersistence <> 't' AND relnamespace <> 'strata_shards'::regnamespace
      AND CASE WHEN relpersistence <> 't' THEN coalesce(pg_sequence_last_value(seqrelid), 0) NOT BETWEEN first
        AND CASE WHEN is_new THEN first + ${SEQUENCE_BLOCK - 1} ELSE ${Number.MAX_SAFE_INTEGER} END END $$;

  -- The target of an undo keeps the values of its source until it owns the buckets. Before that, the undo can still
  -- fail, and both would then draw the same values.
  CREATE FUNCTION strata_shards.continue_sequences(owned_end int) RETURNS void LANGUAGE sql ${SAFE_PATH} AS $$
    SELECT setval(to_regclass(key), value::bigint)
    FROM strata_shards.shard, jsonb_each_text(CASE WHEN (sequences -> 'end')::int <= owned_end
      THEN sequences -> 'values' END)
    WHERE value::bigint > coalesce(pg_sequence_last_value(to_regclass(key)), 0);
    UPDATE strata_shards.shard SET sequences = NULL WHERE (sequences -> 'end')::int <= owned_end $$`;

/**
 * Selects, as JSON, the last value that this shard has taken from each sequence. When a split is undone, the result
 * goes to the shard that takes the rows back (row-changes.ts). Run the query with a search path that excludes user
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
