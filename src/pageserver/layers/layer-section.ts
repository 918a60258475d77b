/**
 * Reads one section of a layer file (layer-format.ts): its key blocks, which locate the values, and its value blocks.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import { type UncachedError, yieldingUncached } from '../disk/kernel-cache.ts';
import { compareKeys } from '../key.ts';
import type { Key, KeyRange } from '../key.ts';
import { BLOCK_TYPE, decodeBlock, LayerCorruptError } from './block.ts';
import type { Memory } from './block.ts';
import type { Collector, StoredValues } from './chain.ts';
import type { BlockCache } from './block-cache.ts';
import type { GenerationCache } from './generation-cache.ts';
import type { KeyBlock } from './key-block.ts';
import { decodeKeyBlock } from './layer-format.ts';
import type { SectionIndex } from './layer-format.ts';

/**
 * One step of an iteration over a layer's keys: a key, or undefined after a key block was read. An UncachedError means
 * that the iteration can continue once that part of the file is loaded.
 */
export type KeyStep = Key | undefined | UncachedError;

export interface LayerEntry {
  readonly lsn: Lsn;
  readonly value: Buffer;
}

/** One key of a layer file, with the entries (LSN and value) that one key block lists for it, oldest first. */
export interface KeyEntries {
  readonly key: Key;
  readonly entries: readonly LayerEntry[];
  /**
   * The buffers of decoded layer blocks that the iteration has finished with. The caller can reuse them after it has
   * consumed `entries`.
   */
  readonly left: readonly ArrayBufferLike[];
}

/** The interface through which one section of a layer file reads that file and uses the shared caches. */
export interface SectionSource {
  readonly path: string;
  readonly lsnStart: Lsn;
  readonly blocks: BlockCache;
  readonly keyBlocks: GenerationCache<KeyBlock>;
  /** Reads from the layer file, and opens it if necessary. The result is valid until the next call. */
  readonly read: (offset: number, length: number) => Buffer;
  /** Throws what `read` would throw for data that is not downloaded or not cached, but reads nothing. */
  readonly assertPresent: (offset: number, length: number) => void;
}

export class LayerSection implements StoredValues {
  readonly #index: SectionIndex;
  readonly #source: SectionSource;
  /** Block n of this section of the layer file is cached under the key `#cacheKeyStart + n`. */
  readonly #cacheKeyStart: number;
  #lastKeyBlock: KeyBlock | undefined;
  #lastKeyBlockNumber = -1;

  constructor(index: SectionIndex, source: SectionSource, cacheKeyStart: number) {
    this.#index = index;
    this.#source = source;
    this.#cacheKeyStart = cacheKeyStart;
  }

  get isEmpty(): boolean {
    return this.#index.firstKeys.count === 0;
  }

  /** Adds a key's values in this section of the layer file to the list of values to replay (`ValueSource.collect`). */
  collect(key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean {
    const { firstKeys, firstLsns } = this.#index;
    let number = lastBlockAtOrBelow(firstKeys, firstLsns, key, lsn);
    for (; number >= 0; number--) {
      const block = this.#keyBlock(number);
      const at = block.keys.lowerBound(key);
      if (at === block.keys.count || block.keys.compare(at, key) !== 0) return false;
      const start = block.entryStart[at]!;
      for (let entry = block.entryStart[at + 1]! - 1; entry >= start; entry--) {
        const entryLsn = block.lsns[entry]!;
        if (entryLsn > lsn) continue;
        if (entryLsn <= floor) return chain.reachFloor();
        if (chain.pushStored(this, block, entry)) return true;
      }
      if (at > 0) return false;
    }
    return false;
  }

  valueAt(keys: KeyBlock, entry: number): Buffer {
    return this.#value(keys, entry, this.#valueBlock(keys, entry));
  }

  blockOf(keys: KeyBlock, entry: number): Buffer {
    const values = this.#valueBlock(keys, entry);
    this.#check(keys, entry, values);
    return values;
  }

  blockId(number: number): number {
    return this.#cacheKeyStart + number;
  }

  assertPresent(number: number): void {
    const { valueBlockOffsets, valueBlockLengths } = this.#index;
    const offset = valueBlockOffsets[number];
    if (offset === undefined || this.#source.blocks.has(this.blockId(number))) return;
    this.#source.assertPresent(offset, valueBlockLengths[number]!);
  }

  storedBlock(number: number): Buffer {
    const { path, read } = this.#source;
    const { valueBlockOffsets, valueBlockLengths } = this.#index;
    const offset = valueBlockOffsets[number];
    if (offset === undefined) {
      throw new LayerCorruptError(path, 0, `an entry refers to value block ${number} of ${valueBlockOffsets.length}`);
    }
    return read(offset, valueBlockLengths[number]!);
  }

  /**
   * Yields the keys in `range` that have an entry with `floor < LSN <= lsn`, in key order. After reading each key
   * block, it also yields undefined, so that the caller can pause. Key blocks with no entry after `floor` are not read.
   * `isRetained` says whether to cache the key blocks that are read.
   */
  *keysWithin(range: KeyRange, floor: Lsn, lsn: Lsn, isRetained: boolean): Generator<KeyStep, undefined> {
    const { firstKeys, newestLsns } = this.#index;
    let last: Key | undefined;
    for (let number = Math.max(0, firstKeys.lowerBound(range.start) - 1); number < firstKeys.count; number++) {
      if (firstKeys.compare(number, range.end) >= 0) return undefined;
      if (newestLsns[number]! <= floor) continue;
      const block = yield* yieldingUncached(() => this.#keyBlock(number, isRetained));
      yield undefined;
      const { keys } = block;
      for (let i = keys.lowerBound(range.start); i < keys.count && keys.compare(i, range.end) < 0; i++) {
        if (!block.hasEntryWithin(i, floor, lsn)) continue;
        if (last !== undefined && keys.compare(i, last) === 0) continue;
        yield (last = keys.get(i));
      }
    }
    return undefined;
  }

  /**
   * Yields every entry of this section of the layer file, in order. Bypasses the block cache, and decodes each block of
   * values into a buffer that `memory` allocates.
   */
  *entries(memory: Memory): Generator<KeyEntries, undefined> {
    let values: Buffer | undefined;
    let valuesNumber = -1;
    for (let number = 0; number < this.#index.firstKeys.count; number++) {
      const block = this.#keyBlock(number, false);
      for (let i = 0; i < block.keys.count; i++) {
        const entries: LayerEntry[] = [];
        let left: ArrayBufferLike[] = NO_MEMORY;
        for (let entry = block.entryStart[i]!; entry < block.entryStart[i + 1]!; entry++) {
          if (values === undefined || block.valueBlocks[entry] !== valuesNumber) {
            if (values !== undefined) left = [...left, values.buffer];
            valuesNumber = block.valueBlocks[entry]!;
            values = this.#readValueBlock(valuesNumber, memory);
          }
          entries.push({ lsn: block.lsns[entry]!, value: this.#value(block, entry, values) });
        }
        yield { key: block.keys.get(i), entries, left };
      }
    }
    return undefined;
  }

  #keyBlock(number: number, isRetained = true): KeyBlock {
    if (number === this.#lastKeyBlockNumber) return this.#lastKeyBlock!;
    const { keyBlocks, path, lsnStart, read } = this.#source;
    const cacheKey = this.#cacheKeyStart + number;
    let block = keyBlocks.get(cacheKey);
    if (block === undefined) {
      const offset = this.#index.keyBlockOffsets[number]!;
      const bytes = read(offset, this.#index.keyBlockLengths[number]!);
      block = decodeKeyBlock(decodeBlock(bytes, BLOCK_TYPE.keys, path, offset), lsnStart, path, offset);
      if (!isRetained) return block;
      keyBlocks.set(cacheKey, block, block.sizeBytes);
    }
    this.#lastKeyBlock = block;
    this.#lastKeyBlockNumber = number;
    return block;
  }

  #value(block: KeyBlock, entry: number, values: Buffer): Buffer {
    this.#check(block, entry, values);
    const start = block.valueOffsets[entry]!;
    return values.subarray(start, start + block.valueLengths[entry]!);
  }

  #check(block: KeyBlock, entry: number, values: Buffer): void {
    const start = block.valueOffsets[entry]!;
    const end = start + block.valueLengths[entry]!;
    if (end > values.length || block.kinds[entry] !== values[start]) {
      const offset = this.#index.valueBlockOffsets[block.valueBlocks[entry]!]!;
      const reason = `no value of kind ${block.kinds[entry]} at [${start}, ${end})`;
      throw new LayerCorruptError(this.#source.path, offset, reason);
    }
  }

  /** Returns the decoded block of the layer file that contains the entry's value. */
  #valueBlock(block: KeyBlock, entry: number): Buffer {
    const number = block.valueBlocks[entry]!;
    const { blocks } = this.#source;
    const cacheKey = this.blockId(number);
    return blocks.get(cacheKey) ?? blocks.load(cacheKey, (memory) => this.#readValueBlock(number, memory));
  }

  #readValueBlock(number: number, memory: Memory): Buffer {
    const block = this.storedBlock(number);
    return decodeBlock(block, BLOCK_TYPE.values, this.#source.path, this.#index.valueBlockOffsets[number]!, memory);
  }
}

const NO_MEMORY: ArrayBufferLike[] = [];

/**
 * Merges two generators that are each sorted by key. For equal keys, the item from `first` is yielded before the item
 * from `second`. An item for which `keyOf` returns undefined is passed through without being ordered.
 */
export function* mergeByKey<T>(
  first: Generator<T, undefined>,
  second: Generator<T, undefined>,
  keyOf: (item: T) => Key | undefined,
): Generator<T, undefined> {
  let a = first.next();
  let b = second.next();
  while (a.done !== true && b.done !== true) {
    const keyA = keyOf(a.value);
    const keyB = keyOf(b.value);
    if (keyA === undefined || (keyB !== undefined && compareKeys(keyA, keyB) <= 0)) {
      yield a.value;
      a = first.next();
    } else {
      yield b.value;
      b = second.next();
    }
  }
  for (; a.done !== true; a = first.next()) yield a.value;
  for (; b.done !== true; b = second.next()) yield b.value;
  return undefined;
}

/**
 * Returns the number of the last key block in the layer section whose first entry is at or before (key, lsn), or -1 if
 * there is none.
 */
function lastBlockAtOrBelow(firstKeys: SectionIndex['firstKeys'], firstLsns: Float64Array, key: Key, lsn: Lsn): number {
  let low = 0;
  let high = firstKeys.count;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const order = firstKeys.compare(middle, key) || firstLsns[middle]! - lsn;
    if (order <= 0) low = middle + 1;
    else high = middle;
  }
  return low - 1;
}
