-- The schema strata_shards as commit 01a5a89a installed it. Do not edit.

  CREATE SCHEMA strata_shards;
  GRANT USAGE ON SCHEMA strata_shards TO PUBLIC;

  -- One row. "oids" are pairs of this shard's OID and the home shard's. "turn" counts exclusive global transactions.
  CREATE TABLE strata_shards.schema (id int NOT NULL, content json, tables jsonb, oids json, turn bigint NOT NULL);
  INSERT INTO strata_shards.schema (id, turn) VALUES (0, 0);
  CREATE TABLE strata_shards.version_0 ();

  -- One row. "held" are the buckets of which rows may exist, and "move" is the token of an undo into this shard.
  CREATE TABLE strata_shards.shard (number int NOT NULL, held int4range NOT NULL, move text, cleaned jsonb);
  INSERT INTO strata_shards.shard VALUES (1, int4range(0, 4096));

  -- Row changes that another shard must get: 1 for an added row, -1 for a removed one.
  CREATE TABLE strata_shards.changes (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, relation oid NOT NULL, line text NOT NULL, sign int NOT NULL);

  -- The two-phase commits that the home shard has decided, for as long as another shard may have them prepared.
  CREATE TABLE strata_shards.commits (name text PRIMARY KEY);

  -- The tables that have rows, in a stable order. "bucket" is an expression over the alias t.
  CREATE FUNCTION strata_shards.user_tables() RETURNS TABLE (place bigint, relation regclass, class text, bucket text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT place, c.oid::regclass, item ->> 'class', item ->> 'bucket'
    FROM strata_shards.schema, jsonb_array_elements(tables) WITH ORDINALITY AS t (item, place)
    JOIN pg_namespace n ON nspname = item ->> 'schema'
    JOIN pg_class c ON relnamespace = n.oid AND relname = item ->> 'name' AND relkind = 'r'
    ORDER BY place $$;

  -- The shim changes the user until this function returns (compute/shim/sessions/shard.c).
  CREATE FUNCTION strata_shards.run_as(owner oid, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
  SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on AS $$
    DECLARE result text;
    BEGIN
      EXECUTE format('LOAD ''strata: become %s''', owner);
      EXECUTE statement INTO result;
      RETURN result;
    END $$;

  -- Constraints, indexes and triggers run the code of users, so no statement on their tables may run as a superuser.
  -- That code can change the search path of the caller.
  CREATE FUNCTION strata_shards.as_owner(relation regclass, statement text) RETURNS text LANGUAGE plpgsql AS $$
    DECLARE result pg_catalog.text;
    BEGIN
      result := strata_shards.run_as(
        (SELECT relowner FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) relation::pg_catalog.oid), statement);
      PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
      RETURN result;
    END $$;

  -- Runs an INSERT, UPDATE or DELETE, and returns the number of rows.
  CREATE FUNCTION strata_shards.change(relation regclass, statement text) RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
      RETURN strata_shards.as_owner(relation, format('WITH c AS (%s RETURNING 1) SELECT count(*) FROM c', statement));
    END $$;

  -- The same without triggers and foreign keys, which have already acted on the shard that made the change.
  CREATE FUNCTION strata_shards.change_quietly(relation regclass, statement text) RETURNS bigint
  LANGUAGE sql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    SELECT strata_shards.change(relation, statement) $$;

  CREATE FUNCTION strata_shards.record_change() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
  SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on AS $$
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
  CREATE FUNCTION strata_shards.record_changes(relation regclass, name name) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
      EXECUTE format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW
        EXECUTE FUNCTION strata_shards.record_change()', name, relation);
      UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A' WHERE tgrelid = relation AND tgname = name;
    END $$;

  CREATE FUNCTION strata_shards.take_changes(most bigint) RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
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

  -- Parts of statements. The stored rows have the alias t, and the rows of the batch the alias r.
  CREATE FUNCTION strata_shards.batch_tables(batch json, wanted text)
  RETURNS TABLE (relation regclass, removed text, added text, columns text, assignments text, same_key text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT u.relation,
      format('unnest(%L::%s)', coalesce(b.removed, '{}'), typarray::regtype),
      format('unnest(%L::%s)', coalesce(b.added, '{}'), typarray::regtype),
      (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
       WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped AND attgenerated = ''),
      (SELECT string_agg(format('%1$I = r.%1$I', attname), ', ') FROM pg_attribute
       WHERE attrelid = u.relation AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attidentity <> 'a'),
      (SELECT string_agg(format('t.%1$I = r.%1$I', attname), ' AND ') FROM pg_constraint
       JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) WHERE conrelid = u.relation AND contype = 'p')
    FROM json_to_recordset(batch) AS b ("table" text, removed text, added text)
    JOIN strata_shards.user_tables() u ON u.relation = b.table::regclass AND class = wanted
    JOIN pg_type ON typrelid = u.relation $$;

  -- A changed row is updated in place, because rows of this shard may refer to it. For the same reason, foreign keys
  -- act on a deleted row.
  CREATE FUNCTION strata_shards.copy_references(batch json) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE b record;
    BEGIN
      PERFORM set_config('strata.reference_part', 'copy', true);
      FOR b IN SELECT * FROM strata_shards.batch_tables(batch, 'reference') LOOP
        PERFORM strata_shards.change(b.relation, format(
          'DELETE FROM ONLY %1$s t USING (SELECT * FROM %2$s t WHERE NOT EXISTS (SELECT FROM %3$s r WHERE %4$s)) r WHERE %4$s',
          b.relation, b.removed, b.added, b.same_key));
      END LOOP;
      FOR b IN SELECT * FROM strata_shards.batch_tables(batch, 'reference') LOOP
        IF b.assignments IS NOT NULL THEN
          PERFORM strata_shards.change_quietly(b.relation, format(
            'UPDATE ONLY %s t SET %s FROM %s r WHERE %s', b.relation, b.assignments, b.added, b.same_key));
        END IF;
        PERFORM strata_shards.change_quietly(b.relation, format(
          'INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM %3$s r
           WHERE NOT EXISTS (SELECT FROM ONLY %1$s t WHERE %4$s)', b.relation, b.columns, b.added, b.same_key));
      END LOOP;
      PERFORM set_config('strata.reference_part', '', true);
    END $$;

  -- An expression for the text of a row. Triggers do not see the values of virtual generated columns.
  CREATE FUNCTION strata_shards.line(relation regclass, alias text) RETURNS text LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('format(''%%s'', ROW(%s))', string_agg(format('%I.%I', alias, attname), ', ' ORDER BY attnum))
    FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND attgenerated = '' $$;

  -- No client sees these rows yet, so a changed row can be deleted and inserted. Whole rows are compared, because a
  -- user's trigger that changes its row again is recorded out of order, and a batch can end in between.
  -- DDL that holds a lock here may be waiting for the snapshot of the source, which Postgres cannot detect.
  CREATE FUNCTION strata_shards.write_moved(token text, batch json) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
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
          THEN format('DELETE FROM ONLY %s t USING %s r WHERE %s AND %s = %s', b.relation, b.removed, b.same_key, b.stored, b.given)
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
    END $$;

  -- A batch with the rows of some buckets in some pages of a table.
  CREATE FUNCTION strata_shards.read_pages(wanted regclass, buckets int4range, first bigint, last bigint) RETURNS json
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_build_array(json_build_object('table', relation::text, 'added', strata_shards.as_owner(relation, format(
      $q$SELECT array_agg(format('%%s', t.*)) FROM ONLY %s t WHERE ctid >= '(%s,0)' AND ctid < '(%s,0)' AND %s <@ %L::int4range$q$,
      relation, first, last, bucket, buckets))))
    FROM strata_shards.user_tables() WHERE relation = wanted $$;

  CREATE FUNCTION strata_shards.foreign_rows(owned int4range) RETURNS TABLE (place bigint, relation regclass, statement text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT place, relation, format('DELETE FROM ONLY %s t WHERE %s', relation,
      CASE class WHEN 'sharded' THEN format('NOT %s <@ %L::int4range', bucket, owned) ELSE 'true' END)
    FROM strata_shards.user_tables() WHERE class = 'sharded' OR class = 'unsharded' AND lower(owned) > 0 $$;

  CREATE FUNCTION strata_shards.clean_all(owned int4range) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
      UPDATE strata_shards.shard SET held = owned, move = NULL, cleaned = NULL WHERE NOT held <@ owned;
      IF FOUND THEN
        PERFORM strata_shards.change_quietly(relation, statement) FROM strata_shards.foreign_rows(owned);
      END IF;
    END $$;

  -- Returns whether the shard is clean. "cleaned" says how far it has come, under which buckets, schema and file.
  CREATE FUNCTION strata_shards.clean_batch(owned int4range) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE
      task text := (SELECT concat(owned, id) FROM strata_shards.schema);
      progress jsonb; next record; page bigint; file oid;
    BEGIN
      UPDATE strata_shards.shard SET move = NULL WHERE NOT held <@ owned RETURNING cleaned INTO progress;
      IF NOT FOUND THEN RETURN true; END IF;
      IF progress ->> 'task' IS DISTINCT FROM task THEN progress := '{"place": 0}'; END IF;
      SELECT * INTO next FROM strata_shards.foreign_rows(owned) WHERE place >= (progress -> 'place')::bigint LIMIT 1;
      IF NOT FOUND THEN
        UPDATE strata_shards.shard SET held = owned, cleaned = NULL;
        RETURN true;
      END IF;
      EXECUTE format('LOCK ONLY %s IN ROW EXCLUSIVE MODE', next.relation);
      file := pg_relation_filenode(next.relation);
      page := CASE WHEN progress ->> 'file' = file::text THEN (progress -> 'page')::bigint ELSE 0 END;
      PERFORM strata_shards.change_quietly(next.relation,
        format($q$%s AND ctid >= '(%s,0)' AND ctid < '(%s,0)'$q$, next.statement, page, page + 512));
      page := page + 512;
      UPDATE strata_shards.shard SET cleaned = jsonb_build_object('task', task) || CASE
        WHEN page * 8192 < pg_relation_size(next.relation) THEN jsonb_build_object('place', next.place, 'file', file, 'page', page)
        ELSE jsonb_build_object('place', next.place + 1) END;
      RETURN false;
    END $$;

  -- A sequence that has no room for the shard's block is exhausted, so that it cannot repeat the home shard's values.
  CREATE FUNCTION strata_shards.move_sequences() RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT setval(seqrelid, CASE WHEN has_room THEN first WHEN seqincrement > 0 THEN seqmax ELSE seqmin END)
    FROM strata_shards.shard, pg_sequence JOIN pg_class c ON c.oid = seqrelid,
      LATERAL (SELECT (number - 1) * 8796093022208 AS first) AS block,
      LATERAL (SELECT seqincrement > 0 AND first BETWEEN seqmin AND seqmax AS has_room) AS room
    WHERE number > 1 AND NOT seqcycle AND relpersistence <> 't' AND relnamespace <> 'strata_shards'::regnamespace
      AND CASE WHEN relpersistence <> 't' THEN
        coalesce(pg_sequence_last_value(seqrelid), 0) NOT BETWEEN first AND first + 8796093022207 END $$;

  CREATE FUNCTION strata_shards.oids() RETURNS TABLE (name text, id bigint) LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('type %s.%I', typnamespace::regnamespace, typname), oid::bigint FROM pg_type WHERE oid >= 16384
    UNION ALL
    SELECT format('table %s.%I', relnamespace::regnamespace, relname), oid::bigint FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') $$;

  CREATE FUNCTION strata_shards.describe() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp SET jit = off AS $function$
    SELECT json_build_object(
      'catalog', json_build_object(
  'relations', (SELECT json_agg(r) FROM (
  SELECT c.oid::int8, n.nspname AS schema, c.relname AS name, c.relkind AS kind,
    c.oid < 16384 OR c.relkind <> 'v' AND EXISTS (
      SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e') AS "isSystem",
    ARRAY(
      SELECT json_build_object(
        'name', attname, 'type', format_type(atttypid, atttypmod),
        'builtInType', (
          SELECT typname FROM pg_type WHERE oid = atttypid AND typnamespace = 'pg_catalog'::regnamespace
            AND NOT EXISTS (SELECT FROM pg_collation WHERE oid = attcollation AND NOT collisdeterministic)),
        'isNullable', NOT attnotnull OR EXISTS (
          SELECT FROM pg_constraint WHERE conrelid = attrelid AND contype = 'n' AND conkey[1] = attnum AND NOT convalidated),
        'isGenerated', attgenerated <> '',
        'hasSequence', attidentity <> '' OR EXISTS (
          SELECT FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum
            AND pg_get_expr(adbin, adrelid) LIKE 'nextval(%'),
        'hasSmallSequence', (atthasdef OR attidentity <> '') AND EXISTS (
          SELECT FROM pg_sequence WHERE (seqmax < 9007199254740991 OR seqincrement < 0 OR seqcycle) AND seqrelid IN (
            SELECT objid FROM pg_depend
            WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i'
            UNION ALL SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
            WHERE adrelid = attrelid AND adnum = attnum)))
      FROM pg_attribute WHERE attrelid = c.oid AND c.oid >= 16384 AND attnum > 0 AND NOT attisdropped
      ORDER BY attnum) AS columns,
    c.relpersistence = 'u' AS "isUnlogged",
    EXISTS (SELECT FROM pg_sequence WHERE seqrelid = c.oid AND NOT (seqmax < 9007199254740991 OR seqincrement < 0 OR seqcycle)) AS "isLargeSequence",
    coalesce((SELECT ARRAY(
  SELECT attname FROM unnest(conkey) WITH ORDINALITY AS n(attnum, place)
  JOIN pg_attribute USING (attnum) WHERE attrelid = conrelid ORDER BY place) FROM pg_constraint
      WHERE conrelid = c.oid AND c.oid >= 16384 AND contype = 'p'), '{}') AS "primaryKey",
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgtype & 8 <> 0) AS "hasDeleteTriggers",
    ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
    CASE WHEN c.relkind = 'v' AND c.oid >= 16384 THEN pg_get_viewdef(c.oid) END AS query,
    ARRAY(
      SELECT e FROM pg_policy, unnest(ARRAY[pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid)]) AS e
      WHERE polrelid = c.oid AND c.relrowsecurity AND e IS NOT NULL) AS policies,
    EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_type <> '1') AS "hasRules",
    ARRAY(
      SELECT tgfoid::int8 FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal
      UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_trigger'::regclass AND objid IN (SELECT oid FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal) AND refclassid = 'pg_proc'::regclass
      UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_attrdef'::regclass AND objid IN (SELECT oid FROM pg_attrdef WHERE adrelid = c.oid) AND refclassid = 'pg_proc'::regclass
      UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_constraint'::regclass AND objid IN (SELECT oid FROM pg_constraint WHERE conrelid = c.oid) AND refclassid = 'pg_proc'::regclass) AS "writeRoutines",
    ARRAY(
      SELECT json_build_object('name', x.relname, 'columns', ARRAY(
        SELECT attname FROM generate_series(0, indnkeyatts - 1) AS k
        JOIN pg_attribute ON attrelid = c.oid AND attnum = indkey[k]
        WHERE NOT EXISTS (SELECT FROM pg_collation WHERE oid = indcollation[k] AND NOT collisdeterministic)
          AND (indisunique OR EXISTS (
            SELECT FROM pg_constraint JOIN pg_operator o ON o.oid = conexclop[k + 1]
            WHERE conrelid = c.oid AND conindid = indexrelid AND oprname = '='))
        ORDER BY k))
      FROM pg_index JOIN pg_class x ON x.oid = indexrelid
      WHERE indrelid = c.oid AND c.oid >= 16384 AND (indisunique OR indisexclusion) ORDER BY x.relname) AS "uniqueIndexes",
    ARRAY(
      SELECT json_build_object(
        'name', conname, 'target', confrelid::int8, 'columns', ARRAY(
  SELECT attname FROM unnest(conkey) WITH ORDINALITY AS n(attnum, place)
  JOIN pg_attribute USING (attnum) WHERE attrelid = conrelid ORDER BY place),
        'targetColumns', ARRAY(
  SELECT attname FROM unnest(confkey) WITH ORDINALITY AS n(attnum, place)
  JOIN pg_attribute USING (attnum) WHERE attrelid = confrelid ORDER BY place),
        'cascades', confupdtype NOT IN ('a', 'r') OR confdeltype NOT IN ('a', 'r'))
      FROM pg_constraint WHERE conrelid = c.oid AND contype = 'f' AND conparentid = 0 ORDER BY conname) AS "foreignKeys"
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't' AND nspname <> 'strata_shards'
  ORDER BY n.nspname, c.relname) r), 'routines', (SELECT json_agg(r) FROM (
  SELECT p.oid::int8, nspname AS schema, proname AS name, provolatile AS volatility,
    p.oid < 16384 OR lanname IN ('c', 'internal') AS "isSystem"
  FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang
  WHERE (provolatile <> 'i' OR p.oid >= 16384 OR nspname <> 'pg_catalog') AND nspname <> 'strata_shards') r),
  'implicitRoutines', ARRAY(
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_operator'::regclass AND objid IN (SELECT oid FROM pg_operator) AND refclassid = 'pg_proc'::regclass UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_cast'::regclass AND objid IN (SELECT oid FROM pg_cast) AND refclassid = 'pg_proc'::regclass UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_proc'::regclass AND objid IN (SELECT aggfnoid::oid FROM pg_aggregate) AND refclassid = 'pg_proc'::regclass UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_constraint'::regclass AND objid IN (SELECT oid FROM pg_constraint WHERE contypid <> 0) AND refclassid = 'pg_proc'::regclass UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_type'::regclass AND objid IN (SELECT oid FROM pg_type WHERE typtype = 'd') AND refclassid = 'pg_proc'::regclass)), 'oids', (SELECT json_object_agg(name, id) FROM strata_shards.oids())) $function$;

  CREATE FUNCTION strata_shards.stored_schema() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_build_object('id', id, 'content', content, 'oids', oids) FROM strata_shards.schema $$;

  -- Stores a new schema (schema/stored-schema.ts), and prepares the tables and sequences for it.
  CREATE FUNCTION strata_shards.publish(new json) RETURNS json LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE t record; pairs json;
    BEGIN
      EXECUTE format('ALTER TABLE strata_shards.version_%s RENAME TO version_%s',
        (SELECT id FROM strata_shards.schema), (new ->> 'id')::int);
      SELECT coalesce(json_agg(json_build_array(id, value::bigint)), '[]') INTO pairs
        FROM strata_shards.oids() JOIN json_each_text(new -> 'oids') ON key = name WHERE id <> value::bigint;
      UPDATE strata_shards.schema
        SET id = (new ->> 'id')::int, content = new -> 'content', tables = (new -> 'tables')::jsonb, oids = pairs;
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
        LEFT JOIN pg_trigger ON tgrelid = relation AND tgname = 'strata_reference' WHERE (class = 'reference') = (tgname IS NULL)
      LOOP
        IF t.is_wanted THEN PERFORM strata_shards.record_changes(t.relation, 'strata_reference');
        ELSE EXECUTE format('DROP TRIGGER strata_reference ON %s', t.relation);
        END IF;
      END LOOP;
      PERFORM strata_shards.move_sequences();
      RETURN pairs;
    END $$;

  -- Returns the ID of the schema. The row lock fails if the transaction's snapshot is older than the last such change.
  CREATE FUNCTION strata_shards.begin_global(is_exclusive boolean, is_home boolean) RETURNS int LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE schema_id int;
    BEGIN
      -- Postgres cannot detect a deadlock that spans shards.
      IF current_setting('lock_timeout') = '0' THEN PERFORM set_config('lock_timeout', '10s', true); END IF;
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
  CREATE FUNCTION strata_shards.decide(new_name text) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
      IF pg_current_xact_id_if_assigned() IS NULL THEN RETURN false; END IF;
      PERFORM set_config('synchronous_commit', 'on', true), pg_advisory_xact_lock_shared(1399353956, 2);
      INSERT INTO strata_shards.commits VALUES (new_name);
      RETURN true;
    END $$;

  -- The router's only entrance. It calls this in the client's session. JSON in UTF-8 avoids the client's encoding.
  CREATE FUNCTION strata_shards.call(request bytea) RETURNS bytea LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    DECLARE argument json; result json;
    BEGIN
      EXECUTE 'LOAD ''strata: require router''';
      argument := convert_from(request, 'UTF8');
      CASE argument ->> 'action'
        WHEN 'begin' THEN result := to_json(strata_shards.begin_global(
          (argument ->> 'isExclusive')::boolean, (argument ->> 'isHome')::boolean));
        WHEN 'clean' THEN PERFORM strata_shards.clean_all(int4range((argument ->> 'first')::int, (argument ->> 'end')::int));
        WHEN 'describe' THEN result := strata_shards.describe();
        WHEN 'publish' THEN result := strata_shards.publish(argument);
        WHEN 'schema' THEN result := strata_shards.stored_schema();
        WHEN 'take' THEN result := strata_shards.take_changes(NULL);
        WHEN 'copy' THEN PERFORM strata_shards.copy_references(argument -> 'batch');
        WHEN 'decide' THEN result := to_json(strata_shards.decide(argument ->> 'name'));
      END CASE;
      RETURN convert_to(coalesce(result::text, 'null'), 'UTF8');
    END $$;

  -- The router changes the declaration when this has succeeded on all shards.
  CREATE PROCEDURE strata_shards.declare(class text, name text, key text DEFAULT NULL) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
  SET row_security = off AS $$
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
            USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Create a new table, declare it, and copy the rows.';
        END IF;
      END LOOP;
    END $$;

  REVOKE ALL ON ALL ROUTINES IN SCHEMA strata_shards FROM PUBLIC;
  GRANT EXECUTE ON ROUTINE strata_shards.call, strata_shards.declare TO PUBLIC;
  DO $$ DECLARE o record; BEGIN
    FOR o IN SELECT i.* FROM (
      SELECT classid, objid FROM pg_depend
      WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('strata_shards') AND deptype = 'n'
      UNION ALL SELECT 'pg_namespace'::regclass, to_regnamespace('strata_shards')
    ) AS objects, pg_identify_object(classid, objid, 0) AS i LOOP
      EXECUTE format('ALTER EXTENSION plpgsql ADD %s %s', o.type, o.identity);
    END LOOP;
  END $$;
