/**
 * The revisions of the `strata_shards` schema. From revision 2, each adds an empty table `revision_N` as its marker.
 * The earlier markers stay, because the shim looks for them.
 */

/** The revision that this release installs. */
export const REVISION = 5;
/** The first revision whose triggers enforce unique indexes and foreign keys without the shard key (lookups.sql). */
export const LOOKUPS_REVISION = 4;
/** The first revision that takes the locks which other shards ask for (locks.sql). */
export const LOCKS_REVISION = 5;
/** The first revision that has `parse_value` (spools.sql). */
export const PARSE_VALUE_REVISION = 5;

/** Selects the installed revision, or NULL if the database is not sharded. Any role can run the query. */
export const SELECT_REVISION = `
  SELECT pg_catalog.max(n) AS revision FROM pg_catalog.generate_series(1, ${REVISION}) AS n
  WHERE pg_catalog.to_regclass(CASE WHEN n OPERATOR(pg_catalog.=) 1 THEN 'strata_shards.shard'
    ELSE pg_catalog.concat('strata_shards.revision_', n) END) IS NOT NULL`;
