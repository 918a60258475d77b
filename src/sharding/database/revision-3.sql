CREATE TABLE strata_shards.revision_3 ();
-- Otherwise only a superuser could store these settings for a role or a database, because Postgres does not know them.
GRANT SET ON PARAMETER strata.scatter, strata.multi_shard, strata.consistent_reads TO PUBLIC;
