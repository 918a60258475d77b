-- Functions that record row changes on one shard and apply them on another. They are used to copy writes to
-- reference tables, and to undo a shard split.
--
-- A batch of changes is a JSON array. Each item has a `table`, and that table's `removed` and `added` rows as array
-- literals. Changes that cancel each other are left out, so the order within a batch does not matter. When a split is
-- undone, one more item lists the `sequences` that the source shard has used (sequences.ts).

-- The settings are those of run_as() (table-access.sql), under which the other shard parses the rows.
CREATE OR REPLACE FUNCTION strata_shards.record_change() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on
AS $$
  DECLARE part text := current_setting('strata.reference_part', true);
  BEGIN
    IF current_setting('strata.sharded', true) IS DISTINCT FROM 'on' THEN RETURN NULL; END IF;
    IF TG_NAME = 'strata_reference' AND part = 'copy' THEN RETURN NULL; END IF;
    IF TG_NAME = 'strata_reference' AND part IS DISTINCT FROM 'original' THEN
      RAISE 'ST-S007: a function writes reference table % on only one shard', TG_RELID::regclass
        USING ERRCODE = 'feature_not_supported', HINT = 'Write the reference table in a statement of its own.';
    END IF;
    IF TG_OP <> 'INSERT' THEN
      INSERT INTO strata_shards.changes (relation, line, sign) VALUES (TG_RELID, format('%s', OLD), -1);
    END IF;
    IF TG_OP <> 'DELETE' THEN
      INSERT INTO strata_shards.changes (relation, line, sign) VALUES (TG_RELID, format('%s', NEW), 1);
    END IF;
    RETURN NULL;
  END $$;

-- An internal trigger appears in no dump, and DISABLE TRIGGER USER leaves it alone.
CREATE FUNCTION strata_shards.record_changes(relation regclass, name name) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  BEGIN
    EXECUTE format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW
      EXECUTE FUNCTION strata_shards.record_change()', name, relation);
    UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A' WHERE tgrelid = relation AND tgname = name;
  END $$;

CREATE FUNCTION strata_shards.take_changes(most bigint) RETURNS json
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  WITH taken AS (
    DELETE FROM strata_shards.changes WHERE id IN (SELECT id FROM strata_shards.changes ORDER BY id LIMIT most)
    RETURNING *
  ), net AS (
    SELECT relation, line, sum(sign) AS count, max(id) AS id FROM taken GROUP BY relation, line
  ), tables AS (
    SELECT relation::regclass::text AS table,
      (array_agg(line ORDER BY id) FILTER (WHERE count < 0))::text AS removed,
      (array_agg(line ORDER BY id) FILTER (WHERE count > 0))::text AS added
    FROM net, generate_series(1, abs(count)) GROUP BY relation ORDER BY min(id)
  ) SELECT coalesce(json_agg(tables), '[]') FROM tables $$;

-- Compares the primary keys of t and r with the equality of their index. NULL without a primary key.
CREATE FUNCTION strata_shards.same_key(relation regclass) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(format('t.%1$I OPERATOR(%2$s) r.%1$I', attname, coalesce(equality, 'pg_catalog.=')), ' AND ')
  FROM pg_index CROSS JOIN generate_series(0, indnkeyatts - 1) AS k
  JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[k]
  LEFT JOIN LATERAL (
    SELECT format('%s.%s', oprnamespace::regnamespace, oprname) AS equality
    FROM pg_opclass c JOIN pg_am m ON m.oid = opcmethod AND amname = 'btree'
    JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype) = (opcfamily, opcintype, opcintype) AND amopstrategy = 3
    JOIN pg_operator o ON o.oid = amopopr WHERE c.oid = indclass[k]) AS e ON true
  WHERE indrelid = relation AND indisprimary $$;

-- Parts of statements. The stored rows have the alias t, and the rows of the batch the alias r.
CREATE FUNCTION strata_shards.batch_tables(batch json, wanted text)
RETURNS TABLE (relation regclass, removed text, added text, columns text, assignments text, same_key text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT u.relation,
    format('pg_catalog.unnest(%L::%s)', coalesce(b.removed, '{}'), typarray::regtype),
    format('pg_catalog.unnest(%L::%s)', coalesce(b.added, '{}'), typarray::regtype),
    (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
     WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped AND attgenerated = ''),
    (SELECT string_agg(format('%1$I = r.%1$I', attname), ', ') FROM pg_attribute
     WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attidentity <> 'a'),
    strata_shards.same_key(u.relation)
  FROM json_to_recordset(batch) AS b ("table" text, removed text, added text)
  JOIN strata_shards.user_tables() u ON u.relation = b.table::regclass AND class = wanted
  JOIN pg_type ON typrelid = u.relation $$;

-- An expression for the text of a row. Triggers do not see the values of virtual generated columns.
CREATE FUNCTION strata_shards.line(relation regclass, alias text) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('pg_catalog.format(''%%s'', ROW(%s))',
    string_agg(format('%I.%I', alias, attname), ', ' ORDER BY attnum))
  FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND attgenerated = '' $$;

-- No client sees these rows yet, so a changed row can be deleted and inserted. Whole rows are compared, because a
-- user's trigger that changes its row again is recorded out of order, and a batch can end in between.
-- DDL that holds a lock here may be waiting for the snapshot of the source, which Postgres cannot detect.
CREATE FUNCTION strata_shards.write_moved(token text, batch json) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
SET lock_timeout = '2s' AS $$
  DECLARE b record; deleted bigint;
  BEGIN
    PERFORM FROM strata_shards.shard, strata_shards.schema
      WHERE move = token AND split_part(token, ' ', 1) = id::text FOR SHARE OF shard;
    IF NOT FOUND THEN
      RAISE 'the schema or a reference table has changed while the rows were moved: try again'
        USING ERRCODE = 'object_not_in_prerequisite_state';
    END IF;
    FOR b IN SELECT *, strata_shards.line(relation, 't') AS stored, strata_shards.line(relation, 'r') AS given
      FROM strata_shards.batch_tables(batch, 'sharded')
    LOOP
      deleted := strata_shards.change_quietly(b.relation, CASE WHEN b.same_key IS NOT NULL
        THEN format('DELETE FROM ONLY %s t USING %s r WHERE %s AND %s = %s',
          b.relation, b.removed, b.same_key, b.stored, b.given)
        ELSE format($q$DELETE FROM ONLY %1$s WHERE ctid = ANY (ARRAY(
          WITH r AS (SELECT %4$s AS line, count(*) FROM %2$s r GROUP BY 1)
          SELECT place FROM (
            SELECT t.ctid AS place, r.count, row_number() OVER (PARTITION BY r.line) AS number
            FROM ONLY %1$s t JOIN r ON r.line = %3$s WHERE EXISTS (TABLE r)) t
          WHERE number <= count))$q$, b.relation, b.removed, b.stored, b.given) END);
      IF deleted <> strata_shards.as_owner(b.relation, format('SELECT count(*) FROM %s', b.removed))::bigint THEN
        RAISE 'could not apply the changes of table %: try again', b.relation
          USING ERRCODE = 'object_not_in_prerequisite_state';
      END IF;
      PERFORM strata_shards.change_quietly(b.relation, format(
        'INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM %3$s', b.relation, b.columns, b.added));
    END LOOP;
    UPDATE strata_shards.shard SET sequences = jsonb_build_object('end', upper(held), 'values', item.sequences)
      FROM json_to_recordset(batch) AS item (sequences jsonb) WHERE item.sequences IS NOT NULL;
  END $$;

-- A batch with the rows of some buckets in some pages of a table.
CREATE FUNCTION strata_shards.read_pages(wanted regclass, buckets int4range, first bigint, last bigint) RETURNS json
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT json_build_array(json_build_object('table', relation::text, 'added', strata_shards.as_owner(relation, format(
    $q$SELECT pg_catalog.array_agg(pg_catalog.format('%%s', t.*)) FROM ONLY %s t
    WHERE ctid >= '(%s,0)' AND ctid < '(%s,0)' AND %s OPERATOR(pg_catalog.<@) %L::int4range$q$,
    relation, first, last, bucket, buckets))))
  FROM strata_shards.user_tables() WHERE relation = wanted $$;
