/**
 * Chooses where tests keep their temporary files. It prefers /dev/shm, because creating and deleting the thousands of
 * files of a Postgres data directory costs much less CPU there than on a disk. Tests about durability, file systems or
 * memory always use the real disk.
 */
import { readFileSync, statfsSync } from 'node:fs';
import { tmpdir } from 'node:os';

const MEMORY = '/dev/shm';
const FREE_BYTES_MIN = 6 * 2 ** 30;
const DIRECTORIES_ON_DISK = /\/(base|storage|safekeeper|object-store|store|remote|pgdata|shim|wal)\//;
const FILES_ON_DISK = /\/(backup|compute-size|memory-limit|shared-memory)/;

/** Returns /dev/shm if it is large enough and allows execution, or else the usual temporary directory. */
export function scratchParent(): string {
  const options = /^\S+ \/dev\/shm tmpfs (\S+)/m.exec(readFileSync('/proc/mounts', 'utf8'))?.[1];
  if (options === undefined || options.includes('noexec') || process.env['TMPDIR'] !== undefined) return tmpdir();
  const { bavail, bsize } = statfsSync(MEMORY);
  return bavail * bsize >= FREE_BYTES_MIN ? MEMORY : tmpdir();
}

export function needsDisk(file: string): boolean {
  return DIRECTORIES_ON_DISK.test(file) || FILES_ON_DISK.test(file);
}
