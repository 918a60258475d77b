/** A new file system on a loop device, for benchmarks that need a certain kind of disk. Needs root. */
import { execFileSync } from 'node:child_process';
import { chmodSync, mkdirSync, mkdtempDisposableSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const SIZE_BYTES = 64 * 2 ** 30;

/**
 * Runs `work` while the temporary directory is on a file system that the command `mkfs` has made. `work` gets the major
 * and minor number of the device.
 */
export async function onLoopDisk<T>(
  [mkfs, ...options]: readonly [string, ...string[]],
  work: (deviceNumber: string) => Promise<T>,
): Promise<T> {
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
  run(mkfs, '-q', ...options, device);
  run('mount', device, directory);
  cleanup.defer(() => run('umount', '--lazy', directory));
  chmodSync(directory, 0o1777);
  process.env['TMPDIR'] = directory;
  cleanup.defer(() => void (process.env['TMPDIR'] = parent));
  return await work(run('findmnt', '-nro', 'MAJ:MIN', directory));
}

function run(command: string, ...args: string[]): string {
  return execFileSync(command, args, { encoding: 'utf8' }).trim();
}
