/**
 * The timeline that `Ingest` writes in a worker thread (threaded-ingest.ts). It collects the stored values in a private
 * memory layer, and hands them out in batches.
 *
 * A read combines that layer with the real timeline's state at the *base LSN*, at which the layer begins. That state is
 * immutable, and the main thread reads it on request. When the layer is full, it is dropped, and the base LSN advances
 * to the end of the last batch.
 */

import assert from 'node:assert/strict';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { compareKeys, formatKey, type Key, type KeyRange } from '../key.ts';
import { Chain } from '../layers/chain.ts';
import { type LayerEntries, MemoryLayer } from '../layers/memory-layer.ts';
import { putImages } from '../timeline/hot-images.ts';
import { buildPage, type KeyImage } from '../timeline/read.ts';
import { replayValue } from '../timeline/replay.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import type { WalVersions } from '../timeline/wal-versions.ts';
import { IMAGE_HEADER_BYTES, VALUE_KIND } from '../value.ts';

/** Describes a timeline at the record after which a `BatchWriter` begins. */
export interface BatchStart {
  readonly pgVersion: PgVersion;
  readonly versions: WalVersions;
  readonly lastRecordLsn: Lsn;
  readonly lastRecordStartLsn: Lsn;
  /** The size at which the private memory layer is dropped. */
  readonly layerBytes: number;
}

/** The values of the WAL records from `fromLsn` to `lastRecordLsn`. */
export interface Batch {
  readonly fromLsn: Lsn;
  readonly entries: LayerEntries;
  readonly lastRecordLsn: Lsn;
  readonly lastRecordStartLsn: Lsn;
}

/** Asks for one key, or a range of keys, of the real timeline at an LSN. */
export type HistoryRequest = { readonly lsn: Lsn } & ({ readonly key: Key } | { readonly range: KeyRange });
/** The requested keys that exist, with their values. */
export type HistoryAnswer = readonly (readonly [Key, Uint8Array])[] | 'failed';

/**
 * Each request to the main thread takes longer than ingesting several kilobytes. WAL that needs more than this many
 * requests, plus one per `WAL_BYTES_PER_REQUEST`, is left to the main thread. Creating thousands of tables does that.
 */
const REQUESTS_FREE = 256;
const WAL_BYTES_PER_REQUEST = 16 * 1024;

export class BatchWriter implements TimelineWriter {
  readonly pgVersion: PgVersion;
  lastRecordLsn: Lsn;
  beforeFlush?: () => void;
  readonly #start: BatchStart;
  readonly #ask: (request: HistoryRequest) => HistoryAnswer;
  #lastRecordStartLsn: Lsn;
  /** The end of the last batch. */
  #takenLsn: Lsn;
  #layer: MemoryLayer;
  /** The number of requests since the base LSN. */
  #requestCount = 0;

  /** The real timeline must have appended every batch that was taken before `ask` reads from it. */
  constructor(start: BatchStart, ask: (request: HistoryRequest) => HistoryAnswer) {
    this.pgVersion = start.pgVersion;
    this.lastRecordLsn = this.#takenLsn = start.lastRecordLsn;
    this.#start = start;
    this.#ask = ask;
    this.#lastRecordStartLsn = start.lastRecordStartLsn;
    this.#layer = new MemoryLayer(start.lastRecordLsn + 1, 0);
  }

  /** Returns the values stored since the last call, including the newest entries of the WAL index. */
  takeBatch(): Batch {
    this.beforeFlush?.();
    const { lastRecordLsn } = this;
    const layer = this.#layer;
    const entries = layer.takeNewEntries();
    const batch = { fromLsn: this.#takenLsn, entries, lastRecordLsn, lastRecordStartLsn: this.#lastRecordStartLsn };
    this.#takenLsn = lastRecordLsn;
    if (layer.sizeBytes >= this.#start.layerBytes) {
      this.#layer = new MemoryLayer(lastRecordLsn + 1, 0, layer);
      this.#requestCount = 0;
      layer.release();
    }
    return batch;
  }

  /** Frees the private memory layer. */
  close(): void {
    this.#layer.release();
  }

  put(key: Key, lsn: Lsn, value: Buffer): void {
    this.#layer.put(key, lsn, value);
  }

  putRecord(record: WalRecord, block: WalBlock, needsNoPrior: boolean): void {
    this.#layer.putRecord(record, block, needsNoPrior);
  }

  advance(endLsn: Lsn, recordStartLsn: Lsn): void {
    this.lastRecordLsn = endLsn;
    this.#lastRecordStartLsn = recordStartLsn;
    const hot = this.#layer.takeHot();
    if (hot.length > 0) putImages(this, hot);
  }

  /** Does nothing, because no batch may be taken after a record has failed. */
  discard(): void {}

  get(key: Key): Buffer | undefined {
    const chain = new Chain();
    const isComplete = this.#layer.collect(key, Infinity, -1, chain);
    const base = isComplete ? undefined : this.#readBase({ key })[0]?.[1];
    const newest = chain.values[0];
    if (newest === undefined) return base;
    if (newest[0] === VALUE_KIND.tombstone) return undefined;
    if (newest[0] === VALUE_KIND.image) return Buffer.from(newest.subarray(IMAGE_HEADER_BYTES));
    const page = Buffer.alloc(BLOCK_SIZE);
    buildPage(page, chain, base, replayValue, this.#start.versions);
    return page;
  }

  scan(range: KeyRange): KeyImage[] {
    const found = new Map(this.#readBase({ range }).map((each) => [formatKey(each[0]), each]));
    this.#layer.forEachKey(range, (key) => {
      const image = this.get(key);
      if (image === undefined) found.delete(formatKey(key));
      else found.set(formatKey(key), [key, image]);
    });
    return [...found.values()].sort(([one], [other]) => compareKeys(one, other));
  }

  getPages(): never {
    assert.fail('only the main thread copies databases');
  }

  putBulk(): never {
    assert.fail('only the main thread copies databases');
  }

  #readBase(what: { readonly key: Key } | { readonly range: KeyRange }): KeyImage[] {
    const lsn = this.#layer.lsnStart - 1;
    if (++this.#requestCount > REQUESTS_FREE + (this.lastRecordLsn - lsn) / WAL_BYTES_PER_REQUEST) {
      throw new Error('ingesting this WAL needs too many reads of the timeline');
    }
    const answer = this.#ask({ ...what, lsn });
    if (answer === 'failed') throw new Error('the main thread could not read the timeline');
    return answer.map(([key, image]) => [key, Buffer.from(image.buffer, image.byteOffset, image.length)]);
  }
}
