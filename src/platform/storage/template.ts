/**
 * The template: a fresh cluster of one Postgres version, initialised once per platform and imported into the page store. Every project's main branch begins as
 * a branch of it, so creating a project costs no initdb.
 */
import { execFile } from 'node:child_process';
import { chownSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';
import type { BranchPoint } from '../../api/control.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import { StrataError } from '../../base/errors.ts';
import { ADMIN_DATABASE, connectAdmin, createFirstDatabase } from '../../compute/admin/admin.ts';
import {
  installationEnvironment,
  makeFolderFor,
  type PostgresInstallation,
  type UnixUser,
} from '../../compute/process/installation.ts';
import { grantOwnerRights } from '../../compute/admin/owner-rights.ts';
import { PostgresProcess } from '../../compute/process/postgres-process.ts';
import { ADMIN_ROLE, encodeSettings, hbaFile } from '../../compute/process/settings.ts';
import { lendSharedMemory } from '../../compute/process/shared-memory.ts';

export interface TemplateOptions {
  readonly installation: PostgresInstallation;
  readonly user: UnixUser | undefined;
  /** Scratch folder that Postgres can enter; the cluster is made in a folder below it. */
  readonly runDir: string;
  readonly adminPassword: string;
  /** Added to the environment of its Postgres; with the shim in it, shared memory is of makeSharedMemoryDir. */
  readonly env?: Readonly<Record<string, string>>;
  readonly sharedMemoryDir?: string;
}

const STOP_TIMEOUT_MS = 60_000;
/** A locale of the C library that every distribution has. */
const CTYPE = 'C.UTF-8';

/**
 * Goes up when new projects are to begin with another cluster than before. Projects that exist stay branches of the template that they began with.
 *
 *   1   LC_CTYPE C: Postgres 15 and 16 knew no letters but ASCII's, nor did trigrams and text search of later ones. Its number is not in the ids
 *   2   LC_CTYPE C.UTF-8
 *   3   owners' rights (compute/admin/owner-rights.ts)
 */
const TEMPLATE_REVISION = 3;

/** Timelines of templates: their id says the revision and the version. */
export function templateTimelineId(pgVersion: number): string {
  return `${TEMPLATE_REVISION}${pgVersion}`.padStart(32, '0');
}

/** The template of one machine. `create` runs `importTemplate`. */
export async function provideTemplate(
  pageserver: Pick<PageserverClient, 'timelineStatus'>,
  pgVersion: number,
  create: () => Promise<void>,
): Promise<BranchPoint> {
  const timelineId = templateTimelineId(pgVersion);
  const status = await pageserver.timelineStatus(timelineId).catch(async (error: unknown) => {
    if (!(error instanceof StrataError) || error.code !== 'not-found') throw error;
    await create();
    return pageserver.timelineStatus(timelineId);
  });
  return { timelineId, lsn: status.lastRecordLsn };
}

/** The pageserver must be on this host: it reads the data directory. */
export async function importTemplate(
  pageserver: Pick<PageserverClient, 'importTimeline'>,
  options: TemplateOptions,
): Promise<void> {
  const { pgVersion } = options.installation;
  const timeline = { tenantId: TEMPLATE_TENANT_ID, timelineId: templateTimelineId(pgVersion), pgVersion };
  await withFreshCluster(options, (dataDirectory) => pageserver.importTimeline({ ...timeline, dataDirectory }));
}

/** Makes a cleanly stopped cluster, gives its data directory to `use`, and removes it. */
export async function withFreshCluster<T>(options: TemplateOptions, use: (dataDir: string) => Promise<T>): Promise<T> {
  const workDir = join(options.runDir, `template-${options.installation.pgVersion}`);
  rmSync(workDir, { recursive: true, force: true });
  makeFolderFor(options.user, workDir);
  try {
    const dataDir = join(workDir, 'data');
    await runInitdb(options, workDir, dataDir);
    await prepareCatalog(options, workDir, dataDir);
    return await use(dataDir);
  } finally {
    rmSync(workDir, { recursive: true, force: true });
  }
}

export async function runInitdb(options: TemplateOptions, workDir: string, dataDir: string): Promise<void> {
  const { installation, user } = options;
  const passwordFile = join(workDir, 'password');
  writeOwned(user, passwordFile, `${options.adminPassword}\n`);
  const args = [
    ...[
      '-D',
      dataDir,
      '-U',
      ADMIN_ROLE,
      `--pwfile=${passwordFile}`,
      '--auth=scram-sha-256',
      '--encoding=UTF8',
      '--no-sync',
    ],
    // Text sorts by its bytes, which are in the order of the code points, so no index depends on a library. What a letter is and how it folds is the C library's
    // word until 16, Postgres' own from 17 on, but for trigrams and text search. They agree, and Unicode never changes that for characters that it has.
    ...['--locale=C', `--lc-ctype=${CTYPE}`],
    ...(installation.pgVersion >= 17 ? ['--locale-provider=builtin', '--builtin-locale=C.UTF-8'] : []),
    ...(installation.pgVersion >= 18 ? ['--no-data-checksums'] : []),
  ];
  const memory = lendSharedMemory(options.sharedMemoryDir, user);
  try {
    await promisify(execFile)(join(installation.binDir, 'initdb'), args, {
      cwd: workDir,
      env: { ...installationEnvironment(installation), LC_ALL: 'C', ...memory.env, ...options.env },
      ...(user === undefined ? {} : { uid: user.uid, gid: user.gid }),
    });
  } catch (error) {
    const { stderr } = error as { stderr?: string };
    if (stderr?.includes(`invalid locale name "${CTYPE}"`)) {
      throw new StrataError(
        'bad-request',
        `this machine has no locale ${CTYPE}, which Postgres needs for new projects: install it (Debian: libc-bin, Fedora: glibc-common, or localedef -i C -f UTF-8 ${CTYPE})`,
        { cause: error },
      );
    }
    throw new StrataError(
      'internal',
      `initdb of Postgres ${installation.fullVersion} failed: ${stderr?.trim() ?? String(error)}`,
      {
        cause: error,
      },
    );
  } finally {
    await memory.release();
  }
}

async function prepareCatalog(options: TemplateOptions, workDir: string, dataDir: string): Promise<void> {
  const { installation, user, env, sharedMemoryDir } = options;
  writeOwned(
    user,
    join(dataDir, 'postgresql.conf'),
    encodeSettings({
      listen_addresses: '',
      unix_socket_directories: workDir,
      fsync: 'off',
      wal_level: 'replica',
      timezone: 'UTC',
    }),
  );
  writeOwned(user, join(dataDir, 'pg_hba.conf'), hbaFile);
  const logFile = join(workDir, 'log');
  const postgres = await PostgresProcess.start({
    installation,
    dataDir,
    user,
    logFile,
    env: env ?? {},
    sharedMemoryDir,
  });
  try {
    const connect = (database: string) =>
      connectAdmin({ socketDir: workDir, password: options.adminPassword }, database, { isUnhurried: true });
    const client = await connect(ADMIN_DATABASE);
    try {
      await grantOwnerRights(client, connect, installation.pgVersion);
      await createFirstDatabase(client);
    } finally {
      await client.end();
    }
  } finally {
    await postgres.stop('fast', STOP_TIMEOUT_MS);
  }
}

export function writeOwned(user: UnixUser | undefined, path: string, content: string): void {
  writeFileSync(path, content, { mode: 0o600 });
  if (user !== undefined) chownSync(path, user.uid, user.gid);
}
