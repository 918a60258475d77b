/**
 * The view `neon_local_pg.compute_nodes`, which lists the project's computes. A stock Postgres cannot query the control
 * plane, so the platform writes the list next to the data directory (`<instance>/compute-nodes.json`), and the view
 * reads that file. Nothing is written to the cluster, and each branch or replica has its own list. The shim asks
 * the agent to refresh the file whenever Postgres opens it (shim/privileges/platform-request.c).
 *
 * The view exists in every database, including template1. It is a member of the extension plpgsql, because dumps omit
 * extension members. Its privileges count as the extension's initial ones, so dumps contain only later changes to them.
 */
import type { Client } from 'pg';

export const NODES_FILE = 'compute-nodes.json';

const CREATE_VIEW = `
  CREATE SCHEMA neon_local_pg;
  CREATE FUNCTION neon_local_pg.read_compute_nodes() RETURNS json
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
    AS $$ SELECT coalesce(pg_catalog.pg_read_file('../${NODES_FILE}', 0, 100000000, true), '[]')::pg_catalog.json $$;
  CREATE VIEW neon_local_pg.compute_nodes AS
    SELECT * FROM pg_catalog.json_to_recordset(neon_local_pg.read_compute_nodes()) AS node (
      endpoint text, branch text, kind text, state text, size text,
      address text, started timestamptz, last_active timestamptz, lsn pg_lsn);
  GRANT USAGE ON SCHEMA neon_local_pg TO PUBLIC;
  GRANT SELECT ON neon_local_pg.compute_nodes TO PUBLIC;
  ALTER EXTENSION plpgsql ADD SCHEMA neon_local_pg;
  ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.read_compute_nodes();
  ALTER EXTENSION plpgsql ADD VIEW neon_local_pg.compute_nodes`;

/**
 * Creates the compute_nodes view and its schema in the client's database, unless the database lacks plpgsql or already
 * has a schema of that name. Resolves to true if it has created them.
 */
export async function createNodesView(client: Client): Promise<boolean> {
  const { rows } = await client.query(
    `SELECT FROM pg_extension WHERE extname = 'plpgsql' AND to_regnamespace('neon_local_pg') IS NULL`,
  );
  // CREATE_VIEW is one multi-statement string, so it runs in one transaction.
  if (rows.length > 0) await client.query(CREATE_VIEW);
  return rows.length > 0;
}
