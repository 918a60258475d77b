/**
 * How full a file system is. Strata stops its own growth before the last byte, so that storage can finish its work:
 *
 *   low        less than a tenth is free, and less than 256 MiB or 1,000 inodes; computes reject writes
 *   exhausted  less than half of that is free; computes do not start either
 *
 * The page shim applies the same limits inside Postgres (compute/shim/wal/disk.c).
 */
import { statfsSync } from 'node:fs';

export type DiskLevel = 'ok' | 'low' | 'exhausted';

export interface DiskSpace {
  readonly level: DiskLevel;
  /** The size of the file system, or 0 if it reports none. */
  readonly totalBytes: number;
  readonly freeBytes: number;
  readonly requiredBytes: number;
  /** The number of free inodes, or Infinity on a file system that does not count inodes. */
  readonly freeInodes: number;
  readonly requiredInodes: number;
}

/** Below this multiple of the required space, only production may write (agent/resources/stop-decision.ts). */
export const SHORT_FACTOR = 2;

const MAX_REQUIRED_BYTES = 256 * 1024 * 1024;
const MAX_REQUIRED_INODES = 1000;

/**
 * Returns a file system's free space. One that cannot be examined, or that reports no size, counts as having unlimited
 * space.
 */
export function readDiskSpace(path: string): DiskSpace {
  const { blocks = 0, bavail = 0, bsize = 0, files = 0, ffree = 0 } = tryStatfs(path) ?? {};
  const freeBytes = blocks === 0 ? Infinity : bavail * bsize;
  const freeInodes = files === 0 ? Infinity : ffree;
  const requiredBytes = Math.min(MAX_REQUIRED_BYTES, Math.floor((blocks * bsize) / 10));
  const requiredInodes = Math.min(MAX_REQUIRED_INODES, Math.floor(files / 10));
  const share = Math.min(freeBytes / requiredBytes, freeInodes / requiredInodes);
  const level = share < 0.5 ? 'exhausted' : share < 1 ? 'low' : 'ok';
  return { level, totalBytes: blocks * bsize, freeBytes, requiredBytes, freeInodes, requiredInodes };
}

/** Recognises a disk-full error by its text, because it may come from SQLite, Postgres or another process. */
export function isDiskFull(error: unknown): boolean {
  const signs = /\b(ENOSPC|EDQUOT)\b|disk is full|No space left on device|Disk quota exceeded/;
  return error instanceof Error && signs.test(error.message);
}

function tryStatfs(path: string) {
  try {
    return statfsSync(path);
  } catch {
    return undefined;
  }
}
