/**
 * Installs the SQL functions that compare branches (branch-functions.sql). Like the `compute_nodes` view, they are in
 * the schema neon_local_pg and are hidden from dumps (compute-nodes.ts).
 */
import type { Client } from 'pg';
import { readSqlFile } from '../../postgres/sql-text.ts';

const read = (name: string): string => readSqlFile(import.meta.dirname, name);

/** Creates the SQL functions that compare branches, in a new schema of the platform. */
export async function createBranchFunctions(client: Client): Promise<void> {
  // The statements are sent as one string, so that they run in one transaction.
  await client.query(read('branch-functions.sql') + read('branch-function-privileges.sql'));
}

/**
 * Creates or updates the SQL functions that compare branches, in the client's database. Does nothing if the database
 * lacks the platform's schema.
 */
export async function renewBranchFunctions(client: Client): Promise<void> {
  const { rows } = await client.query<{ are_there: boolean }>(
    `SELECT to_regprocedure('neon_local_pg.ask_platform(jsonb)') IS NOT NULL AS are_there
       FROM pg_depend
      WHERE classid = 'pg_namespace'::regclass AND objid = to_regnamespace('neon_local_pg') AND deptype = 'e'`,
  );
  if (rows[0] === undefined) return;
  if (rows[0].are_there) await client.query(read('branch-functions.sql'));
  else await createBranchFunctions(client);
}
