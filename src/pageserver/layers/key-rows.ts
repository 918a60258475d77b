/**
 * The key table of an in-memory layer. Each key is one fixed-size row in a typed array. The row holds the location of
 * the key's newest entry, its entry count, and the number of changes since its last image.
 *
 * A lookup has two steps. First the key's fork (all fields but the block number) is mapped to a small number, through a
 * short cache and then a map. Then that number and the block are looked up in an open-addressing hash table with linear
 * probing. A row is contiguous, so a lookup touches two cache lines. Each key takes 24 bytes, plus 8 to 16 in the hash
 * table.
 */

import { makeKey } from '../key.ts';
import type { Key } from '../key.ts';

export const NO_ROW = -1;
const NONE = -1;
const ROWS_MIN = 16;
const FORK_CACHE_SIZE = 64;
/**
 * The number of keys at which an in-memory layer's key table stops doubling step by step, and grows directly to the
 * size of the previous layer's table.
 */
const ROWS_EXPECTING = 4096;
/** The offsets, in 32-bit words, of the fields in a row of an in-memory layer's key table. */
const FORK = 0;
const BLOCK = 1;
const NEWEST = 2;
const CHANGES = 3;
const CHANGED_BYTES = 4;
const ENTRIES = 5;
const ROW_WORDS = 6;
/** The approximate memory use per key of an in-memory layer. */
export const KEY_ROW_BYTES = ROW_WORDS * 4 + 12;

/** All fields of a storage key (key.ts) except the block number. */
export interface ForkKey {
  readonly kind: number;
  readonly spc: number;
  readonly db: number;
  readonly rel: number;
  readonly fork: number;
}

interface Fork extends ForkKey {
  readonly number: number;
  readonly hash: number;
  /** The next relation fork with the same hash, in a linked list that resolves hash collisions. */
  readonly next: Fork | undefined;
}

/** The contents of a `KeyRows`, in a form that can be sent to another thread. */
export interface KeyRowsCopy {
  readonly count: number;
  readonly rows: Int32Array<ArrayBuffer>;
  readonly table: Int32Array<ArrayBuffer>;
  /** The relation forks, in the order of their numbers. */
  readonly forks: readonly ForkKey[];
}

export class KeyRows {
  #count = 0;
  #rows = new Int32Array(ROWS_MIN * ROW_WORDS);
  /**
   * The hash table that maps a key to its row in `#rows`. Each slot holds the row number + 1, or 0 if the slot is
   * empty. The table is at most half full.
   */
  #table = new Int32Array(ROWS_MIN * 2);
  readonly #expectedCount: number;
  readonly #forkList: Fork[] = [];
  readonly #forkMap = new Map<number, Fork>();
  readonly #forkCache: (Fork | undefined)[] = Array.from({ length: FORK_CACHE_SIZE }, () => undefined);

  /**
   * `expectedCount` is the number of keys that the in-memory layer is expected to reach. Once this key table has
   * `ROWS_EXPECTING` rows, it grows to that size in one step.
   */
  constructor(expectedCount: number) {
    this.#expectedCount = expectedCount;
  }

  static from({ count, rows, table, forks }: KeyRowsCopy): KeyRows {
    const keys = new KeyRows(0);
    for (const { kind, spc, db, rel, fork } of forks) keys.#forkOf(kind, spc, db, rel, fork);
    keys.#count = count;
    keys.#rows = rows;
    keys.#table = table;
    return keys;
  }

  copy(): KeyRowsCopy {
    const forks = this.#forkList.map(({ kind, spc, db, rel, fork }) => ({ kind, spc, db, rel, fork }));
    return { count: this.#count, rows: this.#rows.slice(), table: this.#table.slice(), forks };
  }

  get count(): number {
    return this.#count;
  }

  /** Returns the key's row number in the in-memory layer's key table, or `NO_ROW` if the key is absent. */
  find(kind: number, spc: number, db: number, rel: number, fork: number, blk: number): number {
    const found = this.#findFork(forkHash(kind, spc, db, rel, fork), kind, spc, db, rel, fork);
    return found === undefined ? NO_ROW : this.#table[this.#place(found.number, blk)]! - 1;
  }

  /** Returns the key's row number in the in-memory layer's key table, and adds a row if the key is absent. */
  rowOf(kind: number, spc: number, db: number, rel: number, fork: number, blk: number): number {
    const { number } = this.#forkOf(kind, spc, db, rel, fork);
    const place = this.#place(number, blk);
    const row = this.#table[place]! - 1;
    return row === NO_ROW ? this.#add(number, blk, place) : row;
  }

  keyOf(row: number): Key {
    const { kind, spc, db, rel, fork } = this.#forkList[this.#rows[row * ROW_WORDS + FORK]!]!;
    return makeKey(kind, spc, db, rel, fork, this.#blockOf(row));
  }

  newestOf(row: number): number {
    return this.#rows[row * ROW_WORDS + NEWEST]!;
  }

  entryCountOf(row: number): number {
    return this.#rows[row * ROW_WORDS + ENTRIES]!;
  }

  /** Makes `entry` the key's newest entry in the in-memory layer, and returns the previous newest entry. */
  push(row: number, entry: number): number {
    const at = row * ROW_WORDS;
    const older = this.#rows[at + NEWEST]!;
    this.#rows[at + NEWEST] = entry;
    this.#rows[at + ENTRIES]!++;
    return older;
  }

  /** Removes the key's newest entry from the in-memory layer. `older` is the entry that precedes it. */
  pop(row: number, older: number): void {
    const at = row * ROW_WORDS;
    this.#rows[at + NEWEST] = older;
    this.#rows[at + ENTRIES]!--;
  }

  /**
   * Counts one more change of a key. Returns how many changes the key has had since `restart` last reset its counters.
   */
  countChange(row: number, bytes: number): number {
    const at = row * ROW_WORDS;
    this.#rows[at + CHANGED_BYTES]! += bytes;
    return ++this.#rows[at + CHANGES]!;
  }

  changedBytesOf(row: number): number {
    return this.#rows[row * ROW_WORDS + CHANGED_BYTES]!;
  }

  restart(row: number): void {
    const at = row * ROW_WORDS;
    this.#rows[at + CHANGES] = 0;
    this.#rows[at + CHANGED_BYTES] = 0;
  }

  /**
   * Returns the row numbers of the in-memory layer's key table, in key order. `isWanted` filters them by relation fork,
   * and `isRowWanted` filters them individually.
   */
  sorted(isWanted: (fork: ForkKey) => boolean = () => true, isRowWanted?: (row: number) => boolean): Int32Array {
    const forks = this.#forkList
      .filter(isWanted)
      .sort((a, b) => a.kind - b.kind || a.spc - b.spc || a.db - b.db || a.rel - b.rel || a.fork - b.fork);
    if (forks.length === 0) return new Int32Array(0);
    const ranks = new Int32Array(this.#forkList.length).fill(NONE);
    for (const [rank, fork] of forks.entries()) ranks[fork.number] = rank;
    // Pack each key into one number, so that the fast native numeric sort can be used. The high part is the rank of the
    // key's relation fork in sort order, and the low part is its block number. After sorting, each key's row is looked
    // up again in the hash table.
    const places = new Float64Array(this.#count);
    let count = 0;
    for (let row = 0; row < this.#count; row++) {
      const rank = ranks[this.#rows[row * ROW_WORDS + FORK]!]!;
      if (rank !== NONE && isRowWanted?.(row) !== false) places[count++] = rank * 2 ** 32 + this.#blockOf(row);
    }
    const sorted = places.subarray(0, count).sort();
    const rows = new Int32Array(count);
    for (let i = 0; i < count; i++) {
      const rank = Math.floor(sorted[i]! / 2 ** 32);
      rows[i] = this.#table[this.#place(forks[rank]!.number, sorted[i]! - rank * 2 ** 32)]! - 1;
    }
    return rows;
  }

  #blockOf(row: number): number {
    return this.#rows[row * ROW_WORDS + BLOCK]! >>> 0;
  }

  #add(fork: number, blk: number, place: number): number {
    const row = this.#count;
    const at = row * ROW_WORDS;
    if (at === this.#rows.length) this.#grow();
    const rows = this.#rows;
    rows[at + FORK] = fork;
    rows[at + BLOCK] = blk;
    rows[at + NEWEST] = NONE;
    this.#count = row + 1;
    if (this.#count * 2 > this.#table.length) this.#rehash();
    else this.#table[place] = row + 1;
    return row;
  }

  /** Returns the key's slot in the hash table, or the empty slot where it would be inserted. */
  #place(fork: number, blk: number): number {
    const table = this.#table;
    const rows = this.#rows;
    const mask = table.length - 1;
    const block = blk | 0;
    let hash = Math.imul(block ^ Math.imul(fork, 0x85ebca6b), 0x9e3779b1);
    hash ^= hash >>> 15;
    for (let place = hash & mask; ; place = (place + 1) & mask) {
      const row = table[place]! - 1;
      if (row < 0) return place;
      const at = row * ROW_WORDS;
      if (rows[at + BLOCK] === block && rows[at + FORK] === fork) return place;
    }
  }

  #rehash(): void {
    this.#table = new Int32Array(2 ** Math.ceil(Math.log2(this.#largerCount() * 2)));
    for (let row = 0; row < this.#count; row++) {
      this.#table[this.#place(this.#rows[row * ROW_WORDS + FORK]!, this.#blockOf(row))] = row + 1;
    }
  }

  /**
   * Returns the next capacity of an in-memory layer's key table. A small table doubles. A large table grows directly to
   * its expected final size, because each doubling copies all rows and turns the old array into garbage.
   */
  #largerCount(): number {
    return Math.max(this.#count * 2, this.#count >= ROWS_EXPECTING ? Math.ceil(this.#expectedCount * 1.1) : 0);
  }

  #forkOf(kind: number, spc: number, db: number, rel: number, fork: number): Fork {
    const hash = forkHash(kind, spc, db, rel, fork);
    const found = this.#findFork(hash, kind, spc, db, rel, fork);
    if (found !== undefined) return found;
    const next = this.#forkMap.get(hash);
    const added: Fork = { kind, spc, db, rel, fork, number: this.#forkList.length, hash, next };
    this.#forkMap.set(hash, added);
    this.#forkList.push(added);
    return added;
  }

  #findFork(hash: number, kind: number, spc: number, db: number, rel: number, fork: number): Fork | undefined {
    const cached = this.#forkCache[hash & (FORK_CACHE_SIZE - 1)];
    if (cached !== undefined && isFork(cached, kind, spc, db, rel, fork)) return cached;
    let found = this.#forkMap.get(hash);
    while (found !== undefined && !isFork(found, kind, spc, db, rel, fork)) found = found.next;
    if (found !== undefined) this.#forkCache[hash & (FORK_CACHE_SIZE - 1)] = found;
    return found;
  }

  #grow(): void {
    const larger = new Int32Array(this.#largerCount() * ROW_WORDS);
    larger.set(this.#rows);
    this.#rows = larger;
  }
}

function forkHash(kind: number, spc: number, db: number, rel: number, fork: number): number {
  let hash = Math.imul(rel, 0x9e3779b1) ^ Math.imul(db, 0x85ebca6b) ^ Math.imul(spc, 0xc2b2ae35);
  hash ^= (kind << 8) | fork;
  return hash ^ (hash >>> 15);
}

function isFork(found: ForkKey, kind: number, spc: number, db: number, rel: number, fork: number): boolean {
  return found.rel === rel && found.kind === kind && found.fork === fork && found.db === db && found.spc === spc;
}
