/** Finds the shard for a shard key in COPY data. Results for short keys are cached, by a hash of the key's bytes. */
import type { BucketRange } from '../../api/shards/layout.ts';
import { BUCKET_COUNT, bucketOf } from '../buckets.ts';
import { canonicalKey, type KeyType } from '../keys.ts';
import { binaryKey } from './binary-key.ts';
import { shortKeyBucket } from './short-key.ts';

const SLOT_BITS = 12;
/**
 * The size of an entry in the cache of shard keys. The first byte is the key's length plus one (0 if the entry is
 * empty), and the key's bytes follow.
 */
const SLOT_BYTES = 48;

export class KeyShards {
  readonly #type: KeyType;
  readonly #isBinary: boolean;
  readonly #shardOfBucket = new Uint16Array(BUCKET_COUNT);
  readonly #keys = new Uint8Array(SLOT_BYTES << SLOT_BITS);
  readonly #shards = new Uint16Array(1 << SLOT_BITS);

  constructor(type: KeyType, isBinary: boolean, shards: readonly BucketRange[]) {
    this.#type = type;
    this.#isBinary = isBinary;
    for (const [shard, { first, end }] of shards.entries()) this.#shardOfBucket.fill(shard, first, end);
  }

  /**
   * Returns the index of the shard for a shard key in COPY data. The key's bytes must already be unquoted and
   * unescaped.
   */
  shardOf(data: Buffer, start: number, end: number): number {
    const length = end - start;
    if (length >= SLOT_BYTES) return this.#compute(data, start, end);
    let hash = length;
    for (let at = start; at < end; at++) hash = Math.imul(hash ^ data[at]!, 0x9e3779b1);
    const slot = hash >>> (32 - SLOT_BITS);
    const keys = this.#keys;
    const base = slot * SLOT_BYTES + 1;
    if (keys[base - 1] === length + 1) {
      let same = 0;
      while (same < length && keys[base + same] === data[start + same]) same++;
      if (same === length) return this.#shards[slot]!;
    }
    const shard = this.#compute(data, start, end);
    keys[base - 1] = length + 1;
    for (let index = 0; index < length; index++) keys[base + index] = data[start + index]!;
    return (this.#shards[slot] = shard);
  }

  #compute(data: Buffer, start: number, end: number): number {
    const bucket = shortKeyBucket(this.#type, this.#isBinary, data, start, end);
    if (bucket >= 0) return this.#shardOfBucket[bucket]!;
    const text = binaryKey(this.#isBinary ? this.#type : 'text', data.subarray(start, end));
    return this.#shardOfBucket[bucketOf(canonicalKey(this.#type, text))]!;
  }
}
