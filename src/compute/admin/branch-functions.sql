-- Functions that compare branches. All of them query the control plane through the function `ask_platform`. It writes
-- nothing, so it also works on replicas and in read-only transactions. A replaced function keeps its privileges.

CREATE OR REPLACE FUNCTION neon_local_pg.ask_platform(question jsonb) RETURNS jsonb
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  DECLARE
    asked bytea := convert_to((question || jsonb_build_object('database', current_database()))::text, 'UTF8');
    longest record;
    answer jsonb;
    note text;
  BEGIN
    IF length(asked) > 50000 THEN
      SELECT key, length(value) AS characters INTO longest FROM jsonb_each_text(question)
        ORDER BY length(value) DESC NULLS LAST LIMIT 1;
      RAISE EXCEPTION 'the name given as % is too long: it has % characters', longest.key, longest.characters
        USING ERRCODE = 'name_too_long';
    END IF;
    answer := convert_from(pg_read_binary_file('strata-question/' || encode(asked, 'hex'), 0, 50000000, true), 'UTF8');
    IF answer IS NULL THEN
      RAISE EXCEPTION 'cannot compare branches: this server is not run by a Strata platform'
        USING ERRCODE = 'feature_not_supported';
    ELSIF answer ? 'message' THEN
      RAISE EXCEPTION USING MESSAGE = answer ->> 'message', ERRCODE = answer ->> 'sqlstate';
    END IF;
    FOR note IN SELECT jsonb_array_elements_text(answer -> 'notes') LOOP
      RAISE NOTICE '%', note;
    END LOOP;
    RETURN answer -> 'rows';
  END $$;

CREATE OR REPLACE FUNCTION neon_local_pg.branch_diff(branch text DEFAULT NULL, base text DEFAULT NULL)
RETURNS TABLE (
  schema_name text, table_name text, inserted_rows bigint, updated_rows bigint, deleted_rows bigint, note text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT * FROM jsonb_to_recordset(neon_local_pg.ask_platform(jsonb_build_object(
    'kind', 'tables', 'branch', branch, 'base', base)))
  AS found (
    schema_name text, table_name text, inserted_rows bigint, updated_rows bigint, deleted_rows bigint, note text) $$;

CREATE OR REPLACE FUNCTION neon_local_pg.branch_diff_rows(
  branch text, table_name text, base text DEFAULT NULL, max_rows integer DEFAULT 1000)
RETURNS TABLE (operation text, key jsonb, before jsonb, after jsonb)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT * FROM jsonb_to_recordset(neon_local_pg.ask_platform(jsonb_build_object(
    'kind', 'rows', 'branch', branch, 'base', base, 'table', table_name, 'max_rows', max_rows)))
  AS found (operation text, key jsonb, before jsonb, after jsonb) $$;

CREATE OR REPLACE FUNCTION neon_local_pg.branch_diff_schema(branch text DEFAULT NULL, base text DEFAULT NULL)
RETURNS TABLE (line text)
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT * FROM jsonb_to_recordset(neon_local_pg.ask_platform(jsonb_build_object(
    'kind', 'schema', 'branch', branch, 'base', base)))
  AS found (line text) $$;
