/** Preloads the libraries of an import's extensions, and adapts the jobs of pg_cron. */
import type { Client } from 'pg';
import {
  JOB_SCHEDULER,
  JOBS_DATABASE,
  librariesFor,
  STATEMENT_STATISTICS,
  WAKE_FOR_JOBS,
} from '../../api/settings/preload-libraries.ts';
import { quoteForShell } from '../../base/format.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import { adaptJobs } from '../../pg-tools/restore/scheduled-jobs.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import { restartActive } from '../projects/projects.ts';
import type { Target } from './import-target.ts';

/** Makes a new project preload the libraries that the source's extensions need, as far as the platform allows them. */
export function preloadLibraries(platform: SelectedPlatform, source: ImportSource, target: Target): Promise<void> {
  return preload(platform, target, librariesFor(source.extensions, source.preloadedLibraries));
}

/** Call it after the restore, which creates the extension in the source's schema. */
export async function preloadStatistics(platform: SelectedPlatform, source: ImportSource, target: Target) {
  if (!source.extensions.includes(STATEMENT_STATISTICS)) return;
  const others = librariesFor(source.extensions, source.preloadedLibraries);
  await preload(platform, target, [...others, STATEMENT_STATISTICS]);
}

async function preload(platform: SelectedPlatform, { project, isNew }: Target, needed: string[]): Promise<void> {
  if (!isNew || needed.length === 0) return;
  const { api } = platform;
  const { libraries } = await api.request('GET /projects/:project/available_preload_libraries', {
    project: project.id,
  });
  const names = needed.filter((name) => libraries.some((each) => each.library_name === name));
  if (names.length === 0) return;
  const settings = { preload_libraries: { enabled_libraries: names } };
  await api.request('PATCH /projects/:project', { project: project.id, body: { project: { settings } } });
  await restartActive({ ...platform, project });
}

/** Call it in the session of the restore, which has pg_cron's library even if the project does not preload it. */
export async function finishJobs(client: Client, source: ImportSource, target: Target): Promise<string[]> {
  if (!source.extensions.includes(JOB_SCHEDULER)) return [];
  const { rowCount } = await client.query('SELECT FROM pg_catalog.pg_extension WHERE extname = $1', [JOB_SCHEDULER]);
  if (rowCount === 0) return [];
  await client.query('SET search_path = pg_catalog');
  const settings = Object.entries({
    [JOBS_DATABASE]: target.database,
    ...source.schedulerSettings,
    [WAKE_FOR_JOBS]: 'on',
  })
    .map(([name, value]) => quoteForShell(`${name}=${value}`))
    .join(' ');
  const start =
    `the ${JOB_SCHEDULER} jobs run only if the project preloads ${JOB_SCHEDULER}, and after ` +
    `"strata endpoints update ${target.branchId} ${settings} --project ${target.project.id}": ` +
    'stop them in the source first';
  return [start, ...(await adaptJobs(client, { database: source.database, runsOrphans: true }))];
}
