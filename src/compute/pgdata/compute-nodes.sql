-- The platform's schema, and its view of the project's computes (compute-nodes.ts).

CREATE SCHEMA neon_local_pg;
CREATE FUNCTION neon_local_pg.read_compute_nodes() RETURNS json
  LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
  AS $$ SELECT coalesce(pg_catalog.pg_read_file('../compute-nodes.json', 0, 100000000, true), '[]')::pg_catalog.json $$;
CREATE VIEW neon_local_pg.compute_nodes AS
  SELECT * FROM pg_catalog.json_to_recordset(neon_local_pg.read_compute_nodes()) AS node (
    endpoint text, branch text, kind text, state text, size text,
    address text, started timestamptz, last_active timestamptz, lsn pg_lsn);
GRANT USAGE ON SCHEMA neon_local_pg TO PUBLIC;
GRANT SELECT ON neon_local_pg.compute_nodes TO PUBLIC;
ALTER EXTENSION plpgsql ADD SCHEMA neon_local_pg;
ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.read_compute_nodes();
ALTER EXTENSION plpgsql ADD VIEW neon_local_pg.compute_nodes;
