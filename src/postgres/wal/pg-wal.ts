/**
 * Reads complete records from the `pg_wal` of a Postgres that is not trusted. That Postgres can rewrite, truncate,
 * recycle or replace its files at any time.
 *
 * Invariants:
 * - Only regular files in `<instance>/data/pg_wal` are read. No symbolic link below the instance is followed, and no
 *   call waits for a FIFO.
 * - Records are verified in this process's memory (reader.ts), and the caller gets that very memory.
 * - An I/O error is never mistaken for the end of the WAL.
 */
import { closeSync, constants, fstatSync, openSync, read, readlinkSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { StrataError } from '../../base/errors.ts';
import { SpareBuffers } from '../../base/spare-buffers.ts';
import { formatLsn, type Lsn, segmentOffset, skipPageHeader, WAL_SEGMENT_SIZE, walFileName } from '../lsn.ts';
import type { PgVersion } from '../version.ts';
import { WalError } from './error.ts';
import { WAL_TIMELINE_ID } from './page-header.ts';
import { WalReader } from './reader.ts';
import { MAX_RECORD_SIZE } from './record.ts';

export interface PgWalRange {
  /** The directory that contains Postgres' `data`. Postgres must be unable to replace it. */
  readonly instanceDir: string;
  /** The end of a record. */
  readonly fromLsn: Lsn;
  /** The start of that record, if it is known. */
  readonly prevLsn?: Lsn | undefined;
  /** Nothing is read beyond this LSN, which may lie inside a record. */
  readonly untilLsn: Lsn;
}

export interface PgWalProgress {
  /** All records that end at or before this LSN have been read. */
  readonly readLsn: Lsn;
  /** The start of the last record that was read, if there was one. */
  readonly lastRecordStart?: Lsn | undefined;
  /** Says why no valid record follows `readLsn`. For a stopped Postgres, that is the end of its WAL. */
  readonly damage?: string;
}

/** Complete, verified records. Disposing of the object gives up their memory. */
export interface PgWalRecords extends Disposable {
  readonly chunks: readonly Buffer[];
  readonly progress: PgWalProgress;
}

/** One call reads at most this much, unless its first record is larger. */
const windows = new SpareBuffers(8 * 1024 * 1024);
/** WAL is verified in slices, while it is in the CPU's cache, and other work runs in between. */
const SLICE_BYTES = 1024 * 1024;
const SMALL_BYTES = 64 * 1024;
/** More than any record takes, with its page headers. It bounds the memory for a series of abandoned records. */
const SPAN_BYTES_MAX = MAX_RECORD_SIZE + 2 * WAL_SEGMENT_SIZE;
const OPEN_FLAGS = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK | constants.O_NOCTTY;

const readAt = promisify(read);

/** Reads the next records of the range. Throws `conflict` if a segment is not a regular file in `pg_wal`. */
export async function readPgWal(range: PgWalRange, version: PgVersion): Promise<PgWalRecords> {
  const { instanceDir, fromLsn, prevLsn, untilLsn } = range;
  const reader = new WalReader(fromLsn, version, prevLsn === undefined ? {} : { prevLsn });
  const isSmall = untilLsn - fromLsn <= SMALL_BYTES;
  const first = isSmall ? Buffer.allocUnsafe(Math.max(0, untilLsn - fromLsn)) : windows.take();
  const filled = [first];
  using files = new SegmentFiles(instanceDir);
  let progress: PgWalProgress = { readLsn: untilLsn };
  try {
    for (let lsn = fromLsn; lsn < untilLsn; lsn = reader.pushLsn) {
      const at = (lsn - fromLsn) % windows.sizeBytes;
      if (at === 0 && lsn > fromLsn) {
        if (reader.position > fromLsn) progress = { readLsn: lsn };
        // A huge record is read only once it can be complete.
        if (reader.position > fromLsn || firstRecordLength(first, fromLsn) > untilLsn - fromLsn) break;
        if (lsn - fromLsn > SPAN_BYTES_MAX) throw new WalError(fromLsn, 'no record ends');
        filled.push(Buffer.allocUnsafeSlow(windows.sizeBytes));
      }
      const slice = filled.at(-1)!.subarray(at, at + Math.min(SLICE_BYTES, untilLsn - lsn));
      reader.push(lsn, await files.read(lsn, slice));
      reader.skipAll();
    }
  } catch (error) {
    if (!(error instanceof WalError)) throw error;
    progress = { readLsn: reader.position, damage: error.message };
  }
  const chunks = filled
    .map((window, index) => window.subarray(0, Math.max(0, reader.position - fromLsn - index * windows.sizeBytes)))
    .filter((chunk) => chunk.length > 0);
  const { lastRecordStart } = reader;
  return {
    chunks,
    progress: { ...progress, lastRecordStart },
    [Symbol.dispose]: () => void (isSmall || windows.give(first)),
  };
}

function firstRecordLength(bytes: Buffer, lsn: Lsn): number {
  return bytes.readUInt32LE(skipPageHeader(lsn) - lsn);
}

/** Reads segments, with at most one file open. */
class SegmentFiles implements Disposable {
  readonly #instanceDir: string;
  #file: { readonly name: string; readonly fd: number } | undefined;

  constructor(instanceDir: string) {
    this.#instanceDir = instanceDir;
  }

  /** Fills the start of `memory` with at least one byte from `lsn` on. Throws a `WalError` if no file has that byte. */
  async read(lsn: Lsn, memory: Buffer): Promise<Buffer> {
    const name = walFileName(WAL_TIMELINE_ID, lsn);
    if (this.#file?.name !== name) {
      this[Symbol.dispose]();
      this.#file = { name, fd: this.#open(name, lsn) };
    }
    const length = Math.min(memory.length, WAL_SEGMENT_SIZE - segmentOffset(lsn));
    const { bytesRead } = await readAt(this.#file.fd, memory, 0, length, segmentOffset(lsn));
    if (bytesRead === 0) throw new WalError(lsn, `segment ${name} ends before ${formatLsn(lsn)}`);
    return memory.subarray(0, bytesRead);
  }

  [Symbol.dispose](): void {
    if (this.#file !== undefined) closeSync(this.#file.fd);
    this.#file = undefined;
  }

  #open(name: string, lsn: Lsn): number {
    const path = join(realpathSync.native(this.#instanceDir), 'data', 'pg_wal', name);
    const rejection = (): Error => new StrataError('conflict', `${path} is not a regular file of that directory`);
    let fd: number;
    try {
      fd = openSync(path, OPEN_FLAGS);
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code === 'ENOENT') throw new WalError(lsn, `segment ${name} is missing`);
      throw code === 'ELOOP' || code === 'ENOTDIR' || code === 'ENXIO' ? rejection() : error;
    }
    try {
      // The kernel's name for the open file differs if a directory on the path was a link.
      if (!fstatSync(fd).isFile() || readlinkSync(`/proc/self/fd/${fd}`) !== path) throw rejection();
      return fd;
    } catch (error) {
      closeSync(fd);
      throw error;
    }
  }
}
