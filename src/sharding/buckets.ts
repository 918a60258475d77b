/**
 * The bucket of a shard key: the first 12 bits of the MD5 hash of its canonical text (keys.ts) in UTF-8. A shard owns a
 * range of buckets. The router and SQL must agree on this function, and stored data depends on it.
 */
import { hash } from 'node:crypto';
import type { BucketRange } from '../api/shards/layout.ts';
import type { KeyType } from './keys.ts';

export const BUCKET_COUNT = 4096;
export const ALL_BUCKETS: BucketRange = { first: 0, end: BUCKET_COUNT };
/**
 * The number of values of each sequence that are reserved for one shard. With 2^43 values per shard, the IDs of 1,024
 * shards stay below 2^53.
 */
export const SEQUENCE_BLOCK = 2 ** 43;

export function bucketOf(canonicalKey: string): number {
  return Number.parseInt(hash('md5', canonicalKey).slice(0, 3), 16);
}

/** An SQL expression for the bucket of `key`, a column reference. It works under any search path. */
export function bucketExpression(type: KeyType, key: string): string {
  const text = `${key}::pg_catalog.text`;
  const canonical = {
    integer: text,
    text: `pg_catalog.rtrim(${text}, ' ')`,
    uuid: `pg_catalog.replace(${text} COLLATE pg_catalog."C", '-', '')`,
  }[type];
  const digits = `pg_catalog.left(pg_catalog.md5(pg_catalog.convert_to(${canonical}, 'UTF8')), 3)`;
  return `pg_catalog.textcat('x', ${digits})::pg_catalog.bit(12)::pg_catalog.int4`;
}
