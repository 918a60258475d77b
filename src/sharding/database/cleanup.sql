-- Functions that delete a shard's leftover rows of buckets that it does not own. A shard split leaves such rows,
-- and so does an abandoned attempt to undo one.

CREATE FUNCTION strata_shards.foreign_rows(owned int4range)
RETURNS TABLE (place bigint, relation regclass, statement text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT place, relation, format('DELETE FROM ONLY %s t WHERE %s', relation,
    CASE class WHEN 'sharded' THEN format('NOT %s OPERATOR(pg_catalog.<@) %L::int4range', bucket, owned)
    ELSE 'true' END)
  FROM strata_shards.user_tables() WHERE class = 'sharded' OR class = 'unsharded' AND lower(owned) > 0 $$;

CREATE FUNCTION strata_shards.clean_all(owned int4range) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
  BEGIN
    UPDATE strata_shards.shard SET held = owned, move = NULL, cleaned = NULL WHERE NOT held <@ owned;
    IF FOUND THEN
      PERFORM strata_shards.change_quietly(relation, statement) FROM strata_shards.foreign_rows(owned);
    END IF;
  END $$;

-- Cleans the next 512 heap pages (4 MB).
-- Returns whether the shard is clean. "cleaned" says how far it has come, under which buckets, schema and file.
CREATE FUNCTION strata_shards.clean_batch(owned int4range) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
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
      WHEN page * 8192 < pg_relation_size(next.relation)
        THEN jsonb_build_object('place', next.place, 'file', file, 'page', page)
      ELSE jsonb_build_object('place', next.place + 1) END;
    RETURN false;
  END $$;
