-- Functions that take a lock which a statement on another shard has asked for (compute/shim/locks/relay.c).

-- "mode" and "policy" are numbers of Postgres: LOCKMODE or LockTupleMode, and LockWaitPolicy.
-- Returns false if a row was skipped. This shard lacks a row that the asking statement has just inserted.
CREATE FUNCTION strata_shards.lock(request json) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
  DECLARE
    relation regclass := request ->> 'table';
    mode int := request ->> 'mode';
    policy text := (ARRAY['SKIP LOCKED', 'NOWAIT'])[(request ->> 'policy')::int];
    found_row text;
  BEGIN
    PERFORM set_config('lock_timeout', request ->> 'timeoutMs', true);
    IF request ->> 'kind' = 'table' THEN
      EXECUTE format('LOAD ''strata: become %s''', quote_ident(request ->> 'role')::regrole::oid);
      EXECUTE format('LOCK %s %s IN %s MODE %s', CASE request ->> 'isOnly' WHEN 'true' THEN 'ONLY' END, relation,
        (ARRAY['ACCESS SHARE', 'ROW SHARE', 'ROW EXCLUSIVE', 'SHARE UPDATE EXCLUSIVE', 'SHARE',
          'SHARE ROW EXCLUSIVE', 'EXCLUSIVE', 'ACCESS EXCLUSIVE'])[mode], policy);
      RETURN true;
    END IF;
    found_row := format('SELECT FROM ONLY %1$s t, (SELECT (%2$L::%1$s).*) r WHERE %3$s',
      relation, request ->> 'row', strata_shards.same_key(relation));
    RETURN strata_shards.as_owner(relation, format(
      'WITH locked AS (%1$s FOR %2$s OF t %3$s) SELECT EXISTS (TABLE locked) OR NOT EXISTS (%1$s)',
      found_row, (ARRAY['SHARE', 'NO KEY UPDATE', 'UPDATE'])[mode], policy));
  END $$;
