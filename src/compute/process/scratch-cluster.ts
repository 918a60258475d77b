/** A temporary Postgres cluster, for questions that a build answers only with a data directory. */
import { randomBytes } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type Launcher, runProgram } from '../confinement/launch.ts';
import { installationEnvironment, makeDirectoryFor, type PostgresInstallation, type UnixUser } from './installation.ts';
import type { SingleUserOptions } from './single-user.ts';

const TIMEOUT_MS = 120_000;

export interface ScratchHost {
  readonly installation: PostgresInstallation;
  readonly user: UnixUser | undefined;
  readonly runDir: string;
  /** Undefined runs Postgres without confinement. */
  readonly launcher: Launcher | undefined;
}

/** Creates the cluster, passes `use` the options for `runSingleUser`, and deletes the cluster. */
export async function withScratchCluster<T>(
  { installation, user, runDir, launcher }: ScratchHost,
  use: (session: SingleUserOptions) => Promise<T>,
): Promise<T> {
  const dataDir = join(runDir, `scratch-${randomBytes(4).toString('hex')}`);
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const launch = launcher && { launcher, writable: [dataDir] };
  makeDirectoryFor(user, dataDir);
  try {
    const args = ['-D', dataDir, '-U', 'postgres', '--auth=reject', '--encoding=UTF8', '--locale=C', '--no-sync'];
    // Huge pages can crash Postgres in a pod.
    if (installation.pgVersion >= 16) args.push('--set=huge_pages=off');
    const env = installationEnvironment(installation);
    await runProgram(join(installation.binDir, 'initdb'), args, { cwd: dataDir, env, signal, user, launch });
    return await use({ installation, dataDir, user, database: 'postgres', signal, launch });
  } finally {
    await rm(dataDir, { recursive: true, force: true });
  }
}
