/** Gives a followed project the preloaded libraries that its extensions need, and starts its jobs at the cutover. */
import type { PgSettings } from '../../api/settings/endpoint-settings.ts';
import { JOB_SCHEDULER, WAKE_FOR_JOBS } from '../../api/settings/preload-libraries.ts';
import { preloadLibrariesOf } from '../endpoints/compute-specs.ts';
import { ownSettingsOf, unknownNextJob } from '../endpoints/pg-settings.ts';
import type { EndpointRow, Metadata } from '../metadata/metadata.ts';

/** Adds libraries to those that the project preloads. Call it in a transaction. */
export function addLibraries(metadata: Metadata, projectId: string, names: readonly string[]): void {
  const project = metadata.byId('projects', projectId)!;
  const { preloadLibraries = [] } = preloadLibrariesOf(project);
  if (names.every((name) => preloadLibraries.includes(name))) return;
  const libraries = { enabled_libraries: [...new Set([...preloadLibraries, ...names])] };
  const settings = { ...(JSON.parse(project.settings) as object), preload_libraries: libraries };
  metadata.update('projects', projectId, { settings: JSON.stringify(settings) });
}

/**
 * Makes a stopped endpoint run its branch's jobs. They wake it, because the source never missed a run either. Settings
 * that the user has given the endpoint stay. Call it in a transaction.
 */
export function startJobs(metadata: Metadata, endpoint: EndpointRow, jobSettings: PgSettings): void {
  addLibraries(metadata, endpoint.project_id, [JOB_SCHEDULER]);
  const pgSettings = { ...jobSettings, [WAKE_FOR_JOBS]: 'on', ...ownSettingsOf(endpoint) };
  const settings = JSON.stringify({ ...(JSON.parse(endpoint.settings) as object), pg_settings: pgSettings });
  metadata.update('endpoints', endpoint.id, { settings, ...unknownNextJob({ settings }) });
}
