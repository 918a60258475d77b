-- Drops the routines that an upgrade recreates. Those that triggers use are replaced in place.

DO $$ DECLARE f regprocedure; BEGIN
  FOR f IN SELECT oid FROM pg_proc
    WHERE pronamespace = 'strata_shards'::regnamespace AND prorettype <> 'trigger'::regtype AND proname <> 'claim_id'
  LOOP EXECUTE format('DROP ROUTINE %s', f); END LOOP;
END $$;
