/** The data directory into which a platform is recovered. */
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { lockDirectory } from '../base/disk/directory-lock.ts';
import { StrataError } from '../base/errors.ts';
import { unprivilegedUser } from '../compute/process/installation.ts';
import { Metadata, STATE_FILE_NAME } from '../control/metadata/metadata.ts';
import { db } from '../control/metadata/query.ts';
import { openPlatformDirectory } from '../orchestration/host/platform-directory.ts';
import { hasRecoveryMarker } from '../orchestration/host/recovery-marker.ts';

const OF_A_PLATFORM = /^(?:pageserver|safekeeper(?:-\d+)?|own-wal|(?:state|node|backup)\.json)$/;

/**
 * Creates and locks the directory. Throws `conflict` if it has a platform's data. It may have what an earlier recovery
 * or a rejected start has left.
 */
export async function openTarget(dataDirectory: string): Promise<Disposable & { readonly path: string }> {
  if (existsSync(dataDirectory)) assertUnused(dataDirectory);
  const { path, runDir } = openPlatformDirectory(dataDirectory, unprivilegedUser());
  const lock = await lockDirectory(path, 0);
  rmSync(runDir, { recursive: true, force: true });
  return { path, [Symbol.dispose]: () => lock.release() };
}

function assertUnused(path: string): void {
  const found =
    readdirSync(path).find((name) => OF_A_PLATFORM.test(name)) ??
    (!hasRecoveryMarker(path) && hasProjects(join(path, STATE_FILE_NAME)) ? STATE_FILE_NAME : undefined);
  if (found === undefined) return;
  const next = 'move the directory aside, or choose another one with --data-dir';
  throw new StrataError(
    'conflict',
    `cannot recover into ${path}, which has the data of a platform (${found}): ${next}`,
  );
}

function hasProjects(file: string): boolean {
  if (!existsSync(file)) return false;
  const metadata = Metadata.open(file);
  try {
    return metadata.has(db.selectFrom('projects').select('id'));
  } finally {
    metadata.close();
  }
}
