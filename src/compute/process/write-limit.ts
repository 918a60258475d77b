/**
 * The file through which the agent restricts a compute's writes. The shim enforces it (shim/wal/disk.c), so SQL cannot
 * lift it. Writes then fail with SQLSTATE 53100, while reads, DROP and TRUNCATE work. No file means no limit.
 *
 *   <socket directory>/write-limit   three lines: the condition, the error's message, and its hint
 *
 * The file is beside the compute's socket, because that is usually not on the disk that is filling up.
 */
import { chmodSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

export interface WriteLimit {
  /** `short` applies only while a disk has less than `SHORT_FACTOR` times its required space free. */
  readonly when: 'always' | 'short';
  /** One line each, of at most 400 bytes. */
  readonly message: string;
  readonly hint: string;
}

export function writeLimitFileOf(socketDir: string): string {
  return join(socketDir, 'write-limit');
}

/** Replaces or removes the limit. It takes effect within 10 ms. */
export function setWriteLimit(socketDir: string, limit: WriteLimit | undefined): void {
  const path = writeLimitFileOf(socketDir);
  if (limit === undefined) return rmSync(path, { force: true });
  rmSync(`${path}.new`, { force: true });
  writeFileSync(`${path}.new`, `${limit.when}\n${limit.message}\n${limit.hint}\n`, { flag: 'wx' });
  chmodSync(`${path}.new`, 0o644); // Postgres can run as another user, and must read the file under any umask.
  renameSync(`${path}.new`, path);
}
