/**
 * A timeline's WAL on disk: 16 MiB segment files with Postgres' names and format, so that Postgres' tools can read
 * them.
 *
 * A segment is created sparse at its full size, and is zero after the end of the WAL. The first segment usually begins
 * before the timeline does. Its first page, and the page in which the timeline begins, get synthetic headers that mark
 * the preceding bytes as the continuation of an earlier record.
 *
 * Invariants:
 * - When `write` resolves, the bytes are durable. Files are opened with O_DSYNC, so no separate fdatasync is needed.
 *   Zeros are written ahead of a series of small writes, so that most of them do not change the file's block map.
 * - After `recover` and `truncate`, only zeros follow the end of the WAL, durably. Otherwise a stale record could start
 *   exactly where newer WAL ends, and be mistaken for its continuation.
 * - After an error, the caller must not write to the store again.
 * - The caller must not overlap calls of `write`, `recover` and `truncate`.
 */
import { close, constants, fsync, ftruncate, open, writev, writevSync } from 'node:fs';
import { copyFile, open as openHandle, readdir, rename, stat, unlink } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import {
  formatLsn,
  type Lsn,
  pageHeaderSize,
  pageOffset,
  pageStart,
  parseWalFileName,
  segmentOffset,
  segmentStart,
  WAL_SEGMENT_SIZE,
  walFileName,
} from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WAL_TIMELINE_ID, writePageHeader } from '../postgres/wal/page-header.ts';
import { findEndOfWal } from '../postgres/wal/reader.ts';
import { syncDirectory } from '../base/disk/durable-file.ts';
import { counters, histograms } from '../base/metrics.ts';

const openFile = promisify(open);
const closeFile = promisify(close);
const truncateFile = promisify(ftruncate);
const syncFile = promisify(fsync);

/** The suffix of a segment copy that is saved before acknowledged WAL is truncated, for manual recovery. */
const CUT_SUFFIX = '.cut';
/**
 * WAL writes of at least this size count as large. Only smaller writes are followed by zeros that preallocate disk
 * blocks.
 */
const LARGE_WRITE_BYTES = 64 * 1024;
/**
 * Zeros are written only after this many small writes since the last large one. Bulk WAL arrives in bursts that begin
 * and end with a small write, and would overwrite the zeros at once.
 */
export const SMALL_WRITES_MIN = 8;
const ZERO_AHEAD = Buffer.alloc(256 * 1024);
/** The most buffers in one writev call (IOV_MAX is 1024). */
const MAX_BUFFERS = 512;
const FIRST_SCAN_BYTES = 64 * 1024;
const SCAN_BYTES = 1024 * 1024;

const writeTimes = histograms(
  'strata_wal_write_duration_seconds',
  'Time that safekeepers take to write WAL durably',
).of();
const writtenBytes = counters(
  'strata_wal_written_bytes_total',
  'Bytes of WAL that safekeepers have written durably',
).of();

/**
 * The directory of the timeline whose WAL this process wrote last. It is used to guess whether only one timeline is
 * active.
 *
 * A lone timeline can write synchronously on the main thread, because that delays no other timeline. This saves a round
 * trip to the thread pool, which takes about half as long as a flush of a fast disk.
 */
let lastWriter: string | undefined;
/**
 * After a write slower than this, the next write uses the thread pool, so that a stuck disk does not block the event
 * loop.
 */
const SLOW_WRITE_MS = 20;

export function segmentPath(directory: string, lsn: Lsn): string {
  return join(directory, walFileName(WAL_TIMELINE_ID, lsn));
}

export class WalStore {
  readonly #directory: string;
  readonly #identity: TimelineIdentity;
  readonly #logStartLsn: Lsn;
  /** The file descriptor of the segment that is being written. */
  #file: number | undefined;
  #fileStart: Lsn = 0;
  #zeroedLsn: Lsn = 0;
  /** The number of small writes that remain before zeros are written again. */
  #unzeroedCount = 0;
  #isDiskSlow = false;

  /**
   * `logStartLsn` is the LSN at which this safekeeper's copy of the WAL begins. It is the timeline's start, or later if
   * the copy was created without the oldest WAL.
   */
  constructor(directory: string, identity: TimelineIdentity, logStartLsn = identity.startLsn) {
    this.#directory = directory;
    this.#identity = identity;
    this.#logStartLsn = logStartLsn;
  }

  /**
   * Creates the first segment, with the page headers that precede the log's start. The contents are durable when this
   * resolves. The caller must fsync the directory.
   */
  async create(): Promise<void> {
    const startLsn = this.#logStartLsn;
    // If the WAL starts at a segment boundary, its first bytes are a page header. No synthetic header is needed, so
    // there is nothing to create.
    if (segmentOffset(startLsn) === 0) return;
    const handle = await openHandle(segmentPath(this.#directory, startLsn), 'w', 0o600);
    try {
      // Leave the file sparse between the WAL page headers. Otherwise a branch that starts late in its segment would
      // use megabytes of zeros.
      for (const { offset, bytes } of firstPageHeaders(this.#identity, startLsn)) {
        await handle.write(bytes, 0, bytes.length, offset);
      }
      await handle.truncate(WAL_SEGMENT_SIZE);
      await handle.sync();
    } finally {
      await handle.close();
    }
  }

  /**
   * Finds the end of the WAL after a restart. Scans from `commitLsn` to the end of the last complete record, and
   * returns that LSN. Makes the WAL before it durable, and truncates the rest. Throws if the WAL before `commitLsn` is
   * missing.
   *
   * `isLoss` returns true if ending the WAL at the given LSN loses acknowledged WAL. The segments to be truncated are
   * then first saved as `.cut` copies. The copies remain until a later recovery finds no loss.
   */
  async recover(commitLsn: Lsn, isLoss: (endLsn: Lsn) => boolean = () => false): Promise<Lsn> {
    const { pgVersion } = this.#identity;
    if (commitLsn > this.#logStartLsn && (await this.#segmentSize(commitLsn - 1)) !== WAL_SEGMENT_SIZE) {
      throw new Error(`the WAL before the commit LSN ${formatLsn(commitLsn)} is not in ${this.#directory}`);
    }
    const { endLsn } = await findEndOfWal(commitLsn, toPgVersion(pgVersion), this.#chunks(commitLsn));
    for (let lsn = segmentStart(commitLsn); lsn < segmentStart(endLsn); lsn += WAL_SEGMENT_SIZE) {
      const handle = await openHandle(segmentPath(this.#directory, lsn), 'r+');
      await handle.sync().finally(() => handle.close());
    }
    if (isLoss(endLsn)) await this.#keepCut(endLsn);
    else await this.#removeCut();
    await this.truncate(endLsn);
    return endLsn;
  }

  /**
   * Saves copies of the WAL segments that are about to be truncated, for manual recovery. An existing copy is never
   * overwritten, because an earlier attempt may already have truncated the original.
   */
  async #keepCut(endLsn: Lsn): Promise<void> {
    const segments = await this.#segments();
    for (const start of segments.filter((each) => each + WAL_SEGMENT_SIZE > endLsn)) {
      const path = segmentPath(this.#directory, start);
      const [partial, copy] = [`${path}${CUT_SUFFIX}.partial`, `${path}${CUT_SUFFIX}`];
      if ((await stat(copy).catch(() => undefined)) !== undefined) continue;
      await copyFile(path, partial, constants.COPYFILE_FICLONE);
      const handle = await openHandle(partial, 'r+');
      await handle.sync().finally(() => handle.close());
      await rename(partial, copy);
    }
    await syncDirectory(this.#directory);
  }

  async #removeCut(): Promise<void> {
    for (const name of (await readdir(this.#directory)).filter((each) => each.includes(CUT_SUFFIX)))
      await unlink(join(this.#directory, name));
  }

  /**
   * Durably writes the chunks one after another, starting at `lsn`. Returns undefined if the write has completed
   * synchronously. Otherwise, returns a promise that resolves once it is durable.
   */
  write(lsn: Lsn, chunks: readonly Buffer[]): Promise<void> | undefined {
    let bytes = 0;
    for (const chunk of chunks) bytes += chunk.length;
    const isHere = this.#file !== undefined && this.#fileStart === segmentStart(lsn);
    if (!isHere || bytes > this.#fileStart + WAL_SEGMENT_SIZE - lsn || !this.#mayBlock(chunks, bytes)) {
      return this.#writeParts(lsn, chunks);
    }
    return this.#writeNow(lsn, chunks, bytes);
  }

  async #writeParts(lsn: Lsn, chunks: readonly Buffer[]): Promise<void> {
    let at = lsn;
    let part: Buffer[] = [];
    let partBytes = 0;
    for (let chunk of chunks) {
      for (;;) {
        const room = WAL_SEGMENT_SIZE - segmentOffset(at) - partBytes;
        if (chunk.length < room) break;
        part.push(chunk.subarray(0, room));
        await this.#writePart(at, part, partBytes + room);
        at += partBytes + room;
        chunk = chunk.subarray(room);
        part = [];
        partBytes = 0;
      }
      if (chunk.length === 0) continue;
      part.push(chunk);
      partBytes += chunk.length;
    }
    if (partBytes > 0) await this.#writePart(at, part, partBytes);
  }

  /** Durably truncates the WAL at `lsn`. */
  async truncate(lsn: Lsn): Promise<void> {
    await this.release();
    const segments = (await this.#segments()).filter((start) => start >= lsn).reverse();
    for (const start of segments) await unlink(segmentPath(this.#directory, start));
    await syncDirectory(this.#directory);
    if (segmentOffset(lsn) === 0) return;
    const file = await this.#segment(lsn);
    await truncateFile(file, segmentOffset(lsn));
    await truncateFile(file, WAL_SEGMENT_SIZE);
    await syncFile(file);
    this.#zeroedLsn = 0;
  }

  /**
   * Durably writes WAL that was copied from elsewhere, while this safekeeper's copy of the WAL is being rebuilt. The
   * first call must start at a segment boundary or at `logStartLsn`.
   */
  async fill(lsn: Lsn, bytes: Buffer): Promise<void> {
    await this.write(lsn, [bytes]);
    await this.release();
    await syncDirectory(this.#directory);
  }

  /** Closes the open segment, if any. The next write reopens it. */
  async release(): Promise<void> {
    const file = this.#file;
    this.#file = undefined;
    if (file !== undefined) await closeFile(file);
  }

  /** Durably deletes all segments. */
  async remove(): Promise<void> {
    await this.release();
    await this.#removeCut();
    for (const start of await this.#segments()) await unlink(segmentPath(this.#directory, start));
    await syncDirectory(this.#directory);
  }

  /** Writes buffers that lie within one segment. */
  async #writePart(lsn: Lsn, buffers: readonly Buffer[], bytes: number): Promise<void> {
    const file =
      this.#file !== undefined && this.#fileStart === segmentStart(lsn) ? this.#file : await this.#segment(lsn);
    if (this.#mayBlock(buffers, bytes)) {
      await this.#writeNow(lsn, buffers, bytes);
      return;
    }
    lastWriter = this.#directory;
    const startedAtMs = performance.now();
    await writeFully(file, this.#withZeroes(lsn, buffers, bytes), segmentOffset(lsn));
    this.#written(startedAtMs, bytes);
  }

  /**
   * Returns true if the write may block the main thread: it is small, the disk is fast, and no other timeline is
   * writing.
   */
  #mayBlock(buffers: readonly Buffer[], bytes: number): boolean {
    const isAlone = lastWriter === this.#directory;
    return isAlone && !this.#isDiskSlow && bytes < LARGE_WRITE_BYTES && buffers.length < MAX_BUFFERS;
  }

  /** Writes synchronously to the open segment. */
  #writeNow(lsn: Lsn, buffers: readonly Buffer[], bytes: number): Promise<void> | undefined {
    const startedAtMs = performance.now();
    const written = writevSync(this.#file!, this.#withZeroes(lsn, buffers, bytes), segmentOffset(lsn));
    // A nearly full disk does a short write. Writing the remainder then reports the error.
    if (written < bytes) return writeFully(this.#file!, withoutFirst(buffers, written), segmentOffset(lsn) + written);
    this.#written(startedAtMs, bytes);
    return undefined;
  }

  #written(startedAtMs: number, bytes: number): void {
    const tookMs = performance.now() - startedAtMs;
    this.#isDiskSlow = tookMs > SLOW_WRITE_MS;
    writeTimes.observe(tookMs / 1000);
    writtenBytes.value += bytes;
  }

  /** Returns the buffers of a small write, followed by zeros if the space after them has not been preallocated yet. */
  #withZeroes(lsn: Lsn, buffers: readonly Buffer[], bytes: number): readonly Buffer[] {
    const endLsn = lsn + bytes;
    this.#unzeroedCount = bytes >= LARGE_WRITE_BYTES ? SMALL_WRITES_MIN : Math.max(0, this.#unzeroedCount - 1);
    if (endLsn <= this.#zeroedLsn || this.#unzeroedCount > 0) return buffers;
    const zeroes = ZERO_AHEAD.subarray(0, Math.min(ZERO_AHEAD.length, this.#fileStart + WAL_SEGMENT_SIZE - endLsn));
    this.#zeroedLsn = endLsn + zeroes.length;
    return zeroes.length > 0 ? [...buffers, zeroes] : buffers;
  }

  /** Opens the segment that contains `lsn`, and creates it if necessary. */
  async #segment(lsn: Lsn): Promise<number> {
    await this.release();
    const path = segmentPath(this.#directory, lsn);
    const { O_RDWR, O_CREAT, O_DSYNC } = constants;
    const isNew = (await this.#segmentSize(lsn)) === undefined;
    const file = await openFile(path, O_RDWR | O_CREAT | O_DSYNC, 0o600);
    this.#file = file;
    this.#fileStart = segmentStart(lsn);
    this.#zeroedLsn = 0;
    if (isNew) {
      await truncateFile(file, WAL_SEGMENT_SIZE);
      await syncFile(file);
      await syncDirectory(this.#directory);
    }
    return file;
  }

  async *#chunks(fromLsn: Lsn): AsyncGenerator<Buffer, void, void> {
    let lsn = fromLsn;
    let size = FIRST_SCAN_BYTES;
    while ((await this.#segmentSize(lsn)) !== undefined) {
      const handle = await openHandle(segmentPath(this.#directory, lsn), 'r');
      try {
        const endLsn = segmentStart(lsn) + WAL_SEGMENT_SIZE;
        while (lsn < endLsn) {
          const buffer = Buffer.allocUnsafe(Math.min(size, endLsn - lsn));
          const { bytesRead } = await handle.read(buffer, 0, buffer.length, segmentOffset(lsn));
          if (bytesRead === 0) return;
          lsn += bytesRead;
          size = SCAN_BYTES;
          yield buffer.subarray(0, bytesRead);
        }
      } finally {
        await handle.close();
      }
    }
  }

  async #segmentSize(lsn: Lsn): Promise<number | undefined> {
    try {
      const handle = await openHandle(segmentPath(this.#directory, lsn), 'r');
      return await handle
        .stat()
        .then((status) => status.size)
        .finally(() => handle.close());
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
      throw error;
    }
  }

  /** Returns the start LSNs of the segments on disk, in ascending order. */
  async #segments(): Promise<Lsn[]> {
    const starts: Lsn[] = [];
    for (const name of await readdir(this.#directory)) {
      const segment = parseWalFileName(name);
      if (segment !== undefined) starts.push(segment.startLsn);
    }
    return starts.sort((a, b) => a - b);
  }
}

/**
 * Returns filler for the part of the first WAL segment that precedes `startLsn`, where the WAL begins. The filler is
 * zeros, except for the headers of the segment's first page and of the page that contains `startLsn`.
 */
export function firstSegmentHead(identity: TimelineIdentity, startLsn: Lsn): Buffer {
  const head = Buffer.alloc(segmentOffset(startLsn));
  for (const { offset, bytes } of firstPageHeaders(identity, startLsn)) bytes.copy(head, offset);
  return head;
}

function firstPageHeaders(
  { pgVersion, systemId }: TimelineIdentity,
  startLsn: Lsn,
): { readonly offset: number; readonly bytes: Buffer }[] {
  const pages = new Set([segmentStart(startLsn), pageStart(startLsn)]);
  pages.delete(startLsn);
  return Array.from(pages, (pageLsn) => {
    const size = pageHeaderSize(pageLsn);
    const bytes = Buffer.alloc(size);
    const remaining = pageLsn === pageStart(startLsn) ? pageOffset(startLsn) - size : 0;
    const version = toPgVersion(pgVersion);
    writePageHeader(bytes, 0, { pageLsn, remaining, systemId: BigInt(systemId), version });
    return { offset: segmentOffset(pageLsn), bytes };
  });
}

/**
 * Reads WAL segments for one reader, with at most one file open. The caller must know that the requested WAL exists.
 */
export class WalFileReader {
  readonly #directory: string;
  #file: { readonly startLsn: Lsn; readonly handle: Awaited<ReturnType<typeof openHandle>> } | undefined;

  constructor(directory: string) {
    this.#directory = directory;
  }

  /**
   * Returns WAL that starts at `lsn`. The result has at least one byte, and does not extend past `endLsn` or the end of
   * the segment. It is at the start of `memory`, if that is given.
   */
  async read(lsn: Lsn, endLsn: Lsn, memory?: Buffer): Promise<Buffer> {
    const length = Math.min(endLsn, segmentStart(lsn) + WAL_SEGMENT_SIZE) - lsn;
    const buffer = memory?.subarray(0, length) ?? Buffer.allocUnsafe(length);
    return buffer.subarray(0, await this.#readInto(buffer, lsn));
  }

  /** Reads all bytes from `lsn` to `endLsn` into the start of `memory`. */
  async readAll(lsn: Lsn, endLsn: Lsn, memory: Buffer = Buffer.allocUnsafe(endLsn - lsn)): Promise<Buffer> {
    const bytes = memory.subarray(0, endLsn - lsn);
    for (let at = 0; at < bytes.length;) at += await this.#readInto(bytes.subarray(at), lsn + at);
    return bytes;
  }

  /** Reads into `buffer`, without crossing the end of the segment. Returns the number of bytes read, at least one. */
  async #readInto(buffer: Buffer, lsn: Lsn): Promise<number> {
    const startLsn = segmentStart(lsn);
    if (this.#file?.startLsn !== startLsn) {
      await this.close();
      this.#file = { startLsn, handle: await openHandle(segmentPath(this.#directory, lsn), 'r') };
    }
    const length = Math.min(buffer.length, startLsn + WAL_SEGMENT_SIZE - lsn);
    const { bytesRead } = await this.#file.handle.read(buffer, 0, length, segmentOffset(lsn));
    if (bytesRead === 0) throw new Error(`${segmentPath(this.#directory, lsn)} ends before ${formatLsn(lsn)}`);
    return bytesRead;
  }

  async close(): Promise<void> {
    const file = this.#file;
    this.#file = undefined;
    await file?.handle.close();
  }
}

async function writeFully(file: number, buffers: readonly Buffer[], position: number): Promise<void> {
  let left = [...buffers];
  let at = position;
  while (left.length > 0) {
    const written = await writeOnce(file, left.slice(0, MAX_BUFFERS), at);
    at += written;
    left = withoutFirst(left, written);
  }
}

function withoutFirst(buffers: readonly Buffer[], bytes: number): Buffer[] {
  let done = 0;
  while (done < buffers.length && bytes >= buffers[done]!.length) bytes -= buffers[done++]!.length;
  const left = buffers.slice(done);
  if (bytes > 0) left[0] = left[0]!.subarray(bytes);
  return left;
}

function writeOnce(file: number, buffers: readonly Buffer[], position: number): Promise<number> {
  return new Promise((resolve, reject) => {
    writev(file, buffers, position, (error, written) => (error === null ? resolve(written) : reject(error)));
  });
}
