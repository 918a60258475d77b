/**
 * Restricts a directory to one process, with a lock that the kernel releases however its holder dies. Node has no file
 * locks, so this uses SQLite's exclusive lock (fcntl) on `<directory>/lock`.
 */
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import pRetry from 'p-retry';
import { StrataError } from '../errors.ts';

export interface DirectoryLock {
  /** The lock file's path. */
  readonly path: string;
  release(): void;
}

export const LOCK_FILE_NAME = 'lock';
const RETRY_MS = 50;

/**
 * Locks the directory for this process. If another process holds the lock, waits up to `waitMs`, because that process
 * may be stopping. Then throws `conflict`.
 */
export async function lockDirectory(directory: string, waitMs: number): Promise<DirectoryLock> {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const path = join(directory, LOCK_FILE_NAME);
  const deadline = performance.now() + waitMs;
  const lock = (): DirectoryLock => {
    const database = new DatabaseSync(path);
    try {
      database.exec('PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE;');
      return { path, release: () => database.close() };
    } catch (error) {
      database.close();
      const isBusy = error instanceof Error && /locked|busy/i.test(error.message);
      throw isBusy ? new StrataError('conflict', `${directory} is in use by another process`, { cause: error }) : error;
    }
  };
  return pRetry(lock, {
    retries: Infinity,
    minTimeout: RETRY_MS,
    factor: 1,
    shouldRetry: ({ error }) => error instanceof StrataError && performance.now() < deadline,
  });
}
