-- Functions that access user tables.

-- The tables that have rows, in a stable order. "bucket" is an expression over the alias t.
CREATE FUNCTION strata_shards.user_tables() RETURNS TABLE (place bigint, relation regclass, class text, bucket text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT place, c.oid::regclass, item ->> 'class', item ->> 'bucket'
  FROM strata_shards.schema, jsonb_array_elements(tables) WITH ORDINALITY AS t (item, place)
  JOIN pg_namespace n ON nspname = item ->> 'schema'
  JOIN pg_class c ON relnamespace = n.oid AND relname = item ->> 'name' AND relkind = 'r'
  ORDER BY place $$;

-- The shim changes the user until this function returns (compute/shim/sessions/shard.c).
-- Under these settings, values convert to text and back without loss. Rows are copied between shards as text.
CREATE FUNCTION strata_shards.run_as(owner oid, path text, statement text) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on
AS $$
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
