CREATE TABLE strata_shards.revision_5 ();
