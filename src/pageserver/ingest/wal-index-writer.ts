/** Builds a timeline's WAL index during ingest. The format is in wal-index.ts. */

import type { Lsn } from '../../postgres/lsn.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import { encodeImage } from '../value.ts';
import { WalIndexTail, decodeChunk, walIndexBucket, walIndexChunkKey } from '../timeline/wal-index.ts';
import type { WalIndexChunk } from '../timeline/wal-index.ts';

/**
 * The number of LSN ranges that the first step of the backward search for the last stored chunk of the WAL index
 * covers. Each further step covers twice as many. The WAL index (record boundaries and commit times) has one chunk per
 * fixed range of LSNs.
 */
const FIRST_LOOK_BACK = 64;

export class WalIndexWriter {
  readonly #writer: TimelineWriter;
  readonly #tail: WalIndexTail;
  /**
   * True if the WAL index (record boundaries and commit times) has entries that are only in memory, and not yet stored
   * in the timeline.
   */
  #unwritten = false;

  constructor(writer: TimelineWriter) {
    this.#writer = writer;
    this.#tail = new WalIndexTail(writer.inheritedIndex?.() ?? lastChunk(writer));
  }

  get tail(): WalIndexChunk | undefined {
    return this.#tail.chunk;
  }

  /**
   * Adds a record to the WAL index (record boundaries and commit times), which is stored in chunks. If this completes a
   * chunk, the chunk is stored at the record's end LSN.
   */
  append(startLsn: Lsn, endLsn: Lsn, commitTimeUs: number | undefined): void {
    const complete = this.#tail.append(startLsn, endLsn, commitTimeUs);
    if (complete !== undefined && this.#unwritten) {
      this.#writer.put(walIndexChunkKey(complete.bucket), endLsn, encodeImage(complete.bytes));
    }
    this.#unwritten = true;
  }

  /**
   * Stores the last, incomplete chunk of the WAL index (record boundaries and commit times). The chunk is written at
   * the last record's end LSN, which is already readable, so it is visible immediately.
   */
  flush(): void {
    const endLsn = this.#tail.lastEnd;
    const part = this.#unwritten ? this.#tail.encode() : undefined;
    if (endLsn === undefined || part === undefined) return;
    this.#writer.put(walIndexChunkKey(part.bucket), endLsn, encodeImage(part.bytes));
    this.#unwritten = false;
  }
}

function lastChunk(writer: TimelineWriter): WalIndexChunk | undefined {
  let end = walIndexBucket(writer.lastRecordLsn) + 1;
  for (let width = FIRST_LOOK_BACK; end > 0; width *= 2) {
    const start = Math.max(0, end - width);
    const last = writer.scan({ start: walIndexChunkKey(start), end: walIndexChunkKey(end) }).at(-1);
    if (last !== undefined) return decodeChunk(last[1]);
    end = start;
  }
  return undefined;
}
