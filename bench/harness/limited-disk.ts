/**
 * A file system with the default limits of a cloud volume. It is on a loop device, which is throttled in the root
 * cgroup, so that the limits cover all processes and the kernel's writeback. Needs root and cgroup v1.
 */
import { existsSync, writeFileSync } from 'node:fs';
import { onLoopDisk } from './loop-disk.ts';

const THROTTLE = '/sys/fs/cgroup/blkio/blkio.throttle';
/** Reads and writes have a limit each, because the kernel has no common one. */
const LIMITS = { read_bps: 125e6, write_bps: 125e6, read_iops: 3_000, write_iops: 3_000 };
/** Without these options, the kernel would initialize the file system during the measurement. */
const MKFS = ['mkfs.ext4', '-E', 'lazy_itable_init=0,lazy_journal_init=0'] as const;

export const hasLimitedDisk = process.geteuid?.() === 0 && existsSync(`${THROTTLE}.write_bps_device`);

/** Runs `work` while the temporary directory is on such a file system. */
export function onLimitedDisk<T>(work: () => Promise<T>): Promise<T> {
  return onLoopDisk(MKFS, async (deviceNumber) => {
    using cleanup = new DisposableStack();
    for (const [name, limit] of Object.entries(LIMITS)) {
      writeFileSync(`${THROTTLE}.${name}_device`, `${deviceNumber} ${limit}`);
      cleanup.defer(() => writeFileSync(`${THROTTLE}.${name}_device`, `${deviceNumber} 0`));
    }
    return await work();
  });
}
