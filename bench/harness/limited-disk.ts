/**
 * A file system with the default limits of a cloud volume. It is on a loop device, which is throttled in the root
 * cgroup, so that the limits cover all processes and the kernel's writeback. Needs root and cgroup v1.
 */
import { execFileSync } from 'node:child_process';
import { chmodSync, existsSync, mkdirSync, mkdtempDisposableSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const THROTTLE = '/sys/fs/cgroup/blkio/blkio.throttle';
/** Reads and writes have a limit each, because the kernel has no common one. */
const LIMITS = { read_bps: 125e6, write_bps: 125e6, read_iops: 3_000, write_iops: 3_000 };
const SIZE_BYTES = 64 * 2 ** 30;

export const hasLimitedDisk = process.geteuid?.() === 0 && existsSync(`${THROTTLE}.write_bps_device`);

/** Runs `work` while the temporary directory is on such a file system. */
export async function onLimitedDisk<T>(work: () => Promise<T>): Promise<T> {
  using cleanup = new DisposableStack();
  const parent = tmpdir();
  const { path } = cleanup.use(mkdtempDisposableSync(join(parent, 'strata-')));
  const [image, directory] = [join(path, 'image'), join(path, 'd')];
  chmodSync(path, 0o711);
  mkdirSync(directory);
  writeFileSync(image, '');
  truncateSync(image, SIZE_BYTES);
  const device = run('losetup', '--direct-io=on', '--find', '--show', image);
  cleanup.defer(() => run('losetup', '--detach', device));
  // Otherwise the kernel would initialize the file system during the measurement.
  run('mkfs.ext4', '-q', '-E', 'lazy_itable_init=0,lazy_journal_init=0', device);
  run('mount', device, directory);
  cleanup.defer(() => run('umount', '--lazy', directory));
  chmodSync(directory, 0o1777);
  const number = run('findmnt', '-nro', 'MAJ:MIN', directory);
  for (const [name, limit] of Object.entries(LIMITS)) {
    writeFileSync(`${THROTTLE}.${name}_device`, `${number} ${limit}`);
    cleanup.defer(() => writeFileSync(`${THROTTLE}.${name}_device`, `${number} 0`));
  }
  process.env['TMPDIR'] = directory;
  cleanup.defer(() => void (process.env['TMPDIR'] = parent));
  return await work();
}

function run(command: string, ...args: string[]): string {
  return execFileSync(command, args, { encoding: 'utf8' }).trim();
}
