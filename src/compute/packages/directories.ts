/**
 * Where downloaded software is stored. The packages directory contains:
 *
 *   builds/NAME-MAJOR-HASH/   a complete build, which never changes; running servers may use a replaced one
 *   MAJOR/NAME                a symlink to the build in use; a package is installed if and only if it resolves
 *   compiled/BUILD            a symlink to builds/compiled-BUILD-RANDOM/, with all that was compiled for that build
 *   partial/, lock            the installation in progress, and the lock that it holds
 */
import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { chmod, mkdir } from 'node:fs/promises';
import { homedir } from 'node:os';
import { dirname, isAbsolute, join, resolve } from 'node:path';
import { syncDirectory } from '../../base/disk/durable-file.ts';
import type { PackageName } from './catalog.ts';

/**
 * Returns the directory for cached downloads. For root, the default is outside the home directory, so that the
 * unprivileged user who runs Postgres can read it.
 */
export function cacheDirectory(): string {
  const { XDG_CACHE_HOME: chosen = '' } = process.env;
  if (isAbsolute(chosen)) return join(chosen, 'strata');
  return process.geteuid?.() === 0 ? '/var/cache/strata' : join(homedir(), '.cache', 'strata');
}

export function packagesDirectory(): string {
  return resolve(process.env['STRATA_EXTENSIONS_DIR'] || join(cacheDirectory(), 'extensions'));
}

export function packagePath(name: PackageName, pgVersion: number, directory = packagesDirectory()): string {
  return join(directory, String(pgVersion), name);
}

/**
 * Returns an identifier that can be a file name, such as `npm-17`, `distribution-15` or `own-17-1a2b3c4d`. It stays the
 * same across restarts, minor releases and hosts.
 */
export function buildId({ build, pgVersion }: { readonly build: string; readonly pgVersion: number }): string {
  if (!isAbsolute(build)) return `${build}-${pgVersion}`;
  return `own-${pgVersion}-${createHash('sha256').update(build).digest('hex').slice(0, 8)}`;
}

/** The directory with `lib` and `share` of the extensions that were compiled for a build. */
export function compiledPath(buildId: string, directory = packagesDirectory()): string {
  return join(directory, 'compiled', buildId);
}

/**
 * Returns whether this process runs in a Kubernetes pod. A package installed there would not be available to other
 * pods.
 */
export function isInPod(): boolean {
  return process.env['KUBERNETES_SERVICE_HOST'] !== undefined;
}

/**
 * Creates a directory and its missing parents with mode 0755, regardless of the umask, because Postgres may run as
 * another user.
 */
export async function createPublicDirectory(path: string): Promise<void> {
  if (existsSync(path)) return;
  await createPublicDirectory(dirname(path));
  await mkdir(path).catch((error: unknown) => {
    if (!existsSync(path)) throw error;
  });
  await chmod(path, 0o755);
  await syncDirectory(dirname(path));
}
