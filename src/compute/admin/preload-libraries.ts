/**
 * Finds the libraries of a Postgres build that can be preloaded, and sets up what a project owner needs to use them.
 */
import type { Client } from 'pg';
import type { ComputeSpec } from '../../api/control.ts';
import { settingsGrantQuery } from '../../api/settings/library-settings.ts';
import {
  JOB_SCHEDULER,
  JOBS_DATABASE,
  PRELOAD_LIBRARIES,
  type PreloadLibrary,
  STATEMENT_STATISTICS,
} from '../../api/settings/preload-libraries.ts';
import type { Logger } from '../../base/log.ts';
import { ADMIN_DATABASE, OWNER_GROUP } from './admin.ts';
import { extensionsOf, findExtensionFile } from './extensions.ts';
import type { PostgresInstallation } from '../process/installation.ts';
import type { Settings } from '../process/settings.ts';

/** Lists the libraries that projects may preload with this build. `allowed` lists those that the operator has added. */
export function preloadLibrariesOf(
  installation: PostgresInstallation,
  allowed: readonly string[] = [],
): PreloadLibrary[] {
  const extensions = extensionsOf(installation, allowed);
  return preloadable(allowed)
    .filter((name) => hasLibrary(installation, name))
    .map((name) => {
      const extension = extensions.find((each) => each.name === name);
      const known = PRELOAD_LIBRARIES.find((library) => library.name === name);
      return {
        name,
        description: known?.description ?? extension?.description ?? '',
        version: extension?.version ?? '',
      };
    });
}

/**
 * Returns the settings that preload the project's libraries. Libraries that the build lacks are skipped, because
 * Postgres would fail to start.
 *
 * pg_cron jobs run in background workers, as the roles that created them, because client connections would need those
 * roles' passwords. No job runs as a superuser, whatever owners write into the job table.
 */
export function preloadSettings(
  installation: PostgresInstallation,
  { preloadLibraries = [] }: ComputeSpec,
  allowed: readonly string[] = [],
): Settings {
  const mayHave = preloadable(allowed);
  const names = preloadLibraries.filter((name) => mayHave.includes(name) && hasLibrary(installation, name));
  return {
    shared_preload_libraries: names.join(','),
    ...(names.includes(JOB_SCHEDULER) && {
      'cron.use_background_workers': 'on',
      'cron.enable_superuser_jobs': 'off',
      // The statements of pg_cron jobs may contain secrets, so they are not logged. Their owners can read them in
      // cron.job_run_details.
      'cron.log_statement': 'off',
    }),
  };
}

/** Returns the files of the libraries that the operator has allowed. */
export function allowedLibraryFiles(installation: PostgresInstallation, allowed: readonly string[]): string[] {
  return preloadable(allowed).flatMap((name) => (isDefault(name) ? [] : (libraryFile(installation, name) ?? [])));
}

/** Lets project owners set the parameters of the preloaded libraries that the operator has added. Idempotent. */
export async function grantLibrarySettings(
  { preloadLibraries = [] }: ComputeSpec,
  session: () => Promise<Client>,
  log: Logger,
): Promise<void> {
  if (preloadLibraries.every(isDefault)) return;
  try {
    const client = await session();
    const { sql } = (await client.query<{ sql: string | null }>(settingsGrantQuery(OWNER_GROUP))).rows[0]!;
    if (sql !== null) await client.query(sql);
  } catch (error) {
    log.warn({ err: error }, 'could not grant the settings of the preloaded libraries');
  }
}

/** Returns the database in which pg_cron looks for its jobs, or undefined if the project does not preload it. */
export function jobDatabaseOf({ preloadLibraries, pgSettings }: ComputeSpec): string | undefined {
  return preloadLibraries?.includes(JOB_SCHEDULER) ? (pgSettings?.[JOBS_DATABASE] ?? 'postgres') : undefined;
}

/**
 * Creates the pg_stat_statements extension in every database, including template1 for future databases. Idempotent.
 * Skips a database that has no `public` schema, or a conflicting object in it.
 */
export async function createStatementStatistics(
  connect: (database: string) => Promise<Client>,
  log: Logger,
): Promise<void> {
  const inDatabase = async <T>(database: string, work: (client: Client) => Promise<T>): Promise<T> => {
    const client = await connect(database);
    try {
      return await work(client);
    } finally {
      await client.end();
    }
  };
  const databases = await inDatabase(ADMIN_DATABASE, (client) =>
    client.query<{ name: string }>('SELECT datname AS name FROM pg_database WHERE datallowconn'),
  );
  for (const { name: database } of databases.rows) {
    const create = (client: Client) =>
      client.query(`CREATE EXTENSION IF NOT EXISTS ${STATEMENT_STATISTICS} SCHEMA public`);
    await inDatabase(database, create).catch((error: unknown) =>
      log.warn({ err: error, database }, `could not create the extension ${STATEMENT_STATISTICS} in a database`),
    );
  }
}

function isDefault(library: string): boolean {
  return PRELOAD_LIBRARIES.some(({ name }) => name === library);
}

/** By convention, NAME_bgw is the background worker of the extension NAME. */
function preloadable(allowed: readonly string[]): string[] {
  const added = allowed.flatMap((name) => [name, `${name}_bgw`]);
  return [...new Set([...PRELOAD_LIBRARIES.map(({ name }) => name), ...added])];
}

function libraryFile(installation: PostgresInstallation, name: string): string | undefined {
  return findExtensionFile(installation, `${name}.so`);
}

function hasLibrary(installation: PostgresInstallation, name: string): boolean {
  return libraryFile(installation, name) !== undefined;
}
