/**
 * Merges runs of delta layers into one run of larger layers, sorted by key. This is the part of compaction that runs
 * off the main thread. It reads immutable files and writes new ones, which take effect only once the timeline's index
 * lists them.
 *
 * It keeps chains of changes short. A page image is added after CHAIN_RECORDS_MAX consecutive changes, after
 * CHAIN_BYTES_MAX of changes, or if the run ends with at least TAIL_RECORDS_MAX changes. The image has the LSN of the
 * last change.
 *
 * It drops history that can no longer be read (`retention`):
 * - A read at LSN p uses a value if the value is at or below p, with no self-contained value in between. A value is
 *   kept if there is such a p among the retained LSNs, or at or above the horizon.
 * - A block at or beyond its fork's end at p reads as zeros, and ingest resets it if the fork grows again. Its values
 *   up to p are therefore not needed for p.
 * - A long chain of changes that only the horizon needs is replaced by an image.
 * - WAL index chunks are kept from the one with the last record at the horizon. Below that, only chunks with the last
 *   record at a retained LSN are kept, because searches use them (timeline/wal-search.ts).
 *
 * A key can have more values than fit in memory. They are written in parts, each of which ends before a self-contained
 * value. No read needs values of two parts.
 */

import assert from 'node:assert/strict';
import { rm } from 'node:fs/promises';
import { setImmediate as yieldToOthers, setTimeout as sleep } from 'node:timers/promises';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { WalVersions } from '../timeline/wal-versions.ts';
import { bucketOfChunkKey, walIndexBucket, walIndexChunkKey } from '../timeline/wal-index.ts';
import { compareKeys, KEY_KIND, relationSizeKey } from '../key.ts';
import type { Key } from '../key.ts';
import { LayerAbsentError } from '../layers/block.ts';
import { LayerCorruptError } from '../layers/block.ts';
import type { Memory } from '../layers/block.ts';
import { LayerCache, LayerFile } from '../layers/layer-file.ts';
import type { KeyEntries, LayerEntry } from '../layers/layer-section.ts';
import { layerPath } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import { LayerMap } from '../layers/layer-map.ts';
import { LAYER_BYTES, LayerWriter } from '../layers/layer-writer.ts';
import { PageCache } from '../timeline/page-cache.ts';
import { HistoryReader } from '../timeline/read.ts';
import type { LineageStep, Replay } from '../timeline/read.ts';
import { encodeImage, IMAGE_HEADER_BYTES, needsNoPrior, VALUE_KIND } from '../value.ts';
import { MergePace } from './merge-pace.ts';

export const CHAIN_RECORDS_MAX = 200;
export const TAIL_RECORDS_MAX = 20;
const CHAIN_BYTES_MAX = 64 * 1024;
const SLICE_MS = 5;
/**
 * The buffers for decoded layer blocks are allocated in multiples of this size, so that one buffer can be reused for
 * similar blocks. Up to `FREE_COUNT_MAX` free buffers of each size are retained.
 */
const MEMORY_STEP_BYTES = 16 * 1024;
const FREE_COUNT_MAX = 4;
/** The most buffers that await reuse. Within a key that needs more, they are left to the garbage collector. */
const LEFT_COUNT_MAX = 64;

/** The description of a compaction job. It is plain data, so that it can be sent to another thread. */
export interface MergeJob {
  readonly directory: string;
  readonly timelineId: string;
  readonly versions: WalVersions;
  /** The sorted runs of layers to compact, oldest first, each in key order. */
  readonly runs: readonly (readonly LayerDescription[])[];
  /**
   * The layers of the timeline and then of each ancestor, with the LSN up to which each timeline's history applies.
   * Compaction needs them to build pages whose history begins before its input layers.
   */
  readonly lineage: readonly MergeLineageStep[];
  readonly retention: Retention | undefined;
  /** The revision number in the new layers' file names, which is above that of every input layer. */
  readonly revision: number;
  /** Shared memory whose first element is set to 1 to cancel the compaction. */
  readonly cancel: Int32Array;
  /** Shared memory whose first element is not 0 while the compaction must not yield the CPU. */
  readonly urgency: Int32Array;
}

export interface MergeLineageStep {
  readonly directory: string;
  readonly layers: readonly LayerDescription[];
  readonly endLsn: Lsn;
}

/** The history that must stay readable: every LSN from `horizonLsn` on, and each of the ascending `lsns` below it. */
export interface Retention {
  readonly horizonLsn: Lsn;
  readonly lsns: readonly Lsn[];
}

export class MergeCancelled extends Error {
  override name = 'MergeCancelled';
}

/** Runs a compaction and returns the new layers, which are durable. */
export async function mergeLayers(job: MergeJob, replay: Replay): Promise<LayerDescription[]> {
  const merge = new Merge(job, replay);
  try {
    return await merge.run();
  } finally {
    merge.close();
  }
}

class Merge {
  readonly #job: MergeJob;
  readonly #replay: Replay;
  readonly #cache = new LayerCache({ blockBytesMax: 32 * 1024 * 1024, openFilesMax: 64 });
  readonly #reader: HistoryReader;
  readonly #files: LayerFile[] = [];
  readonly #lineage: readonly LineageStep[];
  readonly #lsnStart: Lsn;
  readonly #lsnEnd: Lsn;
  readonly #written: LayerDescription[] = [];
  #writer: LayerWriter | undefined;
  /** The last key that was written to. */
  #current: { readonly key: Key; readonly chain: ImageChain | undefined } | undefined;
  readonly #pace = new MergePace();
  #sliceStartMs = performance.now();
  /**
   * A reusable buffer for the page image that compaction built last. Allocating a buffer for each image would cost more
   * than building the image.
   */
  readonly image = newImage();
  readonly page = this.image.subarray(IMAGE_HEADER_BYTES);
  /**
   * Identifies the relation fork that `#sizes` describes. `#sizes` caches the size of that fork at each branch point or
   * leased LSN, and at the garbage collection horizon.
   */
  #sizesOf: Key | undefined;
  #sizes: number[] = [];
  /**
   * Determines which chunks of the WAL index compaction must retain. The index has one chunk for each numbered 64 KiB
   * range of WAL. `#oldestBucket` is the number of the oldest range that a lookup at the garbage collection horizon
   * needs. `#retainedBuckets` has the ranges that lookups at branch points and leased LSNs need.
   */
  #oldestBucket: number | undefined;
  #retainedBuckets: ReadonlySet<number> | undefined;

  constructor(job: MergeJob, replay: Replay) {
    this.#job = job;
    this.#replay = replay;
    this.#reader = new HistoryReader(new PageCache(8 * 1024 * 1024), this.#cache.blocks, replay);
    this.#lsnStart = job.runs[0]![0]!.lsnStart;
    this.#lsnEnd = job.runs.at(-1)![0]!.lsnEnd;
    this.#lineage = job.lineage.map(({ directory, layers, endLsn }, number) => {
      const layerMap = new LayerMap();
      for (const layer of layers) layerMap.insert(this.#file(directory, layer));
      const history = { number, lastRecordLsn: Infinity, memoryLayers: [], layerMap };
      return { history, endLsn, filter: undefined, groups: [] };
    });
  }

  async run(): Promise<LayerDescription[]> {
    const { runs, directory } = this.#job;
    const sources = runs.map((run) => new RunCursor(run.map((layer) => this.#file(directory, layer))));
    try {
      for (;;) {
        let key: Key | undefined;
        for (const source of sources) {
          const { current } = source;
          if (current !== undefined && (key === undefined || compareKeys(current.key, key) < 0)) key = current.key;
        }
        if (key === undefined) break;
        await this.#mergeKey(key, sources);
        for (const source of sources) source.recycle();
      }
      await this.#finishLayer();
      return this.#written;
    } catch (error) {
      await this.#writer?.abort();
      // Remove the failed compaction's output files, which would block the next attempt on a full disk.
      for (const layer of this.#written) await rm(layerPath(directory, layer), { force: true });
      throw error;
    }
  }

  close(): void {
    for (const file of this.#files) file.close();
  }

  async #mergeKey(key: Key, sources: readonly RunCursor[]): Promise<void> {
    let part: LayerEntry[] = [];
    for (const source of sources) {
      for (let entries = source.take(key); entries !== undefined; entries = source.take(key)) {
        const lastBase = entries.findLastIndex(({ value }) => needsNoPrior(value[0]!));
        for (let i = 0; i < entries.length; i++) {
          if (i === lastBase && part.length > 0) {
            await this.#writePart(key, part, entries[i]!.lsn);
            part = [];
          }
          part.push(entries[i]!);
        }
      }
    }
    await this.#writePart(key, part, undefined);
  }

  async #pause(): Promise<void> {
    const { cancel, urgency } = this.#job;
    if (Atomics.load(cancel, 0) !== 0) throw new MergeCancelled('compaction was cancelled');
    const pauseMs = Atomics.load(urgency, 0) === 0 ? this.#pace.pauseMs() : 0;
    await (pauseMs > 0 ? sleep(pauseMs) : yieldToOthers());
    this.#sliceStartMs = performance.now();
  }

  /** `nextPartLsn` is the LSN of the self-contained value that follows this part of the key's values, if any. */
  async #writePart(key: Key, all: readonly LayerEntry[], nextPartLsn: Lsn | undefined): Promise<void> {
    if (performance.now() - this.#sliceStartMs > SLICE_MS) await this.#pause();
    const { retention } = this.#job;
    const entries = retention === undefined ? all : this.#needed(key, all, retention, nextPartLsn);
    if (entries.length === 0) return;
    if (this.#current?.key !== key) {
      this.#current = { key, chain: holdsPages(key) ? new ImageChain(this, key) : undefined };
      if (this.#writer !== undefined && this.#writer.valueBytes >= LAYER_BYTES) await this.#finishLayer();
    }
    const { chain } = this.#current;
    const { directory, timelineId } = this.#job;
    const writer = (this.#writer ??= await LayerWriter.create(directory, {
      kind: 'delta',
      timelineId,
      lsnStart: this.#lsnStart,
      lsnEnd: this.#lsnEnd,
      revision: this.#job.revision,
    }));
    for (let i = 0; i < entries.length; i++) {
      const { lsn, value } = entries[i]!;
      const nextLsn = entries[i + 1]?.lsn ?? nextPartLsn;
      // A layer file has a separate section for the newest image of each page, which is what most reads need. If the
      // page's last value is an image, write it to that section.
      const isNewest = chain !== undefined && nextLsn === undefined;
      if (isNewest && value[0] === VALUE_KIND.image) writer.addNewest(key, lsn, value);
      else writer.add(key, lsn, value);
      const image = chain?.add(entries[i]!, nextLsn);
      if (image !== undefined && isNewest) writer.addNewest(key, lsn, image);
      else if (image !== undefined) writer.add(key, lsn, image);
      if (writer.isBusy) await writer.drain();
    }
  }

  async #finishLayer(): Promise<void> {
    if (this.#writer === undefined) return;
    const writer = this.#writer;
    this.#written.push(await writer.finish());
    this.#writer = undefined;
  }

  #needed(key: Key, entries: readonly LayerEntry[], retention: Retention, nextPartLsn?: Lsn): readonly LayerEntry[] {
    const { horizonLsn, lsns } = retention;
    if (entries[0]!.lsn >= horizonLsn) return entries;
    if (key.kind === KEY_KIND.walIndex && !this.#isChunkNeeded(bucketOfChunkKey(key), retention)) return [];
    const sizes = key.kind === KEY_KIND.relationBlock ? this.#sizesAt(key, retention) : undefined;
    const isVisibleAt = (point: number): boolean => sizes === undefined || key.blk < sizes[point]!;
    const retained: LayerEntry[] = [];
    /** The layer entries that compaction keeps only because a read at the garbage collection horizon needs them. */
    const ofHorizon = new Set<LayerEntry>();
    let ofHorizonBytes = 0;
    let lastOfHorizon: LayerEntry | undefined;
    /**
     * The loop visits a key's values from newest to oldest. This is the LSN of the last visited value that is
     * self-contained, such as a page image. Reads at or after this LSN need no older value.
     */
    let nextBaseLsn: Lsn = nextPartLsn ?? Infinity;
    for (let i = entries.length - 1; i >= 0; i--) {
      const entry = entries[i]!;
      const { lsn } = entry;
      let isNeeded = nextBaseLsn > horizonLsn && lsn > horizonLsn;
      for (let point = 0; !isNeeded && point < lsns.length; point++) {
        isNeeded = lsn <= lsns[point]! && lsns[point]! < nextBaseLsn && isVisibleAt(point);
      }
      // A value at or below the garbage collection horizon is also retained if a read exactly at the horizon needs it.
      // Later LSNs need no check: a read at a later LSN can need this value only if the read at the horizon does.
      if (lsn <= horizonLsn && nextBaseLsn > horizonLsn && isVisibleAt(lsns.length)) {
        lastOfHorizon ??= entry;
        if (!isNeeded) {
          ofHorizon.add(entry);
          ofHorizonBytes += entry.value.length;
        }
        isNeeded = true;
      }
      if (isNeeded) retained.push(entry);
      if (needsNoPrior(entry.value[0]!)) nextBaseLsn = lsn;
    }
    retained.reverse();
    const isChainLong = ofHorizon.size > TAIL_RECORDS_MAX || ofHorizonBytes > 2 * BLOCK_SIZE;
    if (!isChainLong || lastOfHorizon === undefined || !holdsPages(key)) return retained;
    return this.#endAtHorizon(key, retained, ofHorizon, lastOfHorizon);
  }

  /**
   * Shortens a page's history below the garbage collection horizon. The changes that are needed only to read the page
   * at the horizon are replaced with one page image.
   */
  #endAtHorizon(
    key: Key,
    retained: readonly LayerEntry[],
    ofHorizon: ReadonlySet<LayerEntry>,
    last: LayerEntry,
  ): readonly LayerEntry[] {
    let image: Buffer | undefined;
    try {
      image = this.read(key, last.lsn);
    } catch (error) {
      if (error instanceof LayerCorruptError) throw error;
      return retained; // If the page cannot be built, keep its records. A read of it then reports the error.
    }
    if (image === undefined) return retained;
    const value = encodeImage(image);
    return retained.flatMap((entry) => {
      const left = ofHorizon.has(entry) ? [] : [entry];
      return entry === last ? [...left, { lsn: last.lsn, value }] : left;
    });
  }

  /**
   * Returns the sizes over time of the relation fork that contains the block `key`. The result has the size at each
   * retained LSN (branch point or leased LSN), and then the size at the garbage collection horizon. The size is 0 where
   * the fork does not exist.
   */
  #sizesAt(key: Key, { horizonLsn, lsns }: Retention): readonly number[] {
    const of = this.#sizesOf;
    if (of?.rel === key.rel && of.fork === key.fork && of.db === key.db && of.spc === key.spc) return this.#sizes;
    const sizeKey = relationSizeKey(key.spc, key.db, key.rel, key.fork);
    this.#sizesOf = key;
    this.#sizes = [...lsns, horizonLsn].map((lsn) => this.read(sizeKey, lsn)?.readUInt32LE(0) ?? 0);
    return this.#sizes;
  }

  #isChunkNeeded(bucket: number, { horizonLsn, lsns }: Retention): boolean {
    this.#oldestBucket ??= this.#bucketBefore(horizonLsn);
    if (bucket >= this.#oldestBucket) return true;
    this.#retainedBuckets ??= new Set(lsns.flatMap((lsn) => [walIndexBucket(lsn), this.#bucketBefore(lsn)]));
    return this.#retainedBuckets.has(bucket);
  }

  /**
   * Finds the earlier part of the WAL index that a search for the last record before `lsn` might need. The index
   * divides WAL into numbered buckets of 64 KiB. Returns the nearest bucket before that of `lsn` in which a record
   * starts. If there is none, returns the bucket of `lsn`.
   */
  #bucketBefore(lsn: Lsn): number {
    const { versions } = this.#job;
    const own = walIndexBucket(lsn);
    for (let end = own, width = 16; end > 0; width *= 16) {
      const start = Math.max(0, end - width);
      const range = { start: walIndexChunkKey(start), end: walIndexChunkKey(end) };
      const last = this.#reader.scan(this.#lineage, range, lsn, versions).at(-1);
      if (last !== undefined) return bucketOfChunkKey(last[0]);
      end = start;
    }
    return own;
  }

  read(key: Key, lsn: Lsn): Buffer | undefined {
    return this.#reader.read(this.#lineage, key, lsn, this.#job.versions);
  }

  apply(page: Buffer, value: Buffer, lsn: Lsn): void {
    this.#replay(page, value, lsn, this.#job.versions.pgVersion);
  }

  get lsnStart(): Lsn {
    return this.#lsnStart;
  }

  #file(directory: string, layer: LayerDescription): LayerFile {
    const file = new LayerFile(layerPath(directory, layer), layer, this.#cache);
    this.#files.push(file);
    return file;
  }
}

/** Follows one page's changes during a compaction, and builds a page image when too many would have to be replayed. */
class ImageChain {
  readonly #merge: Merge;
  readonly #key: Key;
  /**
   * The page image on which the changes in `#values` are replayed. If it is undefined and `#isBaseKnown` is true,
   * replay starts from a page of zeros. If it is undefined and `#isBaseKnown` is false, the starting page is read from
   * layers older than those being compacted.
   */
  #page: Buffer | undefined;
  #isBaseKnown = false;
  #values: LayerEntry[] = [];
  #bytes = 0;
  #isBroken = false;

  constructor(merge: Merge, key: Key) {
    this.#merge = merge;
    this.#key = key;
  }

  /**
   * Adds the page's next stored value (an image or a change). If too many changes have accumulated, returns a page
   * image for compaction to store after this value. The caller must copy that image immediately. `nextLsn` is the LSN
   * of the following value, if any.
   */
  add(entry: LayerEntry, nextLsn: Lsn | undefined): Buffer | undefined {
    const { value, lsn } = entry;
    const kind = value[0]!;
    if (needsNoPrior(kind)) {
      this.#page = kind === VALUE_KIND.image ? value.subarray(IMAGE_HEADER_BYTES) : undefined;
      this.#isBaseKnown = true;
      this.#values = kind === VALUE_KIND.initRecord ? [entry] : [];
      this.#bytes = 0;
      return undefined;
    }
    this.#values.push(entry);
    this.#bytes += value.length;
    if (this.#isBroken || lsn === nextLsn) return undefined;
    const isLong = this.#values.length >= CHAIN_RECORDS_MAX || this.#bytes >= CHAIN_BYTES_MAX;
    if (!isLong && (nextLsn !== undefined || this.#values.length < TAIL_RECORDS_MAX)) return undefined;
    try {
      return this.#image();
    } catch (error) {
      if (error instanceof LayerAbsentError) throw error;
      // Redo failed, so store no image of this page, and keep its WAL records unchanged. A later read of the page
      // reports the error.
      this.#isBroken = true;
      return undefined;
    }
  }

  #image(): Buffer {
    const { image, page } = this.#merge;
    const base = this.#isBaseKnown ? this.#page : this.#merge.read(this.#key, this.#merge.lsnStart - 1);
    assert(base === undefined || base.length === BLOCK_SIZE, 'what is replayed on is a page');
    if (base === undefined) page.fill(0);
    else if (base !== page) base.copy(page);
    for (const { value, lsn } of this.#values) this.#merge.apply(page, value, lsn);
    this.#page = page;
    this.#isBaseKnown = true;
    this.#values = [];
    this.#bytes = 0;
    return image;
  }
}

/**
 * Iterates in order over the entries of a sorted run of layers, reusing block memory. Returned entries are valid until
 * `recycle`.
 */
class RunCursor {
  readonly #entries: Iterator<KeyEntries, undefined>;
  /** Free buffers that can be reused for decoding layer blocks, by size in bytes. */
  readonly #free = new Map<number, ArrayBufferLike[]>();
  /** The buffers of the decoded layer blocks that the iterator has moved past. `recycle` makes them reusable. */
  readonly #left: ArrayBufferLike[] = [];
  current: KeyEntries | undefined;

  constructor(layers: readonly LayerFile[]) {
    this.#entries = entriesOf(layers, (sizeBytes) => this.#memory(sizeBytes));
    this.current = this.#entries.next().value;
  }

  /** Returns the next entries and advances the cursor past them, or returns undefined if they have another key. */
  take(key: Key): readonly LayerEntry[] | undefined {
    if (this.current === undefined || compareKeys(this.current.key, key) !== 0) return undefined;
    const { entries, left } = this.current;
    if (this.#left.length < LEFT_COUNT_MAX) this.#left.push(...left);
    this.current = this.#entries.next().value;
    return entries;
  }

  /** Invalidates the entries returned so far, and makes their memory reusable. */
  recycle(): void {
    for (let memory = this.#left.pop(); memory !== undefined; memory = this.#left.pop()) {
      const alike = this.#free.get(memory.byteLength);
      if (alike === undefined) this.#free.set(memory.byteLength, [memory]);
      else if (alike.length < FREE_COUNT_MAX) alike.push(memory);
    }
  }

  #memory(sizeBytes: number): Buffer {
    const roundBytes = Math.ceil(sizeBytes / MEMORY_STEP_BYTES) * MEMORY_STEP_BYTES;
    const free = this.#free.get(roundBytes)?.pop();
    return free === undefined
      ? Buffer.allocUnsafeSlow(roundBytes).subarray(0, sizeBytes)
      : Buffer.from(free, 0, sizeBytes);
  }
}

function* entriesOf(layers: readonly LayerFile[], memory: Memory): Generator<KeyEntries, undefined> {
  for (const layer of layers) yield* layer.entries(memory);
  return undefined;
}

function newImage(): Buffer {
  const image = Buffer.allocUnsafeSlow(IMAGE_HEADER_BYTES + BLOCK_SIZE);
  image[0] = VALUE_KIND.image;
  return image;
}

function holdsPages(key: Key): boolean {
  return key.kind === KEY_KIND.relationBlock || key.kind === KEY_KIND.slruPage;
}
