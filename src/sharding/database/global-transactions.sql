-- Functions for the router's transactions on all shards, and for the DDL in them (docs/internals/sharding.md).
--
-- The first key of the advisory locks, 1399353956, is "Shrd" in ASCII. global-transactions.ts names the locks.

CREATE FUNCTION strata_shards.oids() RETURNS TABLE (name text, id bigint)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('type %s.%I', typnamespace::regnamespace, typname), oid::bigint FROM pg_type WHERE oid >= 16384
  UNION ALL
  SELECT format('table %s.%I', relnamespace::regnamespace, relname), oid::bigint FROM pg_class
  WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') $$;

-- The body has the catalog query of schema/catalog.ts. Sessions with other settings run the queries of the views.
CREATE FUNCTION strata_shards.describe() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off
SET DateStyle = ISO SET IntervalStyle = postgres SET extra_float_digits = 3 SET standard_conforming_strings = on
AS :'description';

-- A domain has the send function of its base type.
CREATE FUNCTION strata_shards.containers() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp
SET quote_all_identifiers = off AS $$
  WITH RECURSIVE ranges (id, inner_id) AS (
    SELECT rngtypid, rngsubtype FROM pg_range UNION ALL SELECT rngmultitypid, rngtypid FROM pg_range
    UNION ALL SELECT oid, inner_id FROM pg_type JOIN ranges ON typbasetype = id)
  SELECT json_agg(json_build_array(oid::bigint, replace(typsend::text, '_send', ''), inner_id::bigint))
  FROM pg_type LEFT JOIN ranges ON id = oid
  WHERE (oid >= 16384 OR oid IN ('record'::regtype, 'record[]'::regtype))
    AND typsend::oid = ANY ('{array_send, record_send, range_send, multirange_send}'::regproc[]::oid[]) $$;

CREATE FUNCTION strata_shards.stored_schema() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT json_build_object('id', id, 'content', content, 'oids', oids, 'containers', strata_shards.containers())
  FROM strata_shards.schema $$;

-- Stores a new schema (schema/stored-schema.ts), and prepares the tables and sequences for it.
CREATE FUNCTION strata_shards.publish(new json) RETURNS json
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  DECLARE t record; pairs json;
  BEGIN
    EXECUTE format('ALTER TABLE strata_shards.version_%s RENAME TO version_%s',
      (SELECT id FROM strata_shards.schema), (new ->> 'id')::int);
    SELECT coalesce(json_agg(json_build_array(id, value::bigint)), '[]') INTO pairs
      FROM strata_shards.oids() JOIN json_each_text(new -> 'oids') ON key = name WHERE id <> value::bigint;
    UPDATE strata_shards.schema
      SET id = (new ->> 'id')::int, content = new -> 'content', tables = (new -> 'tables')::jsonb, oids = pairs;
    PERFORM strata_shards.guard_tables();
    -- These would act again when rows are moved, copied or cleaned up.
    FOR t IN SELECT relation, name FROM strata_shards.user_tables() JOIN (
        SELECT tgrelid, tgname FROM pg_trigger WHERE tgenabled IN ('A', 'R') AND NOT tgisinternal
        UNION ALL SELECT ev_class, rulename FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')
      ) AS enabled (owner, name) ON owner = relation::oid WHERE class IN ('sharded', 'reference')
    LOOP
      RAISE 'ST-S015: % on % is enabled as ALWAYS or REPLICA: enable it without these', t.name, t.relation
        USING ERRCODE = 'feature_not_supported';
    END LOOP;
    FOR t IN SELECT relation, class = 'reference' AS is_wanted FROM strata_shards.user_tables()
      LEFT JOIN pg_trigger ON tgrelid = relation AND tgname = 'strata_reference'
      WHERE (class = 'reference') = (tgname IS NULL)
    LOOP
      IF t.is_wanted THEN PERFORM strata_shards.record_changes(t.relation, 'strata_reference');
      ELSE EXECUTE format('DROP TRIGGER strata_reference ON %s', t.relation);
      END IF;
    END LOOP;
    PERFORM strata_shards.move_sequences(false);
    RETURN pairs;
  END $$;

-- Returns the ID of the schema. The row lock fails if the transaction's snapshot is older than the last such change.
CREATE FUNCTION strata_shards.begin_global(is_exclusive boolean, is_home boolean, may_wait boolean DEFAULT false)
RETURNS int LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  DECLARE schema_id int;
  BEGIN
    -- An exclusive transaction blocks all others while it waits. The deadlocks of the platform's own sessions are not
    -- detected.
    IF may_wait IS NOT TRUE AND current_setting('lock_timeout') = '0' THEN
      PERFORM set_config('lock_timeout', '10s', true);
    END IF;
    PERFORM set_config('synchronous_commit', 'on', true);
    IF is_exclusive THEN
      PERFORM pg_advisory_xact_lock(1399353956, 1);
      UPDATE strata_shards.schema SET turn = turn + 1 RETURNING id INTO schema_id;
      IF is_home THEN PERFORM set_config('strata.reference_part', 'original', true); END IF;
    ELSE
      PERFORM pg_advisory_xact_lock_shared(1399353956, 1);
      IF current_setting('transaction_read_only') = 'on' THEN RETURN (SELECT id FROM strata_shards.schema); END IF;
      SELECT id INTO schema_id FROM strata_shards.schema FOR SHARE;
    END IF;
    RETURN schema_id;
  END $$;

-- Returns false for a read-only transaction.
CREATE FUNCTION strata_shards.decide(new_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  BEGIN
    IF pg_current_xact_id_if_assigned() IS NULL THEN RETURN false; END IF;
    -- The rest of the commit waits only for Strata's own locks, to which the client's shorter limit does not apply.
    IF current_setting('lock_timeout')::interval < '10s' THEN PERFORM set_config('lock_timeout', '10s', true); END IF;
    PERFORM set_config('synchronous_commit', 'on', true), pg_advisory_xact_lock_shared(1399353956, 2);
    INSERT INTO strata_shards.commits VALUES (new_name);
    RETURN true;
  END $$;

-- The router's only entrance. It calls this in the client's session. JSON in UTF-8 avoids the client's encoding.
CREATE FUNCTION strata_shards.call(request bytea) RETURNS bytea LANGUAGE plpgsql SECURITY DEFINER AS $$
  BEGIN
    RETURN strata_shards.dispatch(request, pg_catalog.current_setting('search_path'));
  END $$;

CREATE FUNCTION strata_shards.dispatch(request bytea, client_path text) RETURNS bytea
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  DECLARE argument json; result json;
  BEGIN
    EXECUTE 'LOAD ''strata: require router''';
    argument := convert_from(request, 'UTF8');
    CASE argument ->> 'action'
      WHEN 'begin' THEN result := to_json(strata_shards.begin_global(
        (argument ->> 'isExclusive')::boolean, (argument ->> 'isHome')::boolean, (argument ->> 'mayWait')::boolean));
      WHEN 'clean' THEN
        PERFORM strata_shards.clean_all(int4range((argument ->> 'first')::int, (argument ->> 'end')::int));
        PERFORM strata_shards.expose_guards(to_regclass(argument ->> 'exposed'));
      WHEN 'describe' THEN result := CASE argument ->> 'only'
        WHEN 'checksums' THEN json_build_object('checksums', strata_shards.checksums(true))
        ELSE strata_shards.describe() END;
      WHEN 'publish' THEN result := strata_shards.publish(argument);
      WHEN 'schema' THEN result := CASE argument ->> 'only'
        -- NULL if "ifRead" is set and the transaction has used no reference table.
        WHEN 'turn' THEN (
          SELECT to_json(turn) FROM strata_shards.schema WHERE argument -> 'ifRead' IS NULL OR EXISTS (
            SELECT FROM pg_locks JOIN pg_trigger ON tgrelid = relation
            WHERE pid = pg_backend_pid() AND tgname = 'strata_reference'))
        WHEN 'oids' THEN (
          SELECT json_build_object('oids', oids, 'containers', strata_shards.containers()) FROM strata_shards.schema)
        ELSE strata_shards.stored_schema() END;
      WHEN 'take' THEN result := strata_shards.take_changes(NULL);
      WHEN 'copy' THEN PERFORM strata_shards.copy_references(argument -> 'batch', client_path);
      WHEN 'record' THEN PERFORM strata_shards.record_rows(argument -> 'tables');
      WHEN 'lock' THEN result := to_json(strata_shards.lock(argument));
      WHEN 'decide' THEN result := to_json(strata_shards.decide(argument ->> 'name'));
    END CASE;
    RETURN convert_to(coalesce(result::text, 'null'), 'UTF8');
  END $$;

-- The router changes the declaration when this has succeeded on all shards.
CREATE PROCEDURE strata_shards.declare(class text, name text, key text DEFAULT NULL)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET row_security = off SET max_parallel_workers_per_gather = 0 AS $$
  DECLARE relation regclass; has_rows boolean;
  BEGIN
    IF NOT pg_has_role('strata_owner', 'USAGE') THEN
      RAISE 'only an owner of the project can declare %', name USING ERRCODE = 'insufficient_privilege';
    END IF;
    FOR relation IN SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE class <> 'function' AND relkind IN ('r', 'p') AND name IN (relname, nspname || '.' || relname)
    LOOP
      EXECUTE format('LOCK %s IN SHARE MODE', relation);
      EXECUTE format('SELECT EXISTS (SELECT FROM %s)', relation) INTO has_rows;
      IF has_rows THEN
        RAISE 'cannot change the class of table %, because it has rows', relation
          USING ERRCODE = 'object_not_in_prerequisite_state',
            HINT = 'Create a new table, declare it, and copy the rows.';
      END IF;
    END LOOP;
  END $$;
