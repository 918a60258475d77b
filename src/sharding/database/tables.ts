/**
 * The tables of the `strata_shards` schema, and the functions through which all others use the tables of users.
 * The schema is a stored format. It belongs to the extension plpgsql, so dumps leave it out.
 */

export const SAFE_PATH = 'SET search_path = pg_catalog, pg_temp';

/** Rows move between shards as text, which these settings make exact. */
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
  CREATE TABLE strata_shards.commits (name text PRIMARY KEY);

  -- The tables that have rows, in a stable order. "bucket" is an expression over the alias t.
  CREATE FUNCTION strata_shards.user_tables() RETURNS TABLE (place bigint, relation regclass, class text, bucket text)
  LANGUAGE sql ${SAFE_PATH} AS $$
    SELECT place, c.oid::regclass, item ->> 'class', item ->> 'bucket'
    FROM strata_shards.schema, jsonb_array_elements(tables) WITH ORDINALITY AS t (item, place)
    JOIN pg_namespace n ON nspname = item ->> 'schema'
    JOIN pg_class c ON relnamespace = n.oid AND relname = item ->> 'name' AND relkind = 'r'
    ORDER BY place $$;

  -- The shim changes the user until this function returns (compute/shim/sessions/shard.c).
  CREATE FUNCTION strata_shards.run_as(owner oid, statement text) RETURNS text
  LANGUAGE plpgsql SECURITY DEFINER ${EXACT_TEXT} AS $$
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
  CREATE FUNCTION strata_shards.change(relation regclass, statement text) RETURNS bigint LANGUAGE plpgsql ${SAFE_PATH} AS $$
    BEGIN
      RETURN strata_shards.as_owner(relation, format('WITH c AS (%s RETURNING 1) SELECT count(*) FROM c', statement));
    END $$;

  -- The same without triggers and foreign keys, which have already acted on the shard that made the change.
  CREATE FUNCTION strata_shards.change_quietly(relation regclass, statement text) RETURNS bigint
  LANGUAGE sql ${SAFE_PATH} SET session_replication_role = replica AS $$
    SELECT strata_shards.change(relation, statement) $$`;
