DROP SCHEMA IF EXISTS strata_shards CASCADE;
-- This fails if the drop has cascaded to the plpgsql extension.
DO $$ BEGIN END $$;
