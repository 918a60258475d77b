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
import { readSqlFile } from '../../postgres/sql-text.ts';

export const NODES_FILE = 'compute-nodes.json';

/**
 * Creates the compute_nodes view and its schema in the client's database, unless the database lacks plpgsql or already
 * has a schema of that name. Resolves to true if it has created them.
 */
export async function createNodesView(client: Client): Promise<boolean> {
  const { rows } = await client.query(
    `SELECT FROM pg_extension WHERE extname = 'plpgsql' AND to_regnamespace('neon_local_pg') IS NULL`,
  );
  // The statements are sent as one string, so that they run in one transaction.
  if (rows.length > 0) await client.query(readSqlFile(import.meta.dirname, 'compute-nodes.sql'));
  return rows.length > 0;
}
