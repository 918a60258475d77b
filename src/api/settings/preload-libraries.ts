/**
 * A library that a project may add to `shared_preload_libraries`, if the Postgres build has it. The default list has
 * only libraries that are useful to the project owner and cannot access anything outside the project. The operator can
 * allow others.
 */

export interface PreloadLibrary {
  /** The library's name, which is also the name of its Postgres extension. */
  readonly name: string;
  readonly description: string;
  readonly version: string;
}

/** The name of the statement statistics extension, which the platform creates in every database. */
export const STATEMENT_STATISTICS = 'pg_stat_statements';
/**
 * The name of the job scheduler extension. The project owner must create it, in the database named by
 * `cron.database_name`.
 */
export const JOB_SCHEDULER = 'pg_cron';
export const JOBS_DATABASE = 'cron.database_name';
/** The endpoint setting, `on` or `off`, with which due jobs wake the endpoint (control/scaling/job-wakes.ts). */
export const WAKE_FOR_JOBS = 'strata.wake_for_jobs';

export const PRELOAD_LIBRARIES: readonly Omit<PreloadLibrary, 'version'>[] = [
  { name: STATEMENT_STATISTICS, description: 'Tracks how often each statement runs and how long it takes' },
  { name: JOB_SCHEDULER, description: 'Runs statements on a schedule' },
];

/** Extensions that work only if their libraries are preloaded. */
const NEED_PRELOADING = [
  JOB_SCHEDULER,
  'pgaudit',
  'pg_net',
  'pg_squeeze',
  'pg_stat_monitor',
  'pglogical',
  'timescaledb',
];

/**
 * Returns the libraries to preload for a copy of a database with these extensions. `preloaded` is the source's
 * `shared_preload_libraries`, which not every role can read. It omits pg_stat_statements, because preloading that
 * before the copy would create the extension in a schema of Strata's choice.
 */
export function librariesFor(extensions: readonly string[], preloaded?: string | null): string[] {
  const names = new Set([...NEED_PRELOADING, ...libraryNames(preloaded)]);
  return extensions.filter((name) => names.has(name) && name !== STATEMENT_STATISTICS);
}

/** Returns the names in a value of `shared_preload_libraries`. */
export function libraryNames(preloaded?: string | null): string[] {
  return (preloaded ?? '').split(/[\s,"]+|\$libdir\/|\.so\b/).filter((name) => name !== '');
}
