/**
 * Disk space that Strata holds back, because freeing space needs some: a deletion writes metadata and tombstones first.
 *
 * The reserve is the directory `reserve/` in the data directory, with 128 files of 128 KiB. Many small files hold
 * inodes too. They are released on demand and only as needed, so a program that keeps filling the disk cannot take
 * the whole reserve at once.
 */
import { randomBytes } from 'node:crypto';
import { readdirSync, unlinkSync } from 'node:fs';
import { mkdir, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import pRetry from 'p-retry';
import { isDiskFull, readDiskSpace } from './disk-space.ts';

export interface Room {
  readonly bytes: number;
  readonly inodes: number;
}

const PIECE_BYTES = 128 * 1024;
const PIECE_COUNT = 128;
/** The default amount of reserved disk space to release: enough for one deletion, or for a few SQLite transactions. */
const STEP: Room = { bytes: 512 * 1024, inodes: 16 };
const TOP_UP_INTERVAL_MS = 1_000;
const MAX_ATTEMPTS = 4;

export class DiskReserve {
  readonly #dataDirectory: string;
  readonly #directory: string;
  #isComplete = false;

  constructor(dataDirectory: string) {
    this.#dataDirectory = dataDirectory;
    this.#directory = join(dataDirectory, 'reserve');
  }

  /**
   * Deletes the placeholder files that reserve disk space, until the disk has the free bytes and inodes given in
   * `wanted`.
   */
  makeRoom(wanted: Room = STEP): void {
    const { freeBytes, freeInodes } = readDiskSpace(this.#dataDirectory);
    const count = Math.max(Math.ceil((wanted.bytes - freeBytes) / PIECE_BYTES), wanted.inodes - freeInodes);
    if (count > 0) this.release(count);
  }

  /** Releases some reserved disk space after a write has failed. Returns false if none is left. */
  release(pieceCount = 1): boolean {
    this.#isComplete = false;
    try {
      const names = readdirSync(this.#directory).slice(0, pieceCount);
      for (const name of names) unlinkSync(join(this.#directory, name));
      return names.length > 0;
    } catch {
      return false; // There is no reserved disk space to release, because the reserve's directory does not exist yet.
    }
  }

  /**
   * Runs `work`, and releases reserved disk space to make room for it. Other writers can take the released space first.
   * If `work` fails on a full disk, more is released and `work` is retried, so it must be idempotent.
   */
  async withRoom<T>(work: () => Promise<T>): Promise<T> {
    const timer = setInterval(() => this.makeRoom(), TOP_UP_INTERVAL_MS).unref();
    try {
      this.makeRoom();
      return await pRetry(() => work(), {
        retries: MAX_ATTEMPTS - 1,
        minTimeout: 0,
        shouldRetry: ({ error }) => isDiskFull(error) && this.release(STEP.bytes / PIECE_BYTES),
      });
    } finally {
      clearInterval(timer);
    }
  }

  /** Recreates the missing files that reserve disk space, as far as the disk has room. Calls must not overlap. */
  async refill(): Promise<void> {
    const hasRoom = (): boolean => readDiskSpace(this.#dataDirectory).level !== 'exhausted';
    if (this.#isComplete || !hasRoom()) return;
    await mkdir(this.#directory, { mode: 0o700 }).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'EEXIST') throw error;
    });
    const present = new Set(readdirSync(this.#directory));
    // Fill the reserve files with random bytes, because a compressing file system would allocate no space for zeros.
    const content = randomBytes(PIECE_BYTES);
    for (let index = 0; index < PIECE_COUNT && hasRoom(); index++) {
      if (present.has(String(index))) continue;
      const path = join(this.#directory, String(index));
      await writeFile(path, content, { mode: 0o600 }).catch(async (error: unknown) => {
        await rm(path, { force: true });
        throw error;
      });
    }
    this.#isComplete = readdirSync(this.#directory).length >= PIECE_COUNT;
  }
}
