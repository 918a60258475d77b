/**
 * A template is a fresh cluster of one Postgres version, initialized once per platform and imported into the
 * pageserver. Every project's first branch is a branch of a template, so creating a project needs no initdb.
 */
import { createHash } from 'node:crypto';
import { chownSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';
import type { BranchPoint } from '../../api/control.ts';
import type { PageserverClient } from '../../api/pageserver.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import { ADMIN_DATABASE, connectAdmin, createFirstDatabase } from '../../compute/admin/admin.ts';
import {
  installationEnvironment,
  makeDirectoryFor,
  type PostgresInstallation,
  type UnixUser,
} from '../../compute/process/installation.ts';
import { grantOwnerPrivileges } from '../../compute/admin/owner-privileges.ts';
import { type Launcher, runProgram } from '../../compute/confinement/launch.ts';
import { buildId } from '../../compute/packages/directories.ts';
import { PostgresProcess } from '../../compute/process/postgres-process.ts';
import { ADMIN_ROLE, encodeSettings } from '../../compute/process/settings.ts';
import { allocateSharedMemory } from '../../compute/process/shared-memory.ts';
import { scramVerifier } from '../../postgres/auth/passwords.ts';

export interface TemplateOptions {
  readonly installation: PostgresInstallation;
  readonly user: UnixUser | undefined;
  /** Scratch directory that Postgres can access. The cluster is created in a subdirectory. */
  readonly runDir: string;
  readonly adminPassword: string;
  /**
   * Extra environment variables for Postgres. If these variables load the shim, it creates Postgres' shared memory in
   * `sharedMemoryDir` (see `makeSharedMemoryDir`).
   */
  readonly env?: Readonly<Record<string, string>>;
  readonly sharedMemoryDir?: string;
  readonly launcher?: Launcher | undefined;
}

const STOP_TIMEOUT_MS = 60_000;
/** A locale of the C library that every distribution has. */
const CTYPE = 'C.UTF-8';

/**
 * The revision of the template. Increase it when new projects must start from a different cluster. Existing projects
 * remain branches of their original template.
 *
 *   1   LC_CTYPE C: only ASCII letters in Postgres 15 and 16, and in trigrams and text search of later versions.
 *       The timeline IDs of this revision omit its number.
 *   2   LC_CTYPE C.UTF-8
 *   3   project owners' privileges (compute/admin/owner-privileges.ts)
 *   4   one template for each build, because it records the build's collations
 */
const TEMPLATE_REVISION = 4;

/** Returns a template's timeline ID, which encodes the build, the revision and the Postgres version. */
export function templateTimelineId(pgVersion: number, pgBuild?: PgBuildName): string {
  const build = pgBuild && pgBuild !== 'npm' ? createHash('sha256').update(pgBuild).digest('hex').slice(0, 12) : '';
  return `${build}${TEMPLATE_REVISION}${pgVersion}`.padStart(32, '0');
}

/**
 * Returns the branch point of a template, on a single-machine platform. If the pageserver
 * lacks the template, first calls `create`, which must run `importTemplate`.
 */
export async function provideTemplate(
  pageserver: Pick<PageserverClient, 'timelineStatus'>,
  timelineId: string,
  create: () => Promise<void>,
): Promise<BranchPoint> {
  const status = await pageserver.timelineStatus(timelineId).catch(async (error: unknown) => {
    if (!(error instanceof StrataError) || error.code !== 'not-found') throw error;
    await create();
    return pageserver.timelineStatus(timelineId);
  });
  return { timelineId, lsn: status.lastRecordLsn };
}

/** Creates and imports a template. The pageserver must be on this host, because it reads the data directory. */
export async function importTemplate(
  pageserver: Pick<PageserverClient, 'importTimeline'>,
  options: TemplateOptions,
  timelineId = templateTimelineId(options.installation.pgVersion),
): Promise<void> {
  const { pgVersion } = options.installation;
  const timeline = { tenantId: TEMPLATE_TENANT_ID, timelineId, pgVersion };
  await withFreshCluster(options, (dataDirectory) => pageserver.importTimeline({ ...timeline, dataDirectory }));
}

/** Creates a cleanly stopped cluster, calls `use` with its data directory, and then removes it. */
export async function withFreshCluster<T>(options: TemplateOptions, use: (dataDir: string) => Promise<T>): Promise<T> {
  const workDir = join(options.runDir, `template-${buildId(options.installation)}`);
  rmSync(workDir, { recursive: true, force: true });
  makeDirectoryFor(options.user, workDir);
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
  const { installation, user, launcher } = options;
  const passwordFile = join(workDir, 'password');
  // Write only the verifier, because the Postgres user can read this file.
  writeOwned(user, passwordFile, `${await scramVerifier(options.adminPassword)}\n`);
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
    // Choose a locale that is independent of library versions. The C collation sorts by bytes, which is code point
    // order. Character classes and case folding come from the C library up to Postgres 16. From 17 on, they come from
    // the builtin provider, except in trigrams and text search. The C library and the builtin provider agree, and
    // Unicode never changes these properties for assigned characters.
    ...['--locale=C', `--lc-ctype=${CTYPE}`],
    ...(installation.pgVersion >= 17 ? ['--locale-provider=builtin', '--builtin-locale=C.UTF-8'] : []),
    // Turn off huge pages, which can crash Postgres in a Kubernetes pod. initdb has `--set` only from Postgres 16.
    ...(installation.pgVersion >= 16 ? ['--set=huge_pages=off'] : []),
    ...(installation.pgVersion >= 18 ? ['--no-data-checksums'] : []),
  ];
  const memory = allocateSharedMemory(options.sharedMemoryDir, user);
  try {
    await runProgram(join(installation.binDir, 'initdb'), args, {
      cwd: workDir,
      env: { ...installationEnvironment(installation), LC_ALL: 'C', ...memory.env, ...options.env },
      user,
      launch: launcher && { launcher, writable: [workDir] },
    });
  } catch (error) {
    const { stderr } = error as { stderr?: string };
    if (stderr?.includes(`invalid locale name "${CTYPE}"`)) {
      throw new StrataError(
        'bad-request',
        `this machine has no locale ${CTYPE}, which Postgres needs for new projects: install it ` +
          `(Debian: libc-bin, Fedora: glibc-common, or localedef -i C -f UTF-8 ${CTYPE})`,
        { cause: error },
      );
    }
    const mayBeHidden = launcher?.readable.length && /does not exist|No such file|Permission denied/.test(stderr ?? '');
    const hint = mayBeHidden ? '\nIf the file exists, confinement hides it: name it in --confinement-paths' : '';
    throw new StrataError(
      'internal',
      `initdb of Postgres ${installation.fullVersion} failed: ${stderr?.trim() ?? String(error)}${hint}`,
      {
        cause: error,
      },
    );
  } finally {
    await memory.release();
  }
}

async function prepareCatalog(options: TemplateOptions, workDir: string, dataDir: string): Promise<void> {
  const { installation, user, env, sharedMemoryDir, launcher } = options;
  writeOwned(
    user,
    join(dataDir, 'postgresql.conf'),
    encodeSettings({
      listen_addresses: '',
      unix_socket_directories: workDir,
      fsync: 'off',
      huge_pages: 'off',
      wal_level: 'replica',
      timezone: 'UTC',
      // Without the shim, Postgres would use /dev/shm, which a confined process cannot write.
      ...(launcher && env?.['LD_PRELOAD'] === undefined && { dynamic_shared_memory_type: 'mmap' }),
    }),
  );
  writeOwned(user, join(dataDir, 'pg_hba.conf'), 'local all all scram-sha-256\n');
  const logFile = join(workDir, 'log');
  const postgres = await PostgresProcess.start({
    installation,
    dataDir,
    user,
    logFile,
    env: env ?? {},
    sharedMemoryDir,
    launch: launcher && { launcher, writable: [workDir] },
  });
  try {
    const connect = (database: string) =>
      connectAdmin({ socketDir: workDir, password: options.adminPassword }, database, { isUnhurried: true });
    const client = await connect(ADMIN_DATABASE);
    try {
      await grantOwnerPrivileges(client, connect, installation.pgVersion);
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
