/**
 * A partly downloaded layer: a sparse file of the layer's size, named `<layer>.pieces`, plus an in-memory map of its
 * filled chunks. A read of a few blocks in a large layer thus need not wait for the whole download.
 *
 * Only this process knows which chunks are filled, so startup removes these files. Chunks have no checksum of their
 * own; the block checksums verify what is read.
 */

import { unlinkSync } from 'node:fs';
import { open } from 'node:fs/promises';

export interface ByteRange {
  readonly start: number;
  readonly end: number;
}

const CHUNK_BYTES = 256 * 1024;
const TAIL_BYTES = 128 * 1024;
/** Reads count as sequential once they have needed this many consecutive chunks. */
const SEQUENTIAL_CHUNKS = 3;
const CHUNKS_AHEAD_MAX = 16;

export class PartialLayer {
  readonly path: string;
  readonly #sizeBytes: number;
  readonly #filled: Uint8Array;
  /** The downloads in progress, by the number of each chunk that they will fill. */
  readonly #filling = new Map<number, Promise<boolean>>();
  #presentBytes = 0;

  private constructor(path: string, sizeBytes: number) {
    this.path = path;
    this.#sizeBytes = sizeBytes;
    this.#filled = new Uint8Array(Math.ceil(sizeBytes / CHUNK_BYTES));
  }

  /** Creates the sparse file for a partial download of a layer, with nothing downloaded yet. */
  static async create(layerPath: string, sizeBytes: number): Promise<PartialLayer> {
    const partial = new PartialLayer(`${layerPath}.pieces`, sizeBytes);
    await using file = await open(partial.path, 'w', 0o600);
    await file.truncate(sizeBytes);
    return partial;
  }

  get presentBytes(): number {
    return this.#presentBytes;
  }

  /**
   * Returns the byte range to download before `length` bytes at `offset` of the layer can be read. It runs from the
   * first missing chunk to the last. Returns undefined if no chunk is missing.
   */
  missing(offset: number, length: number): ByteRange | undefined {
    let first: number | undefined;
    let last = 0;
    for (let chunk = Math.floor(offset / CHUNK_BYTES); chunk * CHUNK_BYTES < offset + length; chunk++) {
      if (this.#filled[chunk] !== 0) continue;
      first ??= chunk;
      last = chunk;
    }
    if (first === undefined) return undefined;
    return { start: first * CHUNK_BYTES, end: Math.min(this.#sizeBytes, (last + 1) * CHUNK_BYTES) };
  }

  /**
   * Returns the range that a sequential read will need after `missing`. It is as long as the downloaded range before
   * `missing`, so it doubles with each round trip. It is empty if the reads do not look sequential.
   */
  ahead({ start, end }: ByteRange): ByteRange {
    const isRequested = (chunk: number): boolean => this.#filled[chunk] === 1 || this.#filling.has(chunk);
    let count = 0;
    while (count < CHUNKS_AHEAD_MAX && isRequested(start / CHUNK_BYTES - count - 1)) count++;
    return { start: end, end: count < SEQUENTIAL_CHUNKS ? end : Math.min(this.#sizeBytes, end + count * CHUNK_BYTES) };
  }

  /** The byte range to download first. It has the layer's footer, and usually its index. */
  get tail(): ByteRange {
    const start = Math.max(0, this.#sizeBytes - TAIL_BYTES);
    return { start: start - (start % CHUNK_BYTES), end: this.#sizeBytes };
  }

  /**
   * Makes a byte range present, and returns true. `download` is called concurrently for each part that is neither
   * present nor being downloaded. Returns false if the local file has been removed, such as by eviction.
   */
  async fill({ start, end }: ByteRange, download: (range: ByteRange) => Promise<Buffer>): Promise<boolean> {
    const isWanted = (chunk: number): boolean =>
      chunk * CHUNK_BYTES < end && this.#filled[chunk] === 0 && !this.#filling.has(chunk);
    const pending: Promise<boolean>[] = [];
    for (let first = Math.floor(start / CHUNK_BYTES); first * CHUNK_BYTES < end; first++) {
      const chunks: number[] = [];
      while (isWanted(first + chunks.length)) chunks.push(first + chunks.length);
      if (chunks.length > 0) {
        const rangeEnd = Math.min(this.#sizeBytes, (first + chunks.length) * CHUNK_BYTES);
        const range = { start: first * CHUNK_BYTES, end: rangeEnd };
        const filling = download(range)
          .then((bytes) => this.#store(range, bytes))
          .finally(() => chunks.forEach((chunk) => this.#filling.delete(chunk)));
        for (const chunk of chunks) this.#filling.set(chunk, filling);
      }
      if (this.#filling.has(first)) pending.push(this.#filling.get(first)!);
    }
    return (await Promise.all(pending)).every(Boolean);
  }

  async #store({ start, end }: ByteRange, bytes: Buffer): Promise<boolean> {
    await using file = await open(this.path, 'r+').catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'ENOENT') throw error;
      return undefined;
    });
    if (file === undefined) return false;
    for (let at = 0; at < bytes.length;)
      at += (await file.write(bytes, at, bytes.length - at, start + at)).bytesWritten;
    for (let chunk = start / CHUNK_BYTES; chunk * CHUNK_BYTES < end; chunk++) this.#filled[chunk] = 1;
    this.#presentBytes += end - start;
    return true;
  }

  remove(): void {
    try {
      unlinkSync(this.path);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    }
  }
}
