/** What the control plane tells a compute about the shards of its branch, and what the router learns from the compute. */

/** Begins the names of the prepared transactions of two-phase commits. */
export const COMMIT_PREFIX = 'strata shards ';

/** The buckets from `first` up to, but not including, `end` (sharding/buckets.ts). */
export interface BucketRange {
  readonly first: number;
  readonly end: number;
}

export interface ShardRoute extends BucketRange {
  /** `s1` is the home shard. */
  readonly name: string;
  /** Absent for the home shard, which is the endpoint that the client has named. */
  readonly writerId?: string | undefined;
  /** For the clients of a read-only endpoint. */
  readonly readerId?: string | undefined;
}

/** The part of one compute in a sharded branch. */
export interface ShardSpec {
  /** The sharded database has the same OID on all shards. */
  readonly database: { readonly name: string; readonly oid: number };
  /** Of the layout. It increases with each split and undo. */
  readonly version: number;
  /** Empty for a shard that is not part of the layout. */
  readonly buckets: BucketRange;
  /** All shards in the order of their buckets, so the home shard is the first. Only the home shard has this list. */
  readonly shards?: readonly ShardRoute[] | undefined;
}

export interface ShardState {
  readonly spec: ShardSpec;
  /** The JSON of a stored schema (sharding/schema/stored-schema.ts). Absent if the caller has the current one. */
  readonly schema?: string | undefined;
}

/** Names are `name` or `schema.name`, as stored and without quotes. */
export interface Declaration {
  /** Every table with this column is sharded by it, unless it is listed below. */
  readonly key: string;
  /** Sharded tables whose key has another name. */
  readonly sharded: readonly { readonly table: string; readonly key: string }[];
  readonly reference: readonly string[];
  readonly unsharded: readonly string[];
  /** Functions for which the user promises that they read no rows of other keys. */
  readonly functions: readonly string[];
}
