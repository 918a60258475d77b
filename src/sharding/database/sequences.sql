-- Keeps sequence values unique across shards. Each shard allocates from its own range of each sequence, called a block.
--
-- The IDs generated for one shard key never decrease, even when its rows move. After a split, the new shard gets a
-- block above all others. After a split is undone, the shard that takes the rows back continues from the removed
-- shard's last values.
--
-- A block has 2^43 values (SEQUENCE_BLOCK in buckets.ts), and the last block ends at 2^53 - 1.

-- A sequence that has no room for the shard's block is exhausted, so that it cannot repeat the home shard's values.
-- Only a new shard leaves a later block, because an older shard may have taken that block over in an undo.
CREATE FUNCTION strata_shards.move_sequences(is_new boolean DEFAULT true) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT setval(seqrelid, CASE WHEN has_room THEN first WHEN seqincrement > 0 THEN seqmax ELSE seqmin END)
  FROM strata_shards.shard, pg_sequence JOIN pg_class c ON c.oid = seqrelid,
    LATERAL (SELECT (number - 1) * 8796093022208 AS first) AS block,
    LATERAL (SELECT seqincrement > 0 AND first BETWEEN seqmin AND seqmax AS has_room) AS room
  WHERE number > 1 AND NOT seqcycle AND relpersistence <> 't' AND relnamespace <> 'strata_shards'::regnamespace
    AND CASE WHEN relpersistence <> 't' THEN coalesce(pg_sequence_last_value(seqrelid), 0) NOT BETWEEN first
      AND CASE WHEN is_new THEN first + 8796093022207 ELSE 9007199254740991 END END $$;

-- The target of an undo keeps the values of its source until it owns the buckets. Before that, the undo can still
-- fail, and both would then draw the same values.
CREATE FUNCTION strata_shards.continue_sequences(owned_end int) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT setval(to_regclass(key), value::bigint)
  FROM strata_shards.shard, jsonb_each_text(CASE WHEN (sequences -> 'end')::int <= owned_end
    THEN sequences -> 'values' END)
  WHERE value::bigint > coalesce(pg_sequence_last_value(to_regclass(key)), 0);
  UPDATE strata_shards.shard SET sequences = NULL WHERE (sequences -> 'end')::int <= owned_end $$;
