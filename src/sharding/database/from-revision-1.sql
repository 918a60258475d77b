-- Converts the data of revision 1.

-- Adds `isOfExtension` to the routines in the stored schema description. Only the home shard's description matters,
-- because routers read no other.
UPDATE strata_shards.schema SET content = jsonb_set(content::jsonb, '{catalog,routines}', (
  SELECT jsonb_agg(routine || jsonb_build_object('isOfExtension', (routine ->> 'oid')::oid IN (
    SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')) ORDER BY place)
  FROM jsonb_array_elements(content::jsonb #> '{catalog,routines}') WITH ORDINALITY AS r (routine, place)))::json;

-- Existing user functions must still be able to look up rows without the shard key.
DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET strata.require_key = off', current_database()); END $$;
