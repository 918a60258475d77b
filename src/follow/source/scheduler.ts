/** What both methods need to hand the source's pg_cron jobs over at a cutover. */
import type { Client } from 'pg';
import { SCHEDULER_SETTINGS_QUERY } from '../../pg-tools/server-settings.ts';

/** Completes a note on the jobs. */
export const JOBS_START =
  'start in the branch at the cutover: deactivate them in the source only afterwards, or they arrive inactive';

export async function schedulerSettings(client: Client): Promise<Record<string, string>> {
  const { rows } = await client.query<{ settings: Record<string, string> }>(SCHEDULER_SETTINGS_QUERY);
  return rows[0]!.settings;
}
