/**
 * The file `remote` in a timeline's directory caches the last index known to be in the store (remote-index.ts), so that
 * startup need not fetch it. It is not fsynced: if a power cut leaves an older copy or none, a few layers are merely
 * uploaded again.
 */

import { readFileSync } from 'node:fs';
import { rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { decodeRemoteIndex } from './remote-index.ts';
import type { RemoteIndex } from './remote-index.ts';

export const CACHED_INDEX_NAME = 'remote';

/**
 * Saves a local copy of the timeline index that was just uploaded. The write can fail, for example if the disk is full
 * or the timeline was deleted. Any older copy is then removed, so that the next start fetches the index from the object
 * store.
 */
export async function cacheRemoteIndex(directory: string, bytes: Buffer): Promise<void> {
  const path = join(directory, CACHED_INDEX_NAME);
  try {
    await writeFile(`${path}.partial`, bytes, { mode: 0o600 });
    await rename(`${path}.partial`, path);
  } catch {
    await rm(path, { force: true }).catch(() => {});
  }
}

/** Returns the local copy of the last uploaded index, or undefined if it is missing or corrupt. */
export function readCachedIndex(directory: string): RemoteIndex | undefined {
  const path = join(directory, CACHED_INDEX_NAME);
  try {
    return decodeRemoteIndex(readFileSync(path), path);
  } catch {
    return undefined;
  }
}
