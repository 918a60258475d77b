/**
 * Decides, without any I/O, which non-production branches must stop writing so that production keeps its disk space.
 *
 * A branch must leave as much space free as it has recently consumed, in addition to a floor. That space takes its WAL
 * that storage has yet to copy, and stops the heaviest writer first. A branch that consumes little stops only at the
 * floor, which is still above the level at which the disk is full for production too (base/disk/disk-space.ts).
 */
import { type DiskSpace, SHORT_FACTOR } from '../../base/disk/disk-space.ts';

export interface Consumer {
  /** The space on this disk that the branch has recently consumed. */
  readonly usedBytes: number;
  readonly isRunning: boolean;
  readonly isStopped: boolean;
}

/** Branches are watched below this much free space, or below a tenth of a larger disk. */
const WATCHED_BYTES = 8 * 1024 ** 3;
const WATCHED_SHARE = 0.1;
/** A small disk is not watched until a quarter of it is in use. */
const WATCHED_SHARE_MAX = 0.75;
const WATCHED_INODES_FACTOR = 10;
/** A stopped branch resumes only with this share of the required space to spare, so that it does not alternate. */
const RESUME_SHARE = 0.25;

/** Returns true if the disk has so much room that no branch needs to be watched. */
export function hasPlenty({ totalBytes, freeBytes, freeInodes, requiredInodes }: DiskSpace): boolean {
  const watchedBytes = Math.min(totalBytes * WATCHED_SHARE_MAX, Math.max(WATCHED_BYTES, totalBytes * WATCHED_SHARE));
  return freeBytes >= watchedBytes && freeInodes >= WATCHED_INODES_FACTOR * requiredInodes;
}

/** Returns true if the disk has less than `factor` times the space or the inodes that production requires. */
export function isBelow(factor: number, disk: DiskSpace): boolean {
  return disk.freeBytes < factor * disk.requiredBytes || disk.freeInodes < factor * disk.requiredInodes;
}

/** Returns the consumers that must not write. */
export function decideStops<Each extends Consumer>(consumers: readonly Each[], disk: DiskSpace): Each[] {
  if (hasPlenty(disk)) return [];
  if (isBelow(SHORT_FACTOR, disk)) return [...consumers];
  const spareBytes = disk.freeBytes - SHORT_FACTOR * disk.requiredBytes;
  let largerCount = consumers.filter(({ isRunning }) => isRunning).length;
  let smallerBytes = 0;
  return consumers
    .toSorted((a, b) => a.usedBytes - b.usedBytes)
    .filter(({ usedBytes, isRunning, isStopped }) => {
      if (isRunning) largerCount--;
      // Branches that write at the same time share the room. Each other one counts with at most this one's use, so
      // that a heavy writer does not stop a light one.
      const neededBytes = smallerBytes + usedBytes * (1 + largerCount);
      if (isRunning) smallerBytes += usedBytes;
      return spareBytes < neededBytes + (isStopped ? Math.min(usedBytes, RESUME_SHARE * disk.requiredBytes) : 0);
    });
}
