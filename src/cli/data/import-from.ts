/**
 * `strata import --from`: restores a dump file, or the pg_dump output of a running server, into a new project or an
 * existing branch. The dump is streamed and never stored. The source is only read.
 *
 * Passwords are never passed as program arguments, which other users of the machine can read. main.ts removes a
 * password in this process's own arguments from the process title as soon as it is read.
 */
import { once } from 'node:events';
import type { Client } from 'pg';
import { risksOf } from '../../api/access/risks.ts';
import { clientJobs } from '../../api/client/client-jobs.ts';
import { eventOf } from '../../api/jobs/interruptions.ts';
import { Job } from '../../api/jobs/job.ts';
import { withClient } from '../projects/connect.ts';
import { type CliContext, openPlatform } from '../client/context.ts';
import { openFileSource } from '../../pg-tools/restore/file-source.ts';
import { type Restored, restore } from '../../pg-tools/restore/restore.ts';
import { readScript } from '../../pg-tools/restore/sql-script.ts';
import { CliError } from '../../base/cli-error.ts';
import { toStrataError } from '../../base/errors.ts';
import { formatBytes, formatCount } from '../../base/format.ts';
import { noteLinks } from '../../postgres/catalog/imported-links.ts';
import { finishJobs, preloadLibraries, preloadStatistics } from './import-extensions.ts';
import { resizeBuffers } from './import-buffers.ts';
import type { ImportOptions } from './import-options.ts';
import { report } from './import-report.ts';
import { importRoles, readSourceRoles } from './import-roles.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import { assertEmpty, findExisting, openDatabase, openTarget, type Target } from './import-target.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import { throttledPrinter } from '../client/progress.ts';
import { looksLikeConnectionString, readConnectionString } from '../../pg-tools/source/connection-string.ts';
import { openServerSource } from '../../pg-tools/source/server-source.ts';

export interface ImportFromOptions extends ImportOptions {
  readonly from: string;
}

interface Progress {
  readonly bytes: number;
  readonly table: string;
  readonly tableCount: number;
}

/** How long an abandoned inspection of the source may keep the process alive. */
const EXIT_DELAY_MS = 200;

export async function importFrom(context: CliContext, options: ImportFromOptions): Promise<void> {
  const platform = openPlatform(context, options);
  const startedMs = context.now();
  // Reject a malformed string before the operation begins, so that no part of it is stored with the error.
  if (looksLikeConnectionString(options.from)) readConnectionString(options.from);
  const existing = await findExisting(context, platform, options);
  const interrupted = new AbortController();
  const { signal } = interrupted;
  let isInspecting = true;
  const work = async (job: Job): Promise<void> => {
    job.signal.addEventListener('abort', () => interrupted.abort(new CliError('the import was cancelled')));
    signal.addEventListener('abort', () => job.cancel());
    const { source, sourceRoles } = await inspect(context, options, signal, job);
    isInspecting = false;
    // In an import from a server, PGSSLMODE and PGSSLROOTCERT describe the source.
    const { PGSSLMODE: _mode, PGSSLROOTCERT: _root, ...others } = context.environment;
    const environment = looksLikeConnectionString(options.from) ? others : context.environment;
    const target = await openTarget(platform, options, source, existing, environment);
    try {
      await assertEmpty(target, options);
      await preloadLibraries(platform, source, target);
      const roles = sourceRoles && (await importRoles(platform, sourceRoles, target));
      const database = await openDatabase(platform, source, target);
      const copied = await copy(context, source, target, database.encoding, options.roles, signal, job);
      await roles?.finish();
      await database.finish();
      await preloadStatistics(platform, source, target);
      signal.throwIfAborted();
      if (target.isNew && !options.keep) await keepProject(platform, target.project.id);
      context.printError('restore complete; gathering statistics');
      // The data is complete, so an interruption only skips the statistics.
      await withSession(target, signal, (client) => client.query('SET statement_timeout = 0; ANALYZE')).catch(() => {});
      if (!signal.aborted) {
        await resizeBuffers(context, platform, target).catch((error: unknown) =>
          context.printError(
            `could not adjust the shared buffers (${toStrataError(error).message}): run "strata doctor"`,
          ),
        );
      }
      const durationMs = context.now() - startedMs;
      report(context, options, { target, source, database, roles, ...copied, durationMs });
    } catch (error) {
      throw await cleanUpFailedImport(platform, options, target, error);
    }
  };
  const onSignal = (): void => interrupted.abort(new CliError('interrupted'));
  process.on('SIGINT', onSignal);
  process.on('SIGTERM', onSignal);
  try {
    // The platform sets this variable when it runs the command for an operation of its own.
    const operationId = context.environment['STRATA_OPERATION'];
    if (operationId !== undefined) await work(new Job(operationId));
    else await clientJobs(platform.api).perform('dump_import', { branchId: existing?.branchId }, work);
  } finally {
    process.off('SIGINT', onSignal);
    process.off('SIGTERM', onSignal);
    if (isInspecting && signal.aborted) setTimeout(() => process.exit(), EXIT_DELAY_MS).unref();
  }
}

/**
 * Opens the source and reads its roles. This reads a whole dump, or waits for a server, so it can take long. It changes
 * nothing, so the signal abandons it.
 */
async function inspect(context: CliContext, options: ImportFromOptions, signal: AbortSignal, job: Job) {
  job.progress = () => 'inspecting the source';
  const read = async () => {
    const source = await openSource(context, options);
    return { source, sourceRoles: options.roles ? await readSourceRoles(source) : undefined };
  };
  const abandon = async (): Promise<never> => {
    if (!signal.aborted) await once(signal, 'abort');
    throw new CliError(`${toStrataError(signal.reason).message}; nothing was changed`);
  };
  const inspected = await Promise.race([abandon(), read()]);
  job.progress = () => 'preparing the target';
  return inspected;
}

async function openSource({ environment }: CliContext, { from, pgDump }: ImportFromOptions): Promise<ImportSource> {
  if (looksLikeConnectionString(from)) return openServerSource(from, { environment, pgDump });
  if (pgDump !== undefined) throw new CliError('--pg-dump applies only to an import from a server, not from a file', 2);
  return openFileSource(from);
}

async function copy(
  context: CliContext,
  source: ImportSource,
  target: Target,
  encoding: string,
  keepsOwners: boolean,
  signal: AbortSignal,
  job: Job,
): Promise<{ restored: Restored; notes: string[]; bytes: number }> {
  const print = throttledPrinter<Progress>(context, (at, elapsedMs) => progressLine(source, at, elapsedMs));
  let progress: Progress = { bytes: 0, table: '', tableCount: 0 };
  const startedMs = context.now();
  job.progress = () => progressLine(source, progress, context.now() - startedMs);
  const advance = (by: Partial<Progress>): void => print((progress = { ...progress, ...by }));
  const script = async function* (): AsyncGenerator<Buffer> {
    for await (const chunk of source.script(encoding)) {
      signal.throwIfAborted();
      advance({ bytes: progress.bytes + chunk.length });
      yield chunk;
    }
  };
  const onTable = (table: string, tableCount: number): void => advance({ table, tableCount });
  return withSession(target, signal, async (client) => {
    const restored = await restore(client, readScript(script()), onTable, keepsOwners, target.applyGrants);
    const links = target.isLinked ? [] : await noteLinks(client, `${target.branchId} --project ${target.project.id}`);
    return { restored, notes: [...links, ...(await finishJobs(client, source, target))], bytes: progress.bytes };
  });
}

/** Runs `use` in a session of the target. The signal ends the session and its statement. */
function withSession<T>(target: Target, signal: AbortSignal, use: (client: Client) => Promise<T>): Promise<T> {
  return withClient(target.sessionUri, async (client) => {
    signal.throwIfAborted();
    signal.addEventListener('abort', () => void client.end(), { once: true });
    await client.query("SET client_connection_check_interval = '100ms'");
    return use(client);
  }).catch((error: unknown) => {
    signal.throwIfAborted();
    throw error;
  });
}

function progressLine(source: ImportSource, { bytes, table, tableCount }: Progress, elapsedMs: number): string {
  const size = `${formatBytes(bytes)} of about ${formatBytes(source.bytes)}`;
  const speed = `${formatBytes((bytes / Math.max(elapsedMs, 1)) * 1000)}/s`;
  const current = table === '' ? '' : `, ${table}`;
  return `${tableCount} of ${formatCount(source.tables, 'table')}, ${size}, ${speed}${current}`;
}

/**
 * Cleans up after a failed import, and returns the error to report. Deletes a newly created project unless `--keep` is
 * set, or it has further branches.
 */
async function cleanUpFailedImport(
  platform: SelectedPlatform,
  options: ImportOptions,
  { project, isNew }: Target,
  error: unknown,
): Promise<CliError> {
  const { message: reason } = toStrataError(error);
  const what = eventOf(reason) ?? reason;
  const failure = (advice: string): CliError => new CliError(`${what}${advice}`, 1, { cause: error });
  if (!isNew) {
    const isUntouched = error instanceof CliError && error.message.includes('--into-nonempty');
    return failure(
      isUntouched
        ? ''
        : '; the data restored so far remains in the branch: ' +
            'to get the previous state, create a branch from a point before the import',
    );
  }
  const isRejected = error instanceof CliError && risksOf(error) !== undefined;
  if (options.keep && !isRejected) return failure(`; project ${project.id} was kept`);
  try {
    await platform.api.request('DELETE /projects/:project', { project: project.id, query: { failed_import: true } });
    return isRejected ? error : failure('; the new project was removed');
  } catch (problem) {
    const { message } = toStrataError(problem);
    if (problem instanceof CliError && problem.code === 'CONFLICT') return failure(`; ${message}`);
    return failure(`; could not remove the new project (${message}): strata projects delete --now ${project.id}`);
  }
}

/** The platform removes an incomplete project at its next start. */
async function keepProject({ api }: SelectedPlatform, project: string): Promise<void> {
  await api.request('PATCH /projects/:project', { project, body: { project: { incomplete: false } } });
}
