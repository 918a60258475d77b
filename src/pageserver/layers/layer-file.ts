/**
 * Reads layer files (layer-format.ts). All reads are synchronous, because the data is nearly always in the block cache
 * or the OS page cache. A page read that never yields needs no promise, and sees a single state of the layer map.
 *
 * A read is aborted by an error if its data must first be downloaded (LayerAbsentError) or loaded from the disk
 * (UncachedError, disk/kernel-cache.ts).
 *
 * `LayerCache` limits the open files and the decoded bytes across all layers of the process.
 */

import { closeSync, fstatSync, openSync, readSync } from 'node:fs';
import type { Lsn } from '../../postgres/lsn.ts';
import {
  assertCached,
  assertPathCached,
  mapFile,
  UncachedError,
  unmapFile,
  yieldingUncached,
} from '../disk/kernel-cache.ts';
import type { Mapping } from '../disk/kernel-cache.ts';
import { compareKeys } from '../key.ts';
import type { Key, KeyRange } from '../key.ts';
import { BlockCache } from './block-cache.ts';
import { BLOCK_TYPE, decodeBlock, LayerAbsentError, LayerCorruptError } from './block.ts';
import type { Memory } from './block.ts';
import type { Collector, ValueSource } from './chain.ts';
import { GenerationCache } from './generation-cache.ts';
import type { KeyBlock } from './key-block.ts';
import { decodeFooter, decodeIndex, LAYER_FOOTER_BYTES } from './layer-format.ts';
import type { LayerDescription, LayerFooter } from './layer-format.ts';
import { LayerSection, mergeByKey } from './layer-section.ts';
import type { KeyEntries, KeyStep, SectionSource } from './layer-section.ts';
import type { ByteRange, PartialLayer } from './partial-layer.ts';

const BLOCKS_PER_LAYER_MAX = 2 ** 24;
/**
 * The size of the shared buffer for reading blocks of layer files. One buffer is enough, because each block is decoded
 * immediately after it is read. Larger blocks do not use the buffer.
 */
const READ_MEMORY_BYTES = 256 * 1024;

let layerCount = 0;

export interface LayerCacheOptions {
  readonly blockBytesMax: number;
  readonly openFilesMax: number;
}

/** The caches and open-file limit that all layers of a process share. */
export class LayerCache {
  readonly blocks: BlockCache;
  readonly keyBlocks: GenerationCache<KeyBlock>;
  /** The buffer into which blocks of layer files are read from disk before they are decoded. All layers share it. */
  readonly readMemory: Buffer = Buffer.allocUnsafeSlow(READ_MEMORY_BYTES);
  readonly #openFilesMax: number;
  readonly #open = new Set<LayerFile>();
  /** A coarse clock that eviction.ts increments, so that a layer can record its last use cheaply. */
  tick = 0;
  /** The last tick in which any layer was read or created. */
  usedAtTick = 0;
  /**
   * Called before a read is aborted for data that is not on the local disk, to start its download. A read that looks
   * ahead can thus start many downloads, although it fails with only one error.
   */
  onAbsent: ((absent: LayerAbsentError) => void) | undefined;

  constructor(options: LayerCacheOptions) {
    this.blocks = new BlockCache(options.blockBytesMax * 0.4);
    // Key blocks get most of the cache, because they save the most work per byte. The keys of 1 GB of pages take only 6
    // MB, and decoding a key block costs several times as much as reading a page.
    this.keyBlocks = new GenerationCache(options.blockBytesMax * 0.6);
    this.#openFilesMax = options.openFilesMax;
  }

  clear(): void {
    this.blocks.clear();
    this.keyBlocks.clear();
  }

  opened(layer: LayerFile): void {
    this.#open.add(layer);
    if (this.#open.size <= this.#openFilesMax) return;
    // Close layer files, oldest first, until the limit on open files is met. A file that was used since it was last
    // considered gets a second chance, and moves to the back of the set.
    for (const candidate of this.#open) {
      if (candidate === layer) continue;
      this.#open.delete(candidate);
      if (!candidate.closeUnlessUsed()) this.#open.add(candidate);
      else if (this.#open.size <= this.#openFilesMax) break;
    }
  }

  closed(layer: LayerFile): void {
    this.#open.delete(layer);
  }
}

interface OpenFile {
  readonly path: string;
  readonly file: number;
  readonly mapping: Mapping | undefined;
}

interface OpenLayer extends OpenFile {
  readonly history: LayerSection;
  readonly newest: LayerSection;
  readonly footer: LayerFooter;
}

export class LayerFile implements ValueSource {
  readonly description: LayerDescription;
  readonly path: string;
  /** True if the whole layer file is on the local disk, as far as the pageserver knows. */
  isLocal = true;
  /** The downloaded pieces of a layer that is only partly on the local disk. */
  partial: PartialLayer | undefined;
  /** True if the file is a hard link to an object in the object store, and so takes no extra space. */
  isShared = false;
  /** The value of `LayerCache.tick` when the layer was last used. */
  usedAtTick: number;
  readonly #number: number;
  readonly #cache: LayerCache;
  #open: OpenLayer | undefined;
  #wasUsed = false;

  constructor(path: string, description: LayerDescription, cache: LayerCache) {
    this.path = path;
    this.description = description;
    this.#cache = cache;
    this.#number = ++layerCount;
    this.usedAtTick = cache.usedAtTick = cache.tick;
  }

  collect(key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean {
    try {
      const { history, newest } = this.#opened();
      if (!newest.isEmpty && newest.collect(key, lsn, floor, chain)) return true;
      return history.collect(key, lsn, floor, chain);
    } catch (error) {
      if (chain.skipsLayer?.(error) === true) return false;
      throw error;
    }
  }

  forEachKey(range: KeyRange, visit: (key: Key) => void): void {
    for (const key of this.#keysWithin(range, -Infinity, Infinity, true)) {
      if (key instanceof UncachedError) throw key;
      if (key !== undefined) visit(key);
    }
  }

  /**
   * Yields, in order, the keys in the range that have an entry with `floor < LSN <= lsn`. It reads no values and does
   * not fill the cache. It also yields undefined for each key block read, so that the caller can pause.
   */
  keysWithin(range: KeyRange, floor: Lsn, lsn: Lsn): Generator<KeyStep, undefined> {
    return this.#keysWithin(range, floor, lsn, false);
  }

  *#keysWithin(range: KeyRange, floor: Lsn, lsn: Lsn, isRetained: boolean): Generator<KeyStep, undefined> {
    const { history, newest } = yield* yieldingUncached(() => this.#opened());
    const both = mergeByKey(
      history.keysWithin(range, floor, lsn, isRetained),
      newest.keysWithin(range, floor, lsn, isRetained),
      (step) => (step instanceof UncachedError ? undefined : step),
    );
    let last: Key | undefined;
    for (const key of both) {
      if (key === undefined || key instanceof UncachedError) yield key;
      else if (last === undefined || compareKeys(last, key) !== 0) yield (last = key);
    }
    return undefined;
  }

  /**
   * Yields the layer's entries grouped by key, in key order, for compaction. Two consecutive groups may have the same
   * key. `memory` allocates the buffer for each decoded block.
   */
  entries(memory: Memory): Generator<KeyEntries, undefined> {
    const { history, newest } = this.#opened();
    return mergeByKey(history.entries(memory), newest.entries(memory), ({ key }) => key);
  }

  /** Calls `visit` for every value in layer order. Used for verification and tests. */
  forEachValue(visit: (key: Key, lsn: Lsn, value: Buffer) => void): void {
    for (const { key, entries } of this.entries((sizeBytes) => Buffer.allocUnsafeSlow(sizeBytes))) {
      for (const { lsn, value } of entries) visit(key, lsn, value);
    }
  }

  /** The layer file's decoded footer. */
  get footer(): LayerFooter {
    return this.#opened().footer;
  }

  /** Closes the layer file. The next read reopens it. */
  close(): void {
    if (this.#open === undefined) return;
    closeFile(this.#open);
    this.#open = undefined;
    this.#cache.closed(this);
  }

  /** Records that the complete layer file has been downloaded or replaced, and removes any partial download. */
  markComplete(): void {
    this.close();
    this.partial?.remove();
    this.partial = undefined;
    this.isLocal = true;
  }

  /**
   * Closes the layer file and returns true, unless it was used since the previous call. `LayerCache` calls this to
   * limit open files.
   */
  closeUnlessUsed(): boolean {
    if (this.#wasUsed) {
      this.#wasUsed = false;
      return false;
    }
    this.close();
    return true;
  }

  #opened(): OpenLayer {
    this.#wasUsed = true;
    this.usedAtTick = this.#cache.usedAtTick = this.#cache.tick;
    if (this.#open !== undefined) return this.#open;
    const opened = this.#openFile();
    try {
      const { sizeBytes } = this.description;
      const length = fstatSync(opened.file).size;
      if (length !== sizeBytes) {
        throw new LayerCorruptError(
          this.path,
          0,
          `file has ${length} bytes, but the timeline's index specifies ${sizeBytes}`,
        );
      }
      const footerOffset = length - LAYER_FOOTER_BYTES;
      const footer = decodeFooter(this.#read(opened, footerOffset, LAYER_FOOTER_BYTES), this.path, footerOffset);
      if (footer.indexOffset + footer.indexLength !== footerOffset) {
        throw new LayerCorruptError(this.path, footerOffset, `the index does not end where the footer begins`);
      }
      const block = this.#read(opened, footer.indexOffset, footer.indexLength);
      const content = decodeBlock(block, BLOCK_TYPE.index, this.path, footer.indexOffset);
      const { history, newest } = decodeIndex(content, this.path, footer.indexOffset);
      const source: SectionSource = {
        path: this.path,
        lsnStart: this.description.lsnStart,
        blocks: this.#cache.blocks,
        keyBlocks: this.#cache.keyBlocks,
        // Look up the file descriptor on each read, because the layer file can be closed and reopened between reads.
        read: (at, bytes) => this.#read(this.#opened(), at, bytes),
        assertPresent: (at, bytes) => this.#assertPresent(this.#opened(), at, bytes),
      };
      const firstBlock = this.#number * BLOCKS_PER_LAYER_MAX;
      this.#open = {
        ...opened,
        footer,
        history: new LayerSection(history, source, firstBlock),
        newest: new LayerSection(newest, source, firstBlock + BLOCKS_PER_LAYER_MAX / 2),
      };
    } catch (error) {
      closeFile(opened);
      throw error;
    }
    this.#cache.opened(this);
    return this.#open;
  }

  #openFile(): OpenFile {
    const path = this.partial?.path ?? this.path;
    const { sizeBytes } = this.description;
    assertPathCached(path, Math.max(0, sizeBytes - LAYER_FOOTER_BYTES), LAYER_FOOTER_BYTES);
    try {
      const file = openSync(path, 'r');
      return { path, file, mapping: mapFile(file, sizeBytes) };
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
      this.isLocal = false;
      this.partial = undefined;
      throw this.#absent();
    }
  }

  #absent(missing?: ByteRange): LayerAbsentError {
    const absent = new LayerAbsentError(this.path, missing);
    this.#cache.onAbsent?.(absent);
    return absent;
  }

  #assertPresent({ path, mapping }: OpenFile, offset: number, length: number): void {
    if (offset < 0) throw new LayerCorruptError(this.path, 0, 'file is too short to be a layer');
    const { sizeBytes } = this.description;
    if (offset + length > sizeBytes) {
      throw new LayerCorruptError(
        this.path,
        offset,
        `cannot read ${length} bytes at this offset: the file has ${sizeBytes}`,
      );
    }
    const missing = this.partial?.missing(offset, length);
    if (missing !== undefined) throw this.#absent(missing);
    assertCached(path, mapping, offset, length);
  }

  #read(opened: OpenFile, offset: number, length: number): Buffer {
    this.#assertPresent(opened, offset, length);
    const bytes = length <= READ_MEMORY_BYTES ? this.#cache.readMemory.subarray(0, length) : Buffer.allocUnsafe(length);
    let done = 0;
    while (done < length) {
      const count = this.#readSome(opened.file, bytes, done, length - done, offset + done);
      if (count === 0) throw new LayerCorruptError(this.path, offset, `file ends ${length - done} bytes too early`);
      done += count;
    }
    return bytes;
  }

  /** Reads from the layer file. EIO is treated as corruption, like a checksum mismatch. */
  #readSome(file: number, bytes: Buffer, at: number, length: number, offset: number): number {
    try {
      return readSync(file, bytes, at, length, offset);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'EIO') throw error;
      throw new LayerCorruptError(this.path, offset, 'the disk reports an error (EIO)');
    }
  }
}

function closeFile({ file, mapping }: OpenFile): void {
  unmapFile(mapping);
  closeSync(file);
}
