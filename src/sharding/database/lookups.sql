-- Functions for the triggers that check IDs and keyless foreign keys (schema/lookups.ts).

-- The shim changes the user until the calling SECURITY DEFINER function returns. A STABLE function cannot run LOAD.
CREATE FUNCTION strata_shards.become(owner oid) RETURNS void LANGUAGE plpgsql AS $$
  BEGIN EXECUTE pg_catalog.format('LOAD ''strata: become %s''', owner); END $$;

-- Returns true if the statement has just drawn this ID. The shim discards currval() after each statement. Unless
-- "key" is NULL, only one shard key can claim the ID. Triggers depend on this function, so an upgrade keeps its OID.
CREATE OR REPLACE FUNCTION strata_shards.claim_id(sequence regclass, id bigint, key text) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  DECLARE setting text; drawn text;
  BEGIN
    IF id <> currval(sequence) THEN RETURN false; END IF;
    IF key IS NULL THEN RETURN true; END IF;
    setting := concat('strata.claim_', sequence::oid);
    drawn := concat(pg_relation_filenode(sequence), ' ', id, ' ');
    IF starts_with(current_setting(setting, true), drawn) THEN RETURN current_setting(setting) = drawn || key; END IF;
    RETURN set_config(setting, drawn || key, true) IS NOT NULL;
  EXCEPTION WHEN object_not_in_prerequisite_state THEN RETURN false;
  END $$;

-- A lookup gets a new name when its foreign key is recreated, or when its sequence is altered or replaced.
CREATE FUNCTION strata_shards.lookups() RETURNS TABLE (relation regclass, name text, lookup jsonb)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT relation, coalesce(
      (SELECT 'fk_' || oid FROM pg_constraint
       WHERE conrelid = (lookup ->> 'table')::regclass AND conname = lookup ->> 'constraint'),
      (SELECT concat('id_', attnum, '_', pg_relation_filenode((lookup ->> 'sequence')::regclass)) FROM pg_attribute
       WHERE attrelid = relation AND attname = lookup ->> 'column')),
    lookup || jsonb_build_object('function', format('RETURNS trigger LANGUAGE plpgsql %s SECURITY DEFINER AS %L',
      lookup ->> 'volatility', format('BEGIN PERFORM strata_shards.become(%s); %s END', relowner, lookup ->> 'body')))
  FROM strata_shards.schema CROSS JOIN strata_shards.user_tables()
  CROSS JOIN jsonb_array_elements(tables -> (place::int - 1) -> 'lookups') AS l (lookup)
  JOIN pg_class c ON c.oid = (lookup ->> 'target')::regclass $$;

CREATE FUNCTION strata_shards.reject_schema(message text) RETURNS boolean LANGUAGE plpgsql AS $$
  BEGIN RAISE 'ST-S015: %', message USING ERRCODE = 'feature_not_supported'; END $$;

-- Checks the existing rows for a new lookup. Planning a query can run users' code, so REFRESH runs it as the table's
-- owner. Unlike as_owner(), that works before the compute is a shard. The view bypasses privileges and row security.
-- A sequence must start below 2^42, in the first half of a block (sequences.sql).
CREATE FUNCTION strata_shards.validate_lookup(relation regclass, lookup jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET strata.require_key = off
SET max_parallel_workers_per_gather = 0 AS $$
  DECLARE owner regrole := (SELECT relowner FROM pg_class WHERE oid = relation::oid);
  BEGIN
    IF lookup ? 'sequence' THEN
      EXECUTE format($q$SELECT strata_shards.reject_schema(format(
          'sequence %%s starts at %%s, too close to the IDs of another shard: start it below %2$s', %1$L, last_value))
        FROM %1$s WHERE NOT is_called AND last_value >= %2$s$q$, lookup ->> 'sequence', 4398046511104);
    END IF;
    IF pg_relation_size(relation) = 0 THEN RETURN; END IF;
    IF current_setting('transaction_isolation') NOT LIKE 'read %' THEN
      PERFORM strata_shards.reject_schema(format(
        'the rows of table %s cannot be validated with an earlier snapshot: use READ COMMITTED', relation));
    END IF;
    EXECUTE format('CREATE VIEW strata_shards.violations (message) AS %s LIMIT 1;
      GRANT SELECT ON strata_shards.violations TO PUBLIC', lookup ->> 'violations');
    EXECUTE format('CREATE MATERIALIZED VIEW strata_shards.validation AS
        SELECT strata_shards.reject_schema(message) FROM strata_shards.violations WITH NO DATA;
      ALTER MATERIALIZED VIEW strata_shards.validation OWNER TO %s', owner);
    PERFORM set_config('search_path', strata_shards.path_of(owner), true);
    REFRESH MATERIALIZED VIEW strata_shards.validation;
    DROP MATERIALIZED VIEW strata_shards.validation;
    DROP VIEW strata_shards.violations;
  END $$;
