-- Functions that keep the rows which the router sends to a shard for a later step of a statement
-- (scatter/steps.ts). The rows arrive in chunks. A chunk is an array of its row count, and of one array literal for
-- each column.
--
-- Each chunk is the result of a cursor, which Postgres writes to a temporary file. Unlike a temporary table, that works
-- in a read-only transaction, on a read replica, and before PREPARE TRANSACTION.

-- Converts text to the type of "sample", whatever the session's settings. "formats" has those of its output.
CREATE FUNCTION strata_shards.parse_value(value text, sample anyelement, formats text[], OUT result anyelement)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET IntervalStyle = postgres SET lc_monetary = 'C'
SET array_nulls = on SET xmloption = content AS $$
  BEGIN
    formats := ARRAY[pg_catalog.set_config('IntervalStyle', formats[1], true),
      pg_catalog.set_config('lc_monetary', formats[2], true),
      pg_catalog.set_config('search_path', formats[3], true)];
    result := value;
  END $$;

-- A cursor would keep a parameter in memory, so the chunk reaches it through a setting.
CREATE FUNCTION strata_shards.spool(name refcursor, chunk text[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET work_mem = '64kB' AS $$
  BEGIN
    PERFORM set_config('strata.chunk', chunk::text, true) IS NULL;
    OPEN name SCROLL FOR EXECUTE 'SELECT current_setting(''strata.chunk'')';
    MOVE FORWARD ALL IN name;
    PERFORM set_config('strata.chunk', '', true);
  END $$;

-- A cursor keeps its current row in memory, so leave it at the end.
CREATE FUNCTION strata_shards.spooled(name refcursor) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  DECLARE chunk text;
  BEGIN
    FETCH FIRST FROM name INTO chunk;
    MOVE FORWARD ALL IN name;
    RETURN chunk::text[];
  END $$;

-- Makes REFRESH fill a materialized view from the cursors whose names have this prefix. Until a second call, without
-- a prefix and in the same transaction, a view holds the real query. The update of pg_class reloads the rule.
CREATE FUNCTION strata_shards.swap_query(relation regclass, prefix text) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  DECLARE holder text := format('strata_shards.query_of_%s', relation::oid);
  BEGIN
    EXECUTE 'LOAD ''strata: require router''';
    PERFORM FROM pg_rewrite WHERE ev_class = relation::oid FOR UPDATE;
    IF prefix IS NOT NULL THEN
      EXECUTE (
        SELECT format('CREATE VIEW %s WITH (security_invoker) AS SELECT %s FROM (SELECT %s FROM (
            SELECT strata_shards.spooled(name::refcursor) AS chunk FROM pg_cursor()
            WHERE starts_with(name, %L) ORDER BY length(name), name OFFSET 0) c) r', holder,
          string_agg(format('c%s::%s', attnum, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum),
          concat_ws(', ', 'generate_series(1, chunk[1]::int)',
            string_agg(format('unnest(chunk[%s]::text[]) AS c%s', attnum + 1, attnum), ', ')), prefix)
        FROM pg_attribute WHERE attrelid = relation::oid AND attnum > 0);
    END IF;
    UPDATE pg_rewrite r SET ev_action = other.ev_action FROM pg_rewrite other
      WHERE ARRAY[r.ev_class, other.ev_class] @> ARRAY[relation::oid, holder::regclass::oid];
    UPDATE pg_class SET relhasrules = true WHERE oid = relation::oid;
    IF prefix IS NULL THEN EXECUTE format('DROP VIEW %s', holder); END IF;
  END $$;
