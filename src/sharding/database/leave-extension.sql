-- Removes the `strata_shards` objects from the plpgsql extension (privileges.sql). This must precede dropping any of
-- them. The drop would otherwise cascade to plpgsql, and so to the user's PL/pgSQL functions.

DELETE FROM pg_depend WHERE deptype = 'e' AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'plpgsql')
  AND (SELECT coalesce(schema, identity) FROM pg_identify_object(classid, objid, 0)) = 'strata_shards';
