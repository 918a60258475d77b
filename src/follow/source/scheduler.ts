/** What both methods need to hand the source's pg_cron jobs over at a cutover. */
import type { Client } from 'pg';

/** Completes a note on the jobs. */
export const JOBS_START =
  'start in the branch at the cutover: deactivate them in the source only afterwards, or they arrive inactive';

/** Returns the scheduler's time zone as a setting, if the role can read it. pg_cron has it from version 1.5 on. */
export async function schedulerSettings(client: Client): Promise<Record<string, string>> {
  const { rows } = await client.query<{ name: string; setting: string }>(
    `SELECT name, setting FROM pg_settings
     WHERE name = 'cron.timezone' AND setting <> boot_val AND setting ~ '^[[:alnum:]_/+:.<>,-]{1,255}$'`,
  );
  return Object.fromEntries(rows.map(({ name, setting }) => [name, setting]));
}
