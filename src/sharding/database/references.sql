-- Functions that keep the copies of reference tables equal, and that compare them.

-- Applies a batch of the home shard (row-changes.sql). A changed row is updated in place, because rows of this shard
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
CREATE FUNCTION strata_shards.checksums(only_altered boolean) RETURNS json
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT coalesce(json_object_agg(relation::text, strata_shards.as_owner(relation, format(
    $q$SELECT pg_catalog.concat(count(*), ' ',
      pg_catalog.sum(pg_catalog.textcat('x', pg_catalog.md5(pg_catalog.format('%%s', t.*)))::bit(64)::int8))
    FROM ONLY %s t$q$, relation))), '{}')
  FROM strata_shards.user_tables() u WHERE class = 'reference' AND (NOT only_altered OR u.relation::oid IN (
    SELECT l.relation FROM pg_locks l WHERE pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')) $$;

-- Records all rows of these tables as changes, so that the other shards get the values of this one.
CREATE FUNCTION strata_shards.record_rows(names json) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  INSERT INTO strata_shards.changes (relation, line, sign)
  SELECT name::regclass, unnest(strata_shards.as_owner(name::regclass, format(
    $q$SELECT pg_catalog.array_agg(pg_catalog.format('%%s', t.*)) FROM ONLY %s t$q$, name::regclass))::text[]), 1
  FROM json_array_elements_text(names) AS name WHERE strata_shards.same_key(name::regclass) IS NOT NULL $$;
