/** The table in which a logically followed branch stores its state (compute/admin/follow-state.ts). */
import type { Client } from 'pg';

export const FOLLOW_SCHEMA = 'strata_follow';
export const FOLLOW_STATE = `${FOLLOW_SCHEMA}.state`;

export async function hasFollowState(client: Client): Promise<boolean> {
  const { rowCount } = await client.query(
    `SELECT FROM pg_catalog.pg_namespace WHERE nspname = '${FOLLOW_SCHEMA}' AND nspowner = 10`,
  );
  return rowCount === 1;
}
