/**
 * The tables of the `strata_shards` schema, and the helper functions that access user tables.
 *
 * Existing databases store this schema, so it is a persistent format. Its objects are made members of the plpgsql
 * extension, so that dumps leave them out.
 */

export const SAFE_PATH = 'SET search_path = pg_catalog, pg_temp';

/** Settings under which values convert to text and back without loss. Rows are copied between shards as text. */
export const EXACT_TEXT = `${SAFE_PATH} SET DateStyle = 'ISO, YMD' SET IntervalStyle = postgres SET TimeZone = 'UTC'
  SET extra_float_digits = 3 SET bytea_output = hex SET lc_monetary = 'C' SET xmloption = content SET array_nulls = on`;

export const TABLES = `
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
  CREATE TABLE strata_shards.commits (name text PRIMARY KEY)`;

/**
 * The tables and columns that revision 2 adds to the `strata_shards` schema. The empty table `revision_2` is a marker:
 * a shard that has it also has this release's SQL functions and shard key triggers.
 */
export const ADDED_TABLES = `
  CREATE TABLE strata_shards.revision_2 ();
  -- What the source of an undo has drawn: "values" by sequence, and the "end" of its buckets.
  ALTER TABLE strata_shards.shard ADD sequences jsonb`;

export const TABLE_ACCESS = `
  -- The tables that have rows, in a stable order. "bucket" is an expression over the alias t.
  CREATE FUNCTION strata_shards.user_tables() RETURNS TABLE (place bigint, relation regclass, class text, bucket text)
  LANGUAGE sql ${SAFE_PATH} AS $$
    SELECT place, c.oid::regclass, item ->> 'class', item ->> 'bucket'
    FROM strata_shards.schema, jsonb_array_elements(tables) WITH ORDINALITY AS t (item, place)
    JOIN pg_namespace n ON nspname = item ->> 'schema'
    JOIN pg_class c ON relnamespace = n.oid AND relname = item ->> 'name' AND relkind = 'r'
    ORDER BY place $$;

  -- The shim changes the user until this function returns (compute/shim/sessions/shard.c).
  CREATE FUNCTION strata_shards.run_as(owner oid, path text, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER ${EXACT_TEXT} AS $$
    DECLARE result text;
    BEGIN
      EXECUTE format('LOAD ''strata: become %s''', owner);
      PERFORM set_config('search_path', path, true);
      EXECUTE statement INTO result;
      RETURN result;
    END $$;

  -- The same for a DELETE whose triggers get the role and the settings of the client.
  CREATE FUNCTION strata_shards.delete_as(owner oid, path text, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER ${SAFE_PATH} AS $$
    BEGIN
      EXECUTE format('LOAD ''strata: become %s until triggers''', owner);
      PERFORM set_config('search_path', path, true);
      EXECUTE statement;
      RETURN NULL;
    END $$;

  -- The search path of a new session of the role, which functions in constraints and indexes may rely on.
  CREATE FUNCTION strata_shards.path_of(role oid) RETURNS text LANGUAGE sql ${SAFE_PATH} AS $$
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
  LANGUAGE plpgsql ${SAFE_PATH} SET session_replication_role = replica AS $$
    BEGIN
      RETURN strata_shards.as_owner(relation, format('WITH c AS (%s RETURNING 1) SELECT count(*) FROM c', statement));
    END $$`;
