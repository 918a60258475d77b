/**
 * Size-limited log files. When a log file grows too large, its contents are copied to a second file and it is
 * truncated. The second file's name ends in OLD_LINES, and its previous contents are overwritten.
 *
 * The file is truncated in place rather than renamed, because its writers keep it open. All writers append.
 */
import {
  appendFileSync,
  closeSync,
  createReadStream,
  createWriteStream,
  openSync,
  readSync,
  rmSync,
  statSync,
  truncateSync,
} from 'node:fs';
import { stat } from 'node:fs/promises';
import { pipeline } from 'node:stream/promises';
import { SingleRun } from './concurrency/single-run.ts';

export const OLD_LINES = '.old';

const LARGEST_BYTES = 16 * 1024 ** 2;
const INTERVAL_MS = 10_000;

/** The number of writers of each log file whose size is checked. */
const retained = new Map<string, number>();
const checks = new SingleRun(lookAtAll, () => false);
let timer: NodeJS.Timeout | undefined;

/** Opens a log file for a process to append to, and starts limiting its size. */
export function openLogFile(path: string): number {
  limitLogSize(path);
  return openSync(path, 'a', 0o600);
}

/**
 * Registers a log file for a periodic check that rotates it when it is too large. The checks continue until this
 * process exits, the file is deleted, or all its writers have released it.
 */
export function limitLogSize(path: string): void {
  timer ??= setInterval(() => checks.start(), INTERVAL_MS).unref();
  retained.set(path, (retained.get(path) ?? 0) + 1);
}

/** Call when a writer of the log file has exited. A file without writers is checked once more. */
export function releaseLogFile(path: string): void {
  const count = retained.get(path) ?? 0;
  if (count > 0) retained.set(path, count - 1);
}

async function lookAtAll(): Promise<void> {
  for (const [path, writerCount] of retained) {
    if (writerCount === 0) retained.delete(path);
    await rotateIfLarge(path).catch((error: NodeJS.ErrnoException) => {
      // Stop watching a deleted log file. After any other error, the next check of the file retries.
      if (error.code === 'ENOENT') retained.delete(path);
    });
  }
}

/**
 * Rotates a log file if it exceeds `largestBytes`. Copies up to the last 2 × `largestBytes` bytes to a second file,
 * whose name ends in OLD_LINES, and then empties the log file. If the disk is too full for the copy, all lines are
 * discarded.
 */
export async function rotateIfLarge(path: string, largestBytes = LARGEST_BYTES): Promise<void> {
  const { size } = await stat(path);
  if (size <= largestBytes) return;
  try {
    await copyToOld(path, Math.max(0, size - 2 * largestBytes));
  } catch (error) {
    if (!['ENOSPC', 'EDQUOT'].includes((error as NodeJS.ErrnoException).code ?? '')) throw error;
    rmSync(path + OLD_LINES, { force: true });
  }
  truncateSync(path);
}

async function copyToOld(path: string, start: number): Promise<void> {
  // Copy asynchronously, so that the event loop is not blocked.
  await pipeline(createReadStream(path, { start }), createWriteStream(path + OLD_LINES, { mode: 0o600 }));
  const file = openSync(path, 'r');
  try {
    // Also copy the lines that were appended to the log file during its rotation. Only lines written in the
    // microseconds between the last read and the truncation are lost.
    const buffer = Buffer.alloc(64 * 1024);
    for (let position = start + statSync(path + OLD_LINES).size; ;) {
      const length = readSync(file, buffer, 0, buffer.length, position);
      if (length === 0) break;
      appendFileSync(path + OLD_LINES, buffer.subarray(0, length));
      position += length;
    }
  } finally {
    closeSync(file);
  }
}
