/**
 * Size-limited log files. A file that grows too large is truncated. Its contents first replace those of a second file,
 * whose name ends in OLD_LINES.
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

const retained = new Set<string>();
const checks = new SingleRun(lookAtAll, () => false);
let timer: NodeJS.Timeout | undefined;

/** Opens a log file for a process to append to, and starts limiting its size. */
export function openLogFile(path: string): number {
  limitLogSize(path);
  return openSync(path, 'a', 0o600);
}

/** Limits the file's size for as long as this process runs and the file exists. */
export function limitLogSize(path: string): void {
  timer ??= setInterval(() => checks.start(), INTERVAL_MS).unref();
  retained.add(path);
}

async function lookAtAll(): Promise<void> {
  for (const path of retained) {
    await rotateIfLarge(path).catch((error: NodeJS.ErrnoException) => {
      // Stop watching a deleted log file. After any other error, the next check retries.
      if (error.code === 'ENOENT') retained.delete(path);
    });
  }
}

/** Rotates a log that exceeds `largestBytes`, and keeps at most twice that amount. On a full disk, it keeps nothing. */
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
