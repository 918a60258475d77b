/**
 * Caches reconstructed values, so that a page with many records is replayed in full only once, and afterwards only from
 * its new records.
 *
 * An entry holds a key's value on one timeline, from the LSN of its newest change to an LSN up to which it is known to
 * be unchanged. Entries never become invalid, because history is only appended after the timeline's last record. The
 * WAL index is the exception, since ingest rewrites its last chunk, so it is never cached.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import { KEY_KIND } from '../key.ts';
import type { Key } from '../key.ts';
import { GenerationCache } from '../layers/generation-cache.ts';

export interface CachedValue {
  readonly timelineNumber: number;
  readonly key: Key;
  readonly fromLsn: Lsn;
  toLsn: Lsn;
  readonly image: Buffer;
}

const ENTRY_BYTES = 200;
/** Stored images up to this size are cached too, because searching for them costs more than copying them. */
export const SMALL_VALUE_BYTES = 64;

export class PageCache {
  readonly #entries: GenerationCache<CachedValue>;

  constructor(maxBytes: number) {
    this.#entries = new GenerationCache(maxBytes);
  }

  /** Returns the key's cached value, unless that value was written after `lsn`. */
  find(timelineNumber: number, key: Key, lsn: Lsn): CachedValue | undefined {
    const entry = this.#entries.get(hash(timelineNumber, key));
    if (entry === undefined || entry.fromLsn > lsn || entry.timelineNumber !== timelineNumber) return undefined;
    return isSameKey(entry.key, key) ? entry : undefined;
  }

  /** Caches a value. `image` must never be modified afterwards. */
  put(timelineNumber: number, key: Key, fromLsn: Lsn, toLsn: Lsn, image: Buffer): void {
    if (key.kind === KEY_KIND.walIndex) return;
    const number = hash(timelineNumber, key);
    this.#entries.set(number, { timelineNumber, key, fromLsn, toLsn, image }, image.length + ENTRY_BYTES);
  }

  clear(): void {
    this.#entries.clear();
  }
}

/**
 * Returns a 30-bit hash, because V8 looks up small integers much faster. Hashes can collide, so each entry stores its
 * key.
 */
function hash(timelineNumber: number, key: Key): number {
  let high = Math.imul(key.rel ^ (key.rel >>> 15), 0x9e3779b1) ^ Math.imul(timelineNumber, 0x27d4eb2f);
  let low = Math.imul(key.blk ^ (key.blk >>> 16), 0x85ebca6b) ^ Math.imul(key.db, 0xc2b2ae35) ^ key.spc;
  high = Math.imul(high ^ (high >>> 13) ^ (key.kind << 4) ^ key.fork, 0x85ebca6b) ^ low;
  low = Math.imul(low ^ (low >>> 13), 0xc2b2ae35) ^ Math.imul(high, 0x9e3779b1);
  return (low ^ (low >>> 16)) & 0x3fffffff;
}

function isSameKey(a: Key, b: Key): boolean {
  return (
    a.blk === b.blk && a.rel === b.rel && a.kind === b.kind && a.fork === b.fork && a.db === b.db && a.spc === b.spc
  );
}
