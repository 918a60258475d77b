/**
 * `--sync-delay MS`: adds latency to every disk flush of both systems (slow-disk.c), like a cloud disk. Commit latency
 * then depends less on this machine's CPUs.
 */
import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/**
 * Compiles slow-disk.c, which delays each disk flush by `delayMs`. Returns the environment variables that load it into
 * a process.
 */
export function slowDisk(delayMs: number): Readonly<Record<string, string>> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-slow-disk-'));
  process.once('exit', () => rmSync(directory, { recursive: true, force: true }));
  // Make the directory accessible to all users, because Postgres runs as another user and must load the library from
  // it.
  chmodSync(directory, 0o755);
  const library = join(directory, 'slow-disk.so');
  const source = join(import.meta.dirname, 'slow-disk.c');
  execFileSync(process.env['CC'] ?? 'cc', ['-shared', '-fPIC', '-O1', '-o', library, source, '-ldl']);
  return { LD_PRELOAD: library, STRATA_SLOW_DISK: library, STRATA_SYNC_DELAY_US: String(Math.round(delayMs * 1000)) };
}
