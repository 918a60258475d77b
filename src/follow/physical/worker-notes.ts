/** Names the background work of the source that needs a step of the user at a cutover. */
import type { Client } from 'pg';
import { JOB_SCHEDULER, JOBS_DATABASE } from '../../api/settings/preload-libraries.ts';
import { JOBS_START, schedulerSettings } from '../source/scheduler.ts';

const SUBSCRIPTIONS = `SELECT quote_ident(subname) AS name, datname AS database
  FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subenabled ORDER BY 2, 1`;

/** Covers all databases, because they share the catalog. */
export async function subscriptionNotes(client: Client): Promise<string[]> {
  const { rows } = await client.query<{ name: string; database: string }>(SUBSCRIPTIONS);
  return rows.map(
    ({ name, database }) =>
      `the subscription ${name} of ${database} is disabled in the branch, which never gets what the source receives ` +
      `later: run "ALTER SUBSCRIPTION ${name} DISABLE" in the source before the cutover, and ` +
      `"ALTER SUBSCRIPTION ${name} ENABLE" in the branch after it, as its owner or the project's role`,
  );
}

/**
 * Returns the settings that run the database's jobs, unless it has no scheduler. A server has only one, so the jobs of
 * a database that it is known not to use stay stopped.
 */
export async function jobSettingsOf(client: Client, database: string): Promise<Record<string, string> | undefined> {
  const { rowCount } = await client.query(
    `SELECT FROM pg_extension WHERE extname = $1
       AND NOT EXISTS (SELECT FROM pg_settings WHERE name = $2 AND setting <> current_database())`,
    [JOB_SCHEDULER, JOBS_DATABASE],
  );
  return rowCount === 0 ? undefined : { ...(await schedulerSettings(client)), [JOBS_DATABASE]: database };
}

/** Names no single job, because a policy hides those of other roles. */
export function jobNotes(jobSettings: Record<string, string> | undefined): string[] {
  return jobSettings ? [`the ${JOB_SCHEDULER} jobs of ${jobSettings[JOBS_DATABASE]} ${JOBS_START}`] : [];
}
