-- The schema strata_shards as release 0.5.0 installed it. Do not edit.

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

  CREATE TABLE strata_shards.revision_2 ();
  -- What the source of an undo has drawn: "values" by sequence, and the "end" of its buckets.
  ALTER TABLE strata_shards.shard ADD sequences jsonb;

  -- The tables that have rows, in a stable order. "bucket" is an expression over the alias t.
  CREATE FUNCTION strata_shards.user_tables() RETURNS TABLE (place bigint, relation regclass, class text, bucket text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT place, c.oid::regclass, item ->> 'class', item ->> 'bucket'
    FROM strata_shards.schema, jsonb_array_elements(tables) WITH ORDINALITY AS t (item, place)
    JOIN pg_namespace n ON nspname = item ->> 'schema'
    JOIN pg_class c ON relnamespace = n.oid AND relname = item ->> 'name' AND relkind = 'r'
    ORDER BY place $$;

  -- The shim changes the user until this function returns (compute/shim/sessions/shard.c).
  CREATE FUNCTION strata_shards.run_as(owner oid, path text, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
  SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on AS $$
    DECLARE result text;
    BEGIN
      EXECUTE format('LOAD ''strata: become %s''', owner);
      PERFORM set_config('search_path', path, true);
      EXECUTE statement INTO result;
      RETURN result;
    END $$;

  -- The same for a DELETE whose triggers get the role and the settings of the client.
  CREATE FUNCTION strata_shards.delete_as(owner oid, path text, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
      EXECUTE format('LOAD ''strata: become %s until triggers''', owner);
      PERFORM set_config('search_path', path, true);
      EXECUTE statement;
      RETURN NULL;
    END $$;

  -- The search path of a new session of the role, which functions in constraints and indexes may rely on.
  CREATE FUNCTION strata_shards.path_of(role oid) RETURNS text LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('pg_catalog, %s, pg_temp', coalesce((
      SELECT nullif(substr(item, length('search_path=') + 1), '') FROM pg_db_role_setting, unnest(setconfig) AS item
      WHERE starts_with(item, 'search_path=') AND setrole IN (0, role)
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
      ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public')) $$;

  -- Constraints, indexes and triggers run the code of users, so no statement on their tables may run as a superuser.
  -- That code can change the search path of the caller. The statement must qualify polymorphic functions and operators.
  -- An owner that lacks privileges on its own table has them for this statement, which no other transaction can see.
  CREATE FUNCTION strata_shards.as_owner(relation regclass, statement text, is_for_client boolean DEFAULT false)
  RETURNS text LANGUAGE plpgsql AS $$
    DECLARE t pg_catalog.record; result pg_catalog.text;
    BEGIN
      PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
      SELECT relowner AS owner, relacl, relnamespace, nspacl, strata_shards.path_of(relowner) AS path,
        NOT has_schema_privilege(relowner, relnamespace, 'USAGE') AS lacks_schema,
        EXISTS (
          SELECT FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS privilege
          WHERE (privilege = 'SELECT' OR NOT starts_with(statement, 'SELECT'))
            AND NOT has_table_privilege(relowner, c.oid, privilege)) AS lacks_table
      INTO t FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = relation::oid;
      IF t.lacks_table THEN
        UPDATE pg_class SET relacl = relacl || acldefault('r', relowner) WHERE oid = relation::oid;
      END IF;
      IF t.lacks_schema THEN
        UPDATE pg_namespace
          SET nspacl = coalesce(nspacl, acldefault('n', nspowner)) || makeaclitem(t.owner, nspowner, 'USAGE', false)
          WHERE oid = t.relnamespace;
      END IF;
      IF is_for_client THEN result := strata_shards.delete_as(t.owner, t.path, statement);
      ELSE result := strata_shards.run_as(t.owner, t.path, statement);
      END IF;
      PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
      IF t.lacks_table THEN UPDATE pg_class SET relacl = t.relacl WHERE oid = relation::oid; END IF;
      IF t.lacks_schema THEN UPDATE pg_namespace SET nspacl = t.nspacl WHERE oid = t.relnamespace; END IF;
      RETURN result;
    END $$;

  -- Runs an INSERT, UPDATE or DELETE, and returns the number of rows. Triggers and foreign keys do not act, because
  -- they have already acted on the shard that made the change.
  CREATE FUNCTION strata_shards.change_quietly(relation regclass, statement text) RETURNS bigint
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    BEGIN
      RETURN strata_shards.as_owner(relation, format('WITH c AS (%s RETURNING 1) SELECT count(*) FROM c', statement));
    END $$;

  CREATE OR REPLACE FUNCTION strata_shards.record_change() RETURNS trigger
  LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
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
  CREATE FUNCTION strata_shards.record_changes(relation regclass, name name) RETURNS void
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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

  -- Compares the primary keys of t and r with the equality of their index. NULL without a primary key.
  CREATE FUNCTION strata_shards.same_key(relation regclass) RETURNS text LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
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
  CREATE FUNCTION strata_shards.line(relation regclass, alias text) RETURNS text LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('pg_catalog.format(''%%s'', ROW(%s))',
      string_agg(format('%I.%I', alias, attname), ', ' ORDER BY attnum))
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

  -- Applies a batch of the home shard (row-changes.ts). A changed row is updated in place, because rows of this shard
  -- may refer to it. For the same reason, foreign keys act on a deleted row. The triggers that they fire get the search
  -- path of the client, but the DELETE is planned without it, because it runs as the owner.
  CREATE FUNCTION strata_shards.copy_references(batch json, client_path text) RETURNS void
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE b record; places text;
    BEGIN
      PERFORM set_config('strata.reference_part', 'copy', true);
      FOR b IN SELECT * FROM strata_shards.batch_tables(batch, 'reference') LOOP
        places := strata_shards.as_owner(b.relation, format(
          'SELECT pg_catalog.array_agg(t.ctid) FROM ONLY %1$s t
           JOIN (SELECT * FROM %2$s t WHERE NOT EXISTS (SELECT FROM %3$s r WHERE %4$s)) r ON %4$s',
          b.relation, b.removed, b.added, b.same_key));
        CONTINUE WHEN places IS NULL;
        PERFORM strata_shards.as_owner(b.relation, format(
          $q$DELETE FROM ONLY %s WHERE ctid = ANY (%L::tid[])
          AND (SELECT pg_catalog.set_config('search_path', %L, true)) IS NOT NULL$q$,
          b.relation, places, client_path), true);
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

  -- A checksum of the rows of each reference table, or only of those that DDL of this transaction has locked.
  CREATE FUNCTION strata_shards.checksums(only_altered boolean) RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(json_object_agg(relation::text, strata_shards.as_owner(relation, format(
      $q$SELECT pg_catalog.concat(count(*), ' ',
        pg_catalog.sum(pg_catalog.textcat('x', pg_catalog.md5(pg_catalog.format('%%s', t.*)))::bit(64)::int8))
      FROM ONLY %s t$q$, relation))), '{}')
    FROM strata_shards.user_tables() u WHERE class = 'reference' AND (NOT only_altered OR u.relation::oid IN (
      SELECT l.relation FROM pg_locks l WHERE pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')) $$;

  -- Records all rows of these tables as changes, so that the other shards get the values of this one.
  CREATE FUNCTION strata_shards.record_rows(names json) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO strata_shards.changes (relation, line, sign)
    SELECT name::regclass, unnest(strata_shards.as_owner(name::regclass, format(
      $q$SELECT pg_catalog.array_agg(pg_catalog.format('%%s', t.*)) FROM ONLY %s t$q$, name::regclass))::text[]), 1
    FROM json_array_elements_text(names) AS name WHERE strata_shards.same_key(name::regclass) IS NOT NULL $$;

  CREATE FUNCTION strata_shards.foreign_rows(owned int4range)
  RETURNS TABLE (place bigint, relation regclass, statement text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT place, relation, format('DELETE FROM ONLY %s t WHERE %s', relation,
      CASE class WHEN 'sharded' THEN format('NOT %s OPERATOR(pg_catalog.<@) %L::int4range', bucket, owned)
      ELSE 'true' END)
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

  CREATE OR REPLACE FUNCTION strata_shards.reject_row() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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
  CREATE FUNCTION strata_shards.guards() RETURNS TABLE (relation regclass, name name, event text, condition text)
  LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT relation, 'strata_guard_' || lower(event), event, format(
      $q$NOT %s <@ current_setting('strata.buckets', true)::int4range$q$, replace(bucket, '"t".', alias))
    FROM strata_shards.user_tables(),
      (VALUES ('INSERT', 'new.'), ('UPDATE', 'old.'), ('DELETE', 'old.')) AS events (event, alias)
    WHERE class = 'sharded'
    UNION ALL
    SELECT relation, 'strata_guard_key_' || attnum, 'UPDATE',
      format('rtrim(old.%1$I::text) <> rtrim(new.%1$I::text)', attname)
    FROM strata_shards.user_tables() JOIN pg_attribute ON attrelid = relation
      AND attname = replace(substring(bucket FROM '"t"[.]"((?:[^"]|"")+)"'), '""', '"')::name
    WHERE class = 'sharded'
    UNION ALL
    SELECT relation, 'strata_guard_key', 'UPDATE', format('record_image_ne(ROW(%s), ROW(%s))',
      string_agg(format('old.%I', attname), ', ' ORDER BY attnum),
      string_agg(format('new.%I', attname), ', ' ORDER BY attnum))
    FROM strata_shards.user_tables() JOIN pg_attribute ON attrelid = relation
    WHERE class = 'reference' AND (attrelid, attnum) IN (
      SELECT conrelid, unnest(conkey) FROM pg_constraint WHERE contype = 'p'
      UNION ALL SELECT confrelid, unnest(confkey) FROM pg_constraint WHERE contype = 'f')
    GROUP BY relation $$;

  -- ENABLE and DISABLE TRIGGER ALL fail on an internal trigger. The guards are rebuilt right after that statement.
  CREATE FUNCTION strata_shards.expose_guards(relation regclass) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_trigger SET tgisinternal = false
    WHERE tgrelid = relation AND tgfoid = 'strata_shards.reject_row'::regproc $$;

  -- Runs after each DDL statement. A guard has no dependency on its columns, which would prevent changes of their
  -- types. Instead, its argument is a hash of what it was built for, and it is rebuilt when that changes.
  CREATE FUNCTION strata_shards.guard_tables() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    DECLARE g record;
    BEGIN
      FOR g IN SELECT * FROM (
          SELECT *, md5(condition || ARRAY(
            SELECT (atttypid, atttypmod, attcollation) FROM pg_attribute
            WHERE attrelid = relation AND attnum > 0 ORDER BY attnum)::text) AS hash
          FROM strata_shards.guards()
        ) AS wanted FULL JOIN (
          SELECT tgrelid, tgname, tgisinternal AND tgenabled = 'A' AS is_active,
            left(encode(tgargs, 'escape'), 32) AS built_for
          FROM pg_trigger WHERE tgfoid = 'strata_shards.reject_row'::regproc
        ) AS present ON tgrelid = relation::oid AND tgname = name
        WHERE hash IS DISTINCT FROM built_for OR NOT is_active
      LOOP
        IF g.tgname IS NOT NULL THEN EXECUTE format('DROP TRIGGER %I ON %s', g.tgname, g.tgrelid::regclass); END IF;
        CONTINUE WHEN g.name IS NULL;
        EXECUTE format($q$CREATE TRIGGER %I AFTER %s ON %s FOR EACH ROW
          WHEN (current_setting('strata.buckets', true) <> '' AND %s) EXECUTE FUNCTION strata_shards.reject_row(%L)$q$,
          g.name, g.event, g.relation, g.condition, g.hash);
        WITH guard AS (
          UPDATE pg_trigger SET tgisinternal = true, tgenabled = 'A' WHERE tgrelid = g.relation AND tgname = g.name
          RETURNING oid)
        DELETE FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND objid = (TABLE guard) AND refobjsubid > 0;
      END LOOP;
    END $$;

  -- A sequence that has no room for the shard's block is exhausted, so that it cannot repeat the home shard's values.
  -- Only a new shard leaves a later block, because an older shard may have taken that block over in an undo.
  CREATE FUNCTION strata_shards.move_sequences(is_new boolean DEFAULT true) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT setval(seqrelid, CASE WHEN has_room THEN first WHEN seqincrement > 0 THEN seqmax ELSE seqmin END)
    FROM strata_shards.shard, pg_sequence JOIN pg_class c ON c.oid = seqrelid,
      LATERAL (SELECT (number - 1) * 8796093022208 AS first) AS block,
      LATERAL (SELECT seqincrement > 0 AND first BETWEEN seqmin AND seqmax AS has_room) AS room
    WHERE number > 1 AND NOT seqcycle AND relpersistence <> 't' AND relnamespace <> 'strata_shards'::regnamespace
      AND CASE WHEN relpersistence <> 't' THEN coalesce(pg_sequence_last_value(seqrelid), 0) NOT BETWEEN first
        AND CASE WHEN is_new THEN first + 8796093022207 ELSE 9007199254740991 END END $$;

  -- The target of an undo keeps the values of its source until it owns the buckets. Before that, the undo can still
  -- fail, and both would then draw the same values.
  CREATE FUNCTION strata_shards.continue_sequences(owned_end int) RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT setval(to_regclass(key), value::bigint)
    FROM strata_shards.shard, jsonb_each_text(CASE WHEN (sequences -> 'end')::int <= owned_end
      THEN sequences -> 'values' END)
    WHERE value::bigint > coalesce(pg_sequence_last_value(to_regclass(key)), 0);
    UPDATE strata_shards.shard SET sequences = NULL WHERE (sequences -> 'end')::int <= owned_end $$;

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
          SELECT FROM pg_constraint
          WHERE conrelid = attrelid AND contype = 'n' AND conkey[1] = attnum AND NOT convalidated),
        'isGenerated', attgenerated <> '',
        'hasSequence', attidentity <> '' OR EXISTS (
          SELECT FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum
            AND pg_get_expr(adbin, adrelid) LIKE 'nextval(%'),
        'hasSmallSequence', (atthasdef OR attidentity <> '') AND EXISTS (
          SELECT FROM pg_sequence WHERE (seqmax < 9007199254740991 OR seqincrement < 0 OR seqcycle) AND seqrelid IN (
            SELECT objid FROM pg_depend
            WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i'
            UNION ALL
            SELECT refobjid FROM pg_attrdef d
              JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
            WHERE adrelid = attrelid AND adnum = attnum)))
      FROM pg_attribute WHERE attrelid = c.oid AND c.oid >= 16384 AND attnum > 0 AND NOT attisdropped
      ORDER BY attnum) AS columns,
    c.relpersistence = 'u' AS "isUnlogged",
    EXISTS (SELECT FROM pg_sequence WHERE seqrelid = c.oid AND NOT (seqmax < 9007199254740991 OR seqincrement < 0 OR seqcycle)) AS "isLargeSequence",
    coalesce((SELECT ARRAY(
  SELECT attname FROM unnest(conkey) WITH ORDINALITY AS n(attnum, place)
  JOIN pg_attribute USING (attnum) WHERE attrelid = conrelid ORDER BY place) FROM pg_constraint
      WHERE conrelid = c.oid AND c.oid >= 16384 AND contype = 'p'), '{}') AS "primaryKey",
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgname !~ '^strata_guard_' AND tgtype & 8 <> 0) AS "hasDeleteTriggers",
    ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
    CASE WHEN c.relkind = 'v' AND c.oid >= 16384 THEN pg_get_viewdef(c.oid) END AS query,
    ARRAY(
      SELECT e FROM pg_policy, unnest(ARRAY[pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid)]) AS e
      WHERE polrelid = c.oid AND c.relrowsecurity AND e IS NOT NULL) AS policies,
    EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_type <> '1') AS "hasRules",
    ARRAY(
      SELECT tgfoid::int8 FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgname !~ '^strata_guard_'
      UNION 
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = 'pg_trigger'::regclass AND objid IN (SELECT oid FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgname !~ '^strata_guard_') AND refclassid = 'pg_proc'::regclass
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
      WHERE indrelid = c.oid AND c.oid >= 16384 AND (indisunique OR indisexclusion)
      ORDER BY x.relname) AS "uniqueIndexes",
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
    p.oid < 16384 OR lanname IN ('c', 'internal') AS "isSystem",
    EXISTS (
      SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e') AS "isOfExtension"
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

  -- A domain has the send function of its base type.
  CREATE FUNCTION strata_shards.containers() RETURNS json LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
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
  CREATE FUNCTION strata_shards.publish(new json) RETURNS json LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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
        LEFT JOIN pg_trigger ON tgrelid = relation AND tgname = 'strata_reference' WHERE (class = 'reference') = (tgname IS NULL)
      LOOP
        IF t.is_wanted THEN PERFORM strata_shards.record_changes(t.relation, 'strata_reference');
        ELSE EXECUTE format('DROP TRIGGER strata_reference ON %s', t.relation);
        END IF;
      END LOOP;
      PERFORM strata_shards.move_sequences(false);
      RETURN pairs;
    END $$;

  -- Returns the ID of the schema. The row lock fails if the transaction's snapshot is older than the last such change.
  CREATE FUNCTION strata_shards.begin_global(is_exclusive boolean, is_home boolean) RETURNS int
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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
          (argument ->> 'isExclusive')::boolean, (argument ->> 'isHome')::boolean));
        WHEN 'clean' THEN PERFORM strata_shards.clean_all(int4range((argument ->> 'first')::int, (argument ->> 'end')::int));
          PERFORM strata_shards.expose_guards(to_regclass(argument ->> 'exposed'));
        WHEN 'describe' THEN result := CASE argument ->> 'only'
          WHEN 'checksums' THEN json_build_object('checksums', strata_shards.checksums(true))
          ELSE strata_shards.describe() END;
        WHEN 'publish' THEN result := strata_shards.publish(argument);
        WHEN 'schema' THEN result := CASE argument ->> 'only'
          WHEN 'oids' THEN (
            SELECT json_build_object('oids', oids, 'containers', strata_shards.containers()) FROM strata_shards.schema)
          ELSE strata_shards.stored_schema() END;
        WHEN 'take' THEN result := strata_shards.take_changes(NULL);
        WHEN 'copy' THEN PERFORM strata_shards.copy_references(argument -> 'batch', client_path);
        WHEN 'record' THEN PERFORM strata_shards.record_rows(argument -> 'tables');
        WHEN 'decide' THEN result := to_json(strata_shards.decide(argument ->> 'name'));
      END CASE;
      RETURN convert_to(coalesce(result::text, 'null'), 'UTF8');
    END $$;

  -- The router changes the declaration when this has succeeded on all shards.
  CREATE PROCEDURE strata_shards.declare(class text, name text, key text DEFAULT NULL) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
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
            USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Create a new table, declare it, and copy the rows.';
        END IF;
      END LOOP;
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
  CREATE FUNCTION strata_shards.spooled(name refcursor) RETURNS text[] LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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

  CREATE TABLE strata_shards.revision_3 ();
  GRANT SET ON PARAMETER strata.scatter, strata.multi_shard, strata.consistent_reads TO PUBLIC;

  REVOKE ALL ON ALL ROUTINES IN SCHEMA strata_shards FROM PUBLIC;
  GRANT EXECUTE ON ROUTINE strata_shards.call, strata_shards.declare, strata_shards.check_key,
    strata_shards.spool, strata_shards.spooled, strata_shards.swap_query TO PUBLIC;
  DO $$ DECLARE o record; BEGIN
    FOR o IN SELECT i.* FROM (
  SELECT classid, objid FROM pg_depend
  WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('strata_shards') AND deptype = 'n'
  UNION ALL SELECT 'pg_namespace'::regclass, to_regnamespace('strata_shards')) AS objects, pg_identify_object(classid, objid, 0) AS i LOOP
      EXECUTE format('ALTER EXTENSION plpgsql ADD %s %s', o.type, o.identity);
    END LOOP;
  END $$;

  UPDATE pg_proc SET procost = 1.01 WHERE oid < 16384 AND prorettype = 'bool'::regtype AND procost < 2
    AND prosrc ~ 'regex|like|^jsonb_(bool|path_)';
