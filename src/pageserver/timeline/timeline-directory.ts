/** Removes a timeline's directory in an order that leaves it recognisably deleted after a crash. */

import { readdir, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { syncDirectory } from '../../base/disk/durable-file.ts';
import { TIMELINE_INDEX_NAME } from './timeline-index.ts';

/**
 * Removes a timeline's files, the index last, and then its directory. Missing files or a missing directory are not
 * errors.
 */
export async function removeTimelineDirectory(directory: string): Promise<void> {
  const names = await readdir(directory).catch((error: unknown) => {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  });
  for (const name of names) if (name !== TIMELINE_INDEX_NAME) await rm(join(directory, name), { force: true });
  await rm(directory, { recursive: true, force: true });
  await syncDirectory(dirname(directory));
}
