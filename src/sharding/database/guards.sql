-- Triggers that keep rows on the correct shard, even when a function or a foreign key action writes them. They raise an
-- error if a row's shard key changes, or if it differs from the statement's shard key. Valid writes do not fire them.
-- This file also builds the triggers that check IDs and foreign keys (lookups.sql). Each lookup has its own trigger
-- function, which is named after a hash of its definition.
--
-- The setting `strata.buckets` has the buckets that the statement is allowed to write. It is empty or undefined outside
-- the router's sessions (compute/shim/sessions/shard-guard.c).

CREATE OR REPLACE FUNCTION strata_shards.reject_row() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  BEGIN
    IF starts_with(TG_NAME, 'strata_guard_key') THEN
      RAISE 'ST-S004: a function or a foreign key changes the key of a row of table %', TG_RELID::regclass
        USING ERRCODE = 'feature_not_supported', HINT = 'Delete the row, and insert it with the new key.';
    END IF;
    RAISE 'ST-S002: a function writes a row of table % with another shard key than the statement', TG_RELID::regclass
      USING ERRCODE = 'feature_not_supported', HINT = 'Send one statement for each key.';
  END $$;

-- The shim adds calls to the plans of functions, and replaces the body (compute/shim/sessions/shard-keys.c).
CREATE FUNCTION strata_shards.check_key(relation oid, key anyelement) RETURNS boolean
LANGUAGE plpgsql STABLE PARALLEL SAFE AS 'BEGIN RETURN true; END';

-- The copies of a reference row are found by its primary key, and are updated without the actions of foreign keys.
-- Triggers fire in the order of their names. With a tilde, a lookup follows those that could still change the row.
CREATE FUNCTION strata_shards.guards()
RETURNS TABLE (relation regclass, name name, event text, condition text, lookup jsonb)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT relation, 'strata_guard_' || lower(event), 'AFTER ' || event, format(
    $q$NOT %s <@ current_setting('strata.buckets', true)::int4range$q$, replace(bucket, '"t".', alias)), NULL::jsonb
  FROM strata_shards.user_tables(),
    (VALUES ('INSERT', 'new.'), ('UPDATE', 'old.'), ('DELETE', 'old.')) AS events (event, alias)
  WHERE class = 'sharded'
  UNION ALL
  SELECT relation, 'strata_guard_key_' || attnum, 'AFTER UPDATE',
    format('rtrim(old.%1$I::text) <> rtrim(new.%1$I::text)', attname), NULL
  FROM strata_shards.user_tables() JOIN pg_attribute ON attrelid = relation
    AND attname = replace(substring(bucket FROM '"t"[.]"((?:[^"]|"")+)"'), '""', '"')::name
  WHERE class = 'sharded'
  UNION ALL
  SELECT relation, 'strata_guard_key', 'AFTER UPDATE', format('record_image_ne(ROW(%s), ROW(%s))',
    string_agg(format('old.%I', attname), ', ' ORDER BY attnum),
    string_agg(format('new.%I', attname), ', ' ORDER BY attnum)), NULL
  FROM strata_shards.user_tables() JOIN pg_attribute ON attrelid = relation
  WHERE class = 'reference' AND (attrelid, attnum) IN (
    SELECT conrelid, unnest(conkey) FROM pg_constraint WHERE contype = 'p'
    UNION ALL SELECT confrelid, unnest(confkey) FROM pg_constraint WHERE contype = 'f')
  GROUP BY relation
  UNION ALL
  SELECT relation, concat('~strata_guard_', name, suffix), event, lookup ->> condition, lookup
  FROM strata_shards.lookups(),
    (VALUES ('BEFORE INSERT', '', 'onInsert'),
      ('AFTER UPDATE', '_update', 'onUpdate')) AS e (event, suffix, condition)
  $$;

-- ENABLE and DISABLE TRIGGER ALL fail on an internal trigger. The guards are rebuilt right after that statement.
CREATE FUNCTION strata_shards.expose_guards(relation regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  UPDATE pg_trigger SET tgisinternal = false
  WHERE tgrelid = relation AND tgfoid IN (
    SELECT oid FROM pg_proc WHERE pronamespace = 'strata_shards'::regnamespace
      AND proname ~ '^(reject_row|lookup_)') $$;

-- Runs after each DDL statement. A guard has no dependency on its columns, which would prevent changes of their
-- types. Instead, its argument is a hash of what it was built for, and it is rebuilt when that changes.
CREATE FUNCTION strata_shards.guard_tables() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  DECLARE g record; action text;
  BEGIN
    FOR g IN SELECT * FROM (
        SELECT *, md5(condition || ARRAY(
          SELECT (atttypid, atttypmod, attcollation) FROM pg_attribute
          WHERE attrelid = relation AND attnum > 0 ORDER BY attnum)::text
          || coalesce(lookup ->> 'function', '')) AS hash
        FROM strata_shards.guards()
      ) AS wanted FULL JOIN (
        SELECT tgrelid, tgname, tgisinternal AND tgenabled = 'A' AS is_active,
          left(encode(tgargs, 'escape'), 32) AS built_for
        FROM pg_trigger WHERE tgfoid IN (
          SELECT oid FROM pg_proc
          WHERE pronamespace = 'strata_shards'::regnamespace AND proname ~ '^(reject_row|lookup_)')
      ) AS present ON tgrelid = relation::oid AND tgname = name
      WHERE hash IS DISTINCT FROM built_for OR NOT is_active
    LOOP
      IF g.tgname IS NOT NULL THEN EXECUTE format('DROP TRIGGER %I ON %s', g.tgname, g.tgrelid::regclass); END IF;
      CONTINUE WHEN g.name IS NULL;
      action := 'strata_shards.' || coalesce('lookup_' || md5(g.lookup ->> 'function'), 'reject_row');
      IF to_regproc(action) IS NULL THEN
        EXECUTE format('CREATE FUNCTION %1$s() %2$s; REVOKE ALL ON FUNCTION %1$s FROM PUBLIC;
          ALTER EXTENSION plpgsql ADD FUNCTION %1$s', action, g.lookup ->> 'function');
      END IF;
      EXECUTE format($q$CREATE TRIGGER %I %s ON %s FOR EACH ROW
        WHEN (current_setting('strata.buckets', true) <> '' AND %s) EXECUTE FUNCTION %s(%L)$q$,
        g.name, g.event, g.relation, g.condition, action, g.hash);
      WITH guard AS (
        UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A' WHERE tgrelid = g.relation AND tgname = g.name
        RETURNING oid)
      DELETE FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = (TABLE guard)
        AND refclassid = 'pg_class'::regclass AND deptype = 'n';
      -- The shim restricts currval() and setval() only if this table exists (compute/shim/sessions/shard-guard.c).
      IF g.lookup ? 'sequence' AND to_regclass('strata_shards.id_columns') IS NULL THEN
        CREATE TABLE strata_shards.id_columns ();
        ALTER EXTENSION plpgsql ADD TABLE strata_shards.id_columns;
      END IF;
      IF g.tgname IS NULL AND g.event = 'BEFORE INSERT' THEN
        PERFORM strata_shards.validate_lookup(g.relation, g.lookup);
      END IF;
    END LOOP;
    FOR action IN SELECT oid::regprocedure FROM (
        SELECT oid FROM pg_proc WHERE pronamespace = 'strata_shards'::regnamespace AND proname ~ '^(reject_row|lookup_)'
          AND proname <> 'reject_row') AS f
      WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = f.oid)
    LOOP
      EXECUTE format('ALTER EXTENSION plpgsql DROP FUNCTION %1$s; DROP FUNCTION %1$s', action);
    END LOOP;
    -- In tgtype, 7 stands for BEFORE INSERT FOR EACH ROW.
    PERFORM strata_shards.reject_schema(format(
      'trigger %I on %s would fire after the checks of IDs and foreign keys: begin its name with an ASCII letter',
      later.tgname, tgrelid::regclass))
    FROM pg_trigger later JOIN pg_trigger guard USING (tgrelid)
    WHERE NOT later.tgisinternal AND later.tgtype & 7 = 7 AND later.tgname > guard.tgname
      AND starts_with(guard.tgname, '~strata_guard_');
  END $$;
