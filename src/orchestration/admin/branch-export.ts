/**
 * Exports a branch at an LSN as a data directory from which an unmodified Postgres starts. A process of the platform's
 * user reads the pages from the running pageserver, whether the branch's compute is active or suspended.
 *
 *   <target>/unfinished-export/    staging directory
 *   <target>/                      receives the staged entries once all are durable, PG_VERSION last
 *
 * Postgres does not start without PG_VERSION, so an interrupted export never looks complete. A lease protects the LSN
 * during the export. Memory use is bounded by a few page requests and the cluster's small files (SLRUs, maps).
 */
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readdirSync,
  realpathSync,
  renameSync,
  rmdirSync,
  rmSync,
  statfsSync,
  statSync,
} from 'node:fs';
import { userInfo } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import type { Basebackup } from '../../api/basebackup.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { makeDirectories } from '../../base/disk/directories.ts';
import { fsyncDirectory } from '../../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { createLog } from '../../base/log.ts';
import { isProvidedLocale, PROVIDED_LOCALE } from '../../base/process/locales.ts';
import type { ByteProgress } from '../../base/format.ts';
import { REMOVE_PLATFORM_SCHEMA } from '../../compute/admin/platform-schema.ts';
import { optionalLauncher } from '../../compute/confinement/confinement.ts';
import { countOrigins } from '../../compute/pgdata/data-directory.ts';
import {
  isReachableBy,
  type PostgresInstallation,
  reachableInstallation,
  unprivilegedUser,
  type UnixUser,
} from '../../compute/process/installation.ts';
import { runInEachDatabase } from '../../compute/process/single-user.ts';
import type { ExportedDirectory } from '../../api/exported-directory.ts';
import { LsnLease } from '../../compute/pgdata/lsn-lease.ts';
import { provideBuildOrFallback } from '../../compute/process/builds.ts';
import { providedLocaleDirectory, provideLocale } from '../../compute/process/provided-locale.ts';
import { databaseLocales } from '../../pageserver/import/database-locales.ts';
import { decodeControlFile } from '../../postgres/control-file.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT, relationSegmentPath } from '../../postgres/relation.ts';
import { type PgVersion, toPgVersion } from '../../postgres/version.ts';
import {
  type DirectoryJob,
  FILES_AT_ONCE,
  FileWriter,
  relationFiles,
  writeRelationFile,
  writeSmallFiles,
} from '../storage/directory-writer.ts';
import type { ExportSource } from './export-sources.ts';
import { releaseSuperuser, vanillaConfiguration } from './vanilla-directory.ts';

export interface BranchExportOptions extends ExportSource {
  readonly pgBuild?: string | undefined;
  readonly timelineId: string;
  readonly lsn: Lsn;
  /** The directory to export into. It must be empty or not exist. */
  readonly target: string;
  readonly dataChecksums: boolean;
  readonly superuser: string;
  readonly signal: AbortSignal;
  readonly onProgress: (progress: ByteProgress) => void;
  readonly onWarning: (text: string) => void;
}

export const UNFINISHED_EXPORT = 'unfinished-export';

const BASEBACKUP_TIMEOUT_MS = 5 * 60_000;
const PREPARED_TRANSACTIONS_MIN = 64;
/**
 * Free disk space that an export needs in addition to the relation files: for WAL, configuration and file system
 * overhead.
 */
const SPACE_MARGIN_BYTES = 64 * 1024 * 1024;

/**
 * Exports a branch, and resolves once the result is durable. On failure, removes its partial output. Throws
 * `bad-request` for an unusable target, and `history-gone` if the LSN is no longer readable.
 */
export async function exportBranch(options: BranchExportOptions): Promise<ExportedDirectory> {
  const user = unprivilegedUser();
  const { path: target, isNew } = openTarget(options.target, user);
  const staging = join(target, UNFINISHED_EXPORT);
  mkdirSync(staging, { mode: 0o700 });
  try {
    const exported = await exportInto({ ...options, target, staging, user });
    publish(staging, target);
    return { path: target, ...exported };
  } catch (error) {
    // Remove only the files that the failed export wrote. Anything else that was put into the target directory
    // meanwhile stays.
    rmSync(staging, { recursive: true, force: true });
    if (isNew && readdirSync(target).length === 0) rmdirSync(target);
    options.signal.throwIfAborted();
    throw error;
  }
}

type ExportJob = BranchExportOptions & DirectoryJob;

async function exportInto(job: ExportJob): Promise<Omit<ExportedDirectory, 'path'>> {
  const { pageserver, timelineId, lsn, user, staging, superuser, signal } = job;
  const log = createLog({ name: 'export', level: 'silent' });
  const lease = await LsnLease.take(pageserver, timelineId, lsn, { signal, log, kind: 'export' });
  try {
    const lost = lease.lost.then((reason) => {
      throw new StrataError('history-gone', `the branch can no longer be read at that point: ${reason}`);
    });
    lost.catch(() => {});
    const basebackup = await pageserver.basebackup(timelineId, lsn, BASEBACKUP_TIMEOUT_MS, signal, true);
    const pgVersion = toPgVersion(basebackup.pgVersion);
    const installation = await installationFor(job, pgVersion);
    const totalBytes = basebackup.relations.reduce((sum, { blocks }) => sum + blocks * BLOCK_SIZE, 0);
    assertSpace(staging, totalBytes);
    const systemUsers = systemUsersOf(user);
    const files = new FileWriter(user, { isDurable: true });
    const controlFile = decodeControlFile(basebackup.controlFile);

    writeSmallFiles(job, basebackup, files);
    const progress = { doneBytes: 0, totalBytes };
    await Promise.race([writeRelations(job, basebackup, pgVersion, files, progress), lost]);
    const prepared = basebackup.files.filter(({ path }) => path.startsWith('pg_twophase/')).length;
    const configuration = vanillaConfiguration({
      pgVersion,
      superuser,
      systemUsers,
      preparedTransactionsMax: Math.max(PREPARED_TRANSACTIONS_MIN, prepared),
      trackCommitTimestamp: basebackup.parameters.trackCommitTimestamp,
      originCount: countOrigins(staging),
    });
    for (const [name, text] of Object.entries(configuration)) files.write(join(staging, name), Buffer.from(text));
    fsyncDirectories(staging);
    const settings = {
      max_prepared_transactions: String(Math.max(PREPARED_TRANSACTIONS_MIN, prepared)),
      unix_socket_directories: '',
    };
    const { shim, sharedMemoryDir } = job.file ?? {};
    const env: Record<string, string> = shim === undefined ? {} : { LD_PRELOAD: shim };
    const locales = await provideDatabaseLocale(job);
    // Only the shim finds the provided locale by itself.
    if (locales !== undefined && shim === undefined) {
      env['LOCPATH'] = [locales, process.env['LOCPATH']].filter(Boolean).join(':');
    }
    const host = { user, runDir: job.runDir, ...job.file?.confinement };
    const launcher = await optionalLauncher(installation, host, job.onWarning);
    const launch = launcher && { launcher, writable: [staging] };
    const session = { installation, dataDir: staging, user, settings, env, sharedMemoryDir, signal, launch };
    await runInEachDatabase(session, [REMOVE_PLATFORM_SCHEMA]);
    const disabledSubscriptions = await releaseSuperuser(session, superuser);
    fsyncDirectories(staging);
    return {
      pgVersion,
      systemId: controlFile.systemId.toString(),
      relationBytes: totalBytes,
      fileCount: files.count,
      systemUsers,
      disabledSubscriptions,
    };
  } finally {
    lease.release();
  }
}

/** Returns the directory of the provided locale, if a database uses it and this host lacks its own. */
async function provideDatabaseLocale({ staging, onWarning }: ExportJob): Promise<string | undefined> {
  try {
    if (![...databaseLocales(staging).keys()].some(isProvidedLocale)) return undefined;
  } catch {
    return undefined; // Leave it to Postgres to report a catalog that cannot be read.
  }
  await provideLocale(onWarning);
  const directory = providedLocaleDirectory();
  if (directory !== undefined) {
    onWarning(
      `a database uses the locale ${PROVIDED_LOCALE}, which this machine lacks: install it where Postgres will run, ` +
        `or start Postgres with LOCPATH=${directory}`,
    );
  }
  return directory;
}

async function writeRelations(
  job: ExportJob,
  basebackup: Basebackup,
  pgVersion: PgVersion,
  files: FileWriter,
  progress: { doneBytes: number; readonly totalBytes: number },
): Promise<void> {
  job.onProgress(progress);
  await forEachLimited(relationFiles(basebackup.relations), FILES_AT_ONCE, async ({ relation, segment, blocks }) => {
    const path = join(job.staging, relationSegmentPath({ ...relation, segment }, pgVersion));
    await writeRelationFile(job, path, relation, segment * BLOCKS_PER_SEGMENT, blocks, files, (bytes) => {
      progress.doneBytes += bytes;
      job.onProgress(progress);
    });
  });
}

/** Moves the complete, durable export from the staging directory into the target. */
function publish(staging: string, target: string): void {
  const names = readdirSync(staging).filter((name) => name !== 'PG_VERSION');
  for (const name of names) renameSync(join(staging, name), join(target, name));
  fsyncDirectory(target);
  renameSync(join(staging, 'PG_VERSION'), join(target, 'PG_VERSION'));
  rmdirSync(staging);
  fsyncDirectory(target);
}

function openTarget(wanted: string, user: UnixUser | undefined): { path: string; isNew: boolean } {
  const path = resolve(wanted);
  const status = statSync(path, { throwIfNoEntry: false });
  if (status !== undefined && !status.isDirectory()) throw new StrataError('bad-request', `${path} is not a directory`);
  if (status !== undefined && readdirSync(path).length > 0) {
    const what = existsSync(join(path, UNFINISHED_EXPORT))
      ? `contains an interrupted export: remove it (rm -r ${join(path, UNFINISHED_EXPORT)})`
      : 'is not empty: choose a directory that is empty or does not exist';
    throw new StrataError('bad-request', `${path} ${what}`);
  }
  if (user !== undefined && !isReachableBy(user, dirname(path))) {
    throw new StrataError(
      'bad-request',
      `Postgres cannot run as root, and user ${user.name} cannot access ${dirname(path)}: ` +
        'choose a directory whose parent all users can access',
    );
  }
  try {
    if (status === undefined) makeDirectories(path, 0o700);
    else chmodSync(path, 0o700);
  } catch (error) {
    throw new StrataError('bad-request', `could not create ${path}: ${toStrataError(error).message}`, { cause: error });
  }
  // Give the directory to the Postgres user, because Postgres runs in it to set up the superuser.
  if (user !== undefined) chownSync(path, user.uid, user.gid);
  return { path: realpathSync(path), isNew: status === undefined };
}

function assertSpace(directory: string, bytes: number): void {
  const { bavail, bsize } = statfsSync(directory);
  const needed = bytes + SPACE_MARGIN_BYTES;
  if (bavail * bsize >= needed) return;
  throw new StrataError(
    'bad-request',
    `the export needs ${needed} bytes, but ${directory} has ${bavail * bsize} bytes free`,
  );
}

/** Finds the same Postgres binaries that the branch's computes use, and downloads them if this machine lacks them. */
async function installationFor(job: ExportJob, pgVersion: PgVersion): Promise<PostgresInstallation> {
  const known = job.file?.installations.find(
    (each) => each.pgVersion === pgVersion && each.build === (job.pgBuild ?? each.build) && existsSync(each.binDir),
  );
  const found = known ?? (await provideBuildOrFallback(pgVersion, job.pgBuild, () => {}, job.signal));
  return reachableInstallation({ ...found, pgVersion, tlsClients: 'none' }, job.user, job.runDir);
}

/**
 * Returns the operating system users who may log in as the superuser: the directory's owner, and root, who could become
 * that user anyway.
 */
function systemUsersOf(user: UnixUser | undefined): readonly string[] {
  return user === undefined ? [userInfo().username] : [user.name, 'root'];
}

function fsyncDirectories(root: string): void {
  for (const entry of readdirSync(root, { recursive: true, withFileTypes: true })) {
    if (entry.isDirectory()) fsyncDirectory(join(entry.parentPath, entry.name));
  }
  fsyncDirectory(root);
}
