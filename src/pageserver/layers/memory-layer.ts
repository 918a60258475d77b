/**
 * The newest part of a timeline's history, held in memory until it is flushed to a delta layer.
 *
 * Storing a value costs two lookups and a copy. Entries are stored consecutively in *arenas*, which are large memory
 * blocks (arena.ts). Each entry is a five-word header followed by its value, so that both are usually fetched together.
 * Each entry links to the next older entry of its key. Keys are rows of an array, found through a hash table (KeyRows).
 * The garbage collector thus sees only a few large arrays, however many values there are, and the next layer reuses the
 * arenas. Values are stored in WAL order, so a key's LSNs never decrease.
 *
 * An entry is identified by its *place*: its arena number times 2^20, plus the word offset of its header. The header:
 *
 *   word 0  the place of the key's next older entry, or -1
 *   word 1  the key's row, or -1 if the entry was discarded
 *   word 2  length of the value, in bytes
 *   word 3  low half of the LSN
 *   word 4  high half of the LSN
 *
 * For each page, the layer counts the changes since the last value that needs no older one, such as an image. `takeHot`
 * returns the pages that need a new image.
 */

import assert from 'node:assert/strict';
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { Lsn } from '../../postgres/lsn.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { compareKeys, KEY_KIND, makeKey } from '../key.ts';
import type { Key, KeyRange } from '../key.ts';
import { clearRecordLinks, needsNoPrior, RECORD_HEADER_BYTES, writeRecordHeader } from '../value.ts';
import type { Collector, ValueSource } from './chain.ts';
import { ARENA_BYTES_MAX, arenaOf, releaseArena, takeArena } from './arena.ts';
import type { Arena } from './arena.ts';
import { copyBytes } from './copy-bytes.ts';
import { KEY_ROW_BYTES, KeyRows, NO_ROW } from './key-rows.ts';
import type { ForkKey, KeyRowsCopy } from './key-rows.ts';
import type { LayerWriter } from './layer-writer.ts';

/**
 * Thresholds for storing a new full image of a frequently changed page. An image is stored after `HOT_CHANGES` changes
 * that total at least 8 KiB, or after `HOT_CHANGES_MAX` changes of any size. At most 407 index tuples fit on a page, so
 * merely filling a page does not trigger an image.
 */
export const HOT_CHANGES = 408;
export const HOT_CHANGES_MAX = 512;
const HOT_BYTES = 8192;

/** The offsets, in 32-bit words, of the header fields of an entry in an in-memory layer. */
const OLDER = 0;
const ROW = 1;
const LENGTH = 2;
const LSN_LOW = 3;
const LSN_HIGH = 4;
const HEAD_WORDS = 5;
const CACHE_LINE_WORDS = 16;
/**
 * An entry of an in-memory layer is addressed by one number. Its low `WORD_BITS` bits are the entry's offset, in 32-bit
 * words, within a memory block (arena). Its high bits are the number of that block.
 */
const WORD_BITS = 20;
const WORD_MASK = 2 ** WORD_BITS - 1;
const ARENA_COUNT_MAX = 2 ** (31 - WORD_BITS);
const TWO_32 = 2 ** 32;
const NONE = -1;
/** Values up to this size are copied in a byte loop, which is faster than a native call. */
const BYTES_LOOP_MAX = 16;

/**
 * A key of an in-memory layer, with its entries, oldest first. The entries' locations in the layer's memory are the
 * elements `[start, end)` of `places`.
 */
export interface KeyEntries {
  readonly key: Key;
  readonly places: Int32Array;
  readonly start: number;
  readonly end: number;
}

/** What a flush needs of an in-memory layer, in a form that can be sent to another thread. */
export interface MemoryLayerCopy {
  readonly lsnStart: Lsn;
  readonly keys: KeyRowsCopy;
  /** The number of entries, excluding discarded ones. */
  readonly entryCount: number;
  readonly arenas: readonly ArrayBuffer[];
  /** The number of words used in each arena. */
  readonly arenaEnds: readonly number[];
}

export class MemoryLayer implements ValueSource {
  /** A lower bound on the LSNs of all entries in this in-memory layer. */
  readonly lsnStart: Lsn;
  readonly createdAtMs: number;
  #keys: KeyRows;
  #hot: number[] = [];
  /** The size of the previous in-memory layer, which is used to choose the size of this layer's memory blocks. */
  readonly #expectedBytes: number;
  #entryCount = 0;
  #discardedCount = 0;
  #arenas: Arena[] = [];
  #arena: Arena = NO_ARENA;
  /**
   * The number of 32-bit words used in the in-memory layer's current memory block (`#arena`). `#arenaEnds` has this
   * number for each earlier block.
   */
  #arenaWords = 0;
  readonly #arenaEnds: number[] = [];
  #newestLsn: Lsn = 0;
  #sizeBytes = 0;
  /**
   * The number of unfinished `keysWithin` iterators over this in-memory layer. While it is above zero, `release` does
   * not pool the layer's memory. An abandoned iterator stays counted.
   */
  #walkers = 0;

  /** `before` is the timeline's previous in-memory layer. Its size is used to preallocate this layer's memory. */
  constructor(lsnStart: Lsn, nowMs: number, before?: MemoryLayer) {
    this.lsnStart = lsnStart;
    this.createdAtMs = nowMs;
    this.#expectedBytes = before === undefined ? 0 : before.#sizeBytes;
    this.#keys = new KeyRows(before === undefined ? 0 : before.#keys.count);
  }

  /** Makes a layer from the result of `copy`. The layer can only be flushed. */
  static from({ lsnStart, keys, entryCount, arenas, arenaEnds }: MemoryLayerCopy): MemoryLayer {
    const layer = new MemoryLayer(lsnStart, 0);
    layer.#keys = KeyRows.from(keys);
    layer.#entryCount = entryCount;
    layer.#arenas = arenas.map(arenaOf);
    layer.#arenaEnds.push(...arenaEnds);
    layer.#arenaWords = layer.#arenaEnds.pop() ?? 0;
    return layer;
  }

  /**
   * Copies the layer into arenas of the pool, and yields to the event loop after each one. The layer must not change
   * meanwhile.
   */
  async copy(): Promise<MemoryLayerCopy> {
    const arenas: ArrayBuffer[] = [];
    const arenaEnds = [...this.#arenaEnds, this.#arenaWords];
    for (const [number, { words }] of this.#arenas.entries()) {
      const copy = takeArena(words.byteLength, 0).words;
      copy.set(words.subarray(0, arenaEnds[number]));
      arenas.push(copy.buffer as ArrayBuffer);
      await yieldToOthers();
    }
    const entryCount = this.#entryCount - this.#discardedCount;
    return { lsnStart: this.lsnStart, keys: this.#keys.copy(), entryCount, arenas, arenaEnds };
  }

  get isEmpty(): boolean {
    return this.#entryCount === this.#discardedCount;
  }

  /** The approximate memory use of this in-memory layer, in bytes. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get newestLsn(): Lsn {
    return this.#newestLsn;
  }

  /** Stores a copy of `value` in the in-memory layer. Returns the number of bytes by which the layer has grown. */
  put(key: Key, lsn: Lsn, value: Buffer): number {
    const { length } = value;
    const before = this.#sizeBytes;
    const row = this.#rowOf(key.kind, key.spc, key.db, key.rel, key.fork, key.blk);
    const offset = this.#addEntry(row, lsn, length);
    if (length <= BYTES_LOOP_MAX) for (let i = 0; i < length; i++) this.#arena.bytes[offset + i] = value[i]!;
    else this.#arena.bytes.set(value, offset);
    if (needsNoPrior(value[0]!)) this.#keys.restart(row);
    else if (holdsPages(key.kind)) this.#count(row, length);
    return this.#sizeBytes - before;
  }

  /**
   * Stores a WAL record under the key of one block that it references. To avoid a copy, it writes the `encodeRecord`
   * format (value.ts) directly into the layer's memory. Returns the increase in `sizeBytes`.
   */
  putRecord(record: WalRecord, block: WalBlock, isBase: boolean): number {
    const { totalLength } = record;
    const length = RECORD_HEADER_BYTES + totalLength;
    const before = this.#sizeBytes;
    const row = this.#rowOf(KEY_KIND.relationBlock, block.spc, block.db, block.rel, block.fork, block.blk);
    const offset = this.#addEntry(row, record.endLsn, length);
    const { bytes, view } = this.#arena;
    writeRecordHeader(bytes, offset, record.startLsn, block.id, isBase);
    copyBytes(record.sourceView, record.sourceOffset, view, offset + RECORD_HEADER_BYTES, totalLength);
    clearRecordLinks(bytes, offset + RECORD_HEADER_BYTES);
    if (isBase) this.#keys.restart(row);
    this.#count(row, length);
    return this.#sizeBytes - before;
  }

  /**
   * Returns the pages that have had so many changes since their last full image that a new image should be stored.
   * Resets their change counts, so that they are not returned again until they reach the threshold again.
   */
  takeHot(): readonly Key[] {
    if (this.#hot.length === 0) return NO_KEYS;
    const rows = this.#hot;
    this.#hot = [];
    for (const row of rows) this.#keys.restart(row);
    return rows.filter((row) => this.#keys.newestOf(row) !== NONE).map((row) => this.#keys.keyOf(row));
  }

  /** Discards the in-memory layer's entries above `lsn`. */
  discardAbove(lsn: Lsn): void {
    if (this.#newestLsn <= lsn) return;
    const keys = this.#keys;
    for (let row = 0; row < keys.count; row++) {
      for (let entry = keys.newestOf(row); entry !== NONE && lsnOf(this.#arenas, entry) > lsn;) {
        const older = olderThan(this.#arenas, entry);
        this.#arenas[entry >>> WORD_BITS]!.words[(entry & WORD_MASK) + ROW] = NONE;
        keys.pop(row, older);
        this.#discardedCount++;
        entry = older;
      }
    }
    this.#newestLsn = lsn;
  }

  collect(key: Key, lsn: Lsn, floor: Lsn, chain: Collector): boolean {
    const row = this.#keys.find(key.kind, key.spc, key.db, key.rel, key.fork, key.blk);
    if (row === NO_ROW) return false;
    for (let entry = this.#keys.newestOf(row); entry !== NONE; entry = olderThan(this.#arenas, entry)) {
      const entryLsn = lsnOf(this.#arenas, entry);
      if (entryLsn > lsn) continue;
      if (entryLsn <= floor) return chain.reachFloor();
      if (chain.push(this.#value(entry), entryLsn)) return true;
    }
    return false;
  }

  forEachKey(range: KeyRange, visit: (key: Key) => void): void {
    const keys: Key[] = [];
    for (const row of this.#keys.sorted(forksIn(range))) {
      if (this.#keys.newestOf(row) === NONE) continue;
      const key = this.#keys.keyOf(row);
      if (compareKeys(key, range.start) >= 0 && compareKeys(key, range.end) < 0) keys.push(key);
    }
    for (const key of keys) visit(key);
  }

  /**
   * Yields the keys in `range` that have an entry with `floor < LSN <= lsn`, in key order. It is safe to add or discard
   * entries above `lsn` during the iteration.
   */
  keysWithin(range: KeyRange, floor: Lsn, lsn: Lsn): Generator<Key, undefined> {
    this.#walkers++;
    return this.#keysWithin(this.#arenas, range, floor, lsn);
  }

  /**
   * Implements `keysWithin`. It takes the layer's memory blocks (`arenas`) as an argument, so that iteration can
   * continue after the layer is flushed and released.
   */
  *#keysWithin(arenas: readonly Arena[], range: KeyRange, floor: Lsn, lsn: Lsn): Generator<Key, undefined> {
    const isWithin = (row: number): boolean => this.#hasEntryWithin(arenas, row, floor, lsn);
    for (const row of this.#keys.sorted(forksIn(range), isWithin)) {
      const key = this.#keys.keyOf(row);
      if (compareKeys(key, range.start) >= 0 && compareKeys(key, range.end) < 0) yield key;
    }
    this.#walkers--;
    return undefined;
  }

  /** Returns true if more than `count` keys of a kind have an entry with `floor < LSN <= lsn`. Sorts nothing. */
  hasMoreKeysWithin(count: number, kind: Key['kind'], floor: Lsn, lsn: Lsn): boolean {
    let left = count;
    for (let row = this.#keys.count - 1; row >= left && left >= 0; row--)
      if (this.#hasEntryWithin(this.#arenas, row, floor, lsn) && this.#keys.keyOf(row).kind === kind) left--;
    return left < 0;
  }

  #hasEntryWithin(arenas: readonly Arena[], row: number, floor: Lsn, lsn: Lsn): boolean {
    let entry = this.#keys.newestOf(row);
    while (entry !== NONE && lsnOf(arenas, entry) > lsn) entry = olderThan(arenas, entry);
    return entry !== NONE && lsnOf(arenas, entry) > floor;
  }

  /**
   * Yields all keys of the in-memory layer in order, each with its entries, oldest first. The entries are first grouped
   * by key in one sequential pass over the layer's memory. Following each key's linked list instead would cost a CPU
   * cache miss per entry. During that pass, undefined is yielded after each memory block, so that the caller can pause.
   */
  *inOrder(): Generator<KeyEntries | undefined, undefined> {
    const keys = this.#keys;
    const rows = keys.sorted();
    const places = new Int32Array(this.#entryCount - this.#discardedCount);
    /**
     * For each key, the index in `places` at which to store the key's next entry. `places` collects all entries in
     * sorted order.
     */
    const next = new Int32Array(keys.count);
    let start = 0;
    for (const row of rows) {
      next[row] = start;
      start += keys.entryCountOf(row);
    }
    for (let number = 0; number < this.#arenas.length; number++) {
      const { words } = this.#arenas[number]!;
      const end = number === this.#arenas.length - 1 ? this.#arenaWords : this.#arenaEnds[number]!;
      for (let at = 0; at < end; at += HEAD_WORDS + wordsOf(words[at + LENGTH]!)) {
        const row = words[at + ROW]!;
        if (row !== NONE) places[next[row]!++] = (number << WORD_BITS) | at;
      }
      yield undefined;
    }
    start = 0;
    for (const row of rows) {
      const end = next[row]!;
      if (end > start) yield { key: keys.keyOf(row), places, start, end };
      start = end;
    }
    return undefined;
  }

  /**
   * Prefetches the given entries of the in-memory layer into the CPU cache. The entries are scattered in memory, and
   * one cache miss costs as much as writing an entry to a file. Loading them in a tight loop lets the CPU overlap the
   * misses. The return value is meaningless, but the caller must store it, or the compiler would remove the loads.
   */
  touch(places: Int32Array, start: number, end: number): number {
    let seen = 0;
    for (let i = start; i < end; i++) {
      const { words } = this.#arenas[places[i]! >>> WORD_BITS]!;
      const at = places[i]! & WORD_MASK;
      seen ^= words[at]! ^ words[Math.min(at + CACHE_LINE_WORDS, words.length - 1)]!;
    }
    return seen;
  }

  /** Adds one entry of `key` to a layer file. */
  writeTo(writer: LayerWriter, key: Key, entry: number): void {
    const { words, view } = this.#arenas[entry >>> WORD_BITS]!;
    const at = entry & WORD_MASK;
    const start = (at + HEAD_WORDS) * 4;
    const lsn = words[at + LSN_HIGH]! * TWO_32 + (words[at + LSN_LOW]! >>> 0);
    writer.addFrom(key, lsn, view, start, start + words[at + LENGTH]!);
  }

  /**
   * Releases the in-memory layer's memory for reuse. The layer must have no more readers, and no views of its values
   * may remain.
   */
  release(): void {
    const arenas = this.#arenas;
    this.#arenas = [];
    this.#arena = NO_ARENA;
    if (this.#walkers === 0) for (const arena of arenas) releaseArena(arena);
  }

  #rowOf(kind: number, spc: number, db: number, rel: number, fork: number, blk: number): number {
    const keys = this.#keys;
    const before = keys.count;
    const row = keys.rowOf(kind, spc, db, rel, fork, blk);
    this.#sizeBytes += (keys.count - before) * KEY_ROW_BYTES;
    return row;
  }

  /**
   * Allocates a new entry for the key in the in-memory layer. Returns the byte offset at which to write the value,
   * within the layer's current memory block (`#arena`).
   */
  #addEntry(row: number, lsn: Lsn, length: number): number {
    assert(lsn >= this.#newestLsn && lsn >= this.lsnStart, 'puts come in the order of the log');
    this.#newestLsn = lsn;
    const neededWords = HEAD_WORDS + wordsOf(length);
    if (this.#arena.words.length - this.#arenaWords < neededWords) this.#addArena(neededWords * 4);
    const { words } = this.#arena;
    const at = this.#arenaWords;
    words[at + OLDER] = this.#keys.push(row, ((this.#arenas.length - 1) << WORD_BITS) | at);
    words[at + ROW] = row;
    words[at + LENGTH] = length;
    words[at + LSN_LOW] = lsn;
    words[at + LSN_HIGH] = lsn / TWO_32;
    this.#arenaWords = at + neededWords;
    this.#sizeBytes += neededWords * 4;
    this.#entryCount++;
    return (at + HEAD_WORDS) * 4;
  }

  #count(row: number, length: number): void {
    const changes = this.#keys.countChange(row, length);
    if (changes < HOT_CHANGES) return;
    if (changes >= HOT_CHANGES_MAX || this.#keys.changedBytesOf(row) >= HOT_BYTES) {
      this.#keys.restart(row);
      this.#hot.push(row);
    }
  }

  #value(entry: number): Buffer {
    const { words, bytes } = this.#arenas[entry >>> WORD_BITS]!;
    const at = entry & WORD_MASK;
    const start = (at + HEAD_WORDS) * 4;
    return bytes.subarray(start, start + words[at + LENGTH]!);
  }

  #addArena(bytesMin: number): void {
    assert(this.#arenas.length < ARENA_COUNT_MAX, 'a memory layer is flushed long before it has so many arenas');
    const wanted = this.#expectedBytes >= ARENA_BYTES_MAX ? ARENA_BYTES_MAX : this.#arena.bytes.length * 2;
    if (this.#arenas.length > 0) this.#arenaEnds.push(this.#arenaWords);
    this.#arena = takeArena(bytesMin, wanted);
    this.#arenas.push(this.#arena);
    this.#arenaWords = 0;
  }
}

const NO_ARENA: Arena = { bytes: Buffer.alloc(0), view: new DataView(new ArrayBuffer(0)), words: new Int32Array(0) };
const NO_KEYS: readonly Key[] = [];

function forksIn({ start, end }: KeyRange): (fork: ForkKey) => boolean {
  return ({ kind, spc, db, rel, fork }) =>
    compareKeys(makeKey(kind, spc, db, rel, fork, 0xffffffff), start) >= 0 &&
    compareKeys(makeKey(kind, spc, db, rel, fork, 0), end) < 0;
}

/** Returns the number of 32-bit words that hold `bytes` bytes. */
function wordsOf(bytes: number): number {
  return (bytes + 3) >>> 2;
}

function olderThan(arenas: readonly Arena[], entry: number): number {
  return arenas[entry >>> WORD_BITS]!.words[(entry & WORD_MASK) + OLDER]!;
}

function lsnOf(arenas: readonly Arena[], entry: number): Lsn {
  const { words } = arenas[entry >>> WORD_BITS]!;
  const at = entry & WORD_MASK;
  return words[at + LSN_HIGH]! * TWO_32 + (words[at + LSN_LOW]! >>> 0);
}

function holdsPages(kind: number): boolean {
  return kind === KEY_KIND.relationBlock || kind === KEY_KIND.slruPage;
}
