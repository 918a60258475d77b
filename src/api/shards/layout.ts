/** The buckets from `first` up to, but not including, `end` (sharding/buckets.ts). */
export interface BucketRange {
  readonly first: number;
  readonly end: number;
}
