CREATE TABLE strata_shards.revision_2 ();
-- What the source of an undo has drawn: "values" by sequence, and the "end" of its buckets.
ALTER TABLE strata_shards.shard ADD sequences jsonb;
