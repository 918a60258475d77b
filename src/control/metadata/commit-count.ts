/**
 * The last known commit count of a metadata database in Postgres, stored as a decimal number in a file of the data
 * directory. A database with a lower count was restored to an earlier time, or is a stale copy.
 *
 * The file is overwritten in place after each commit, without fsync, so it survives a process crash. After a machine
 * crash, the count may be too low or missing, but never too high.
 */
import { constants, openSync, readFileSync, writeSync } from 'node:fs';

/** The number of digits of the largest safe integer. */
const DIGIT_COUNT = 16;

export class CommitCount {
  readonly #path: string;
  #file: number | undefined;

  constructor(path: string) {
    this.#path = path;
  }

  read(): number {
    try {
      return Number(readFileSync(this.#path, 'latin1')) || 0;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return 0;
      throw error;
    }
  }

  /**
   * Writes the metadata database's commit count to its local file. Ignores errors, so that a full disk cannot fail a
   * transaction that has already committed.
   */
  write(count: number): void {
    try {
      this.#file ??= openSync(this.#path, constants.O_WRONLY | constants.O_CREAT, 0o600);
      writeSync(this.#file, `${String(count).padStart(DIGIT_COUNT, '0')}\n`, 0);
    } catch {
      // Ignore a failed write. The file then has too low a commit count, which is safe: a metadata database is rejected
      // only if its count is below the file's.
    }
  }
}
