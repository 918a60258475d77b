-- Sets the privileges, and then makes every object a member of the plpgsql extension, so that dumps omit both.

REVOKE ALL ON ALL ROUTINES IN SCHEMA strata_shards FROM PUBLIC;
GRANT EXECUTE ON ROUTINE strata_shards.call, strata_shards.declare, strata_shards.check_key,
  strata_shards.spool, strata_shards.spooled, strata_shards.swap_query, strata_shards.parse_value,
  strata_shards.claim_id, strata_shards.reject_schema TO PUBLIC;

DO $$ DECLARE o record; BEGIN
  FOR o IN SELECT i.* FROM (
      SELECT classid, objid FROM pg_depend
      WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('strata_shards') AND deptype = 'n'
      UNION ALL SELECT 'pg_namespace'::regclass, to_regnamespace('strata_shards')
    ) AS objects, pg_identify_object(classid, objid, 0) AS i
  LOOP
    EXECUTE format('ALTER EXTENSION plpgsql ADD %s %s', o.type, o.identity);
  END LOOP;
END $$;
