/** Recognizes the file systems whose files a restart of the machine loses. `/tmp` is one on many distributions. */
import { existsSync, statfsSync } from 'node:fs';
import { dirname } from 'node:path';

/** The types of tmpfs and ramfs in statfs(2). */
const MEMORY_TYPES = [0x01021994, 0x858458f6];

/** A path that does not exist yet counts as its nearest ancestor. */
export function isInMemory(path: string): boolean {
  return existsSync(path) ? MEMORY_TYPES.includes(statfsSync(path).type) : isInMemory(dirname(path));
}
