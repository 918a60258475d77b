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

export const PRELOAD_LIBRARIES: readonly Omit<PreloadLibrary, 'version'>[] = [
  { name: STATEMENT_STATISTICS, description: 'Tracks how often each statement runs and how long it takes' },
  { name: JOB_SCHEDULER, description: 'Runs statements on a schedule' },
];
