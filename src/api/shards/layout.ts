/** The shard layout that the control plane sends to a compute, and that the router reads from the compute. */

/** The name prefix of the prepared transactions of two-phase commits. */
export const COMMIT_PREFIX = 'strata shards ';

/** The buckets from `first` up to, but not including, `end` (sharding/buckets.ts). */
export interface BucketRange {
  readonly first: number;
  readonly end: number;
}

export interface ShardRoute extends BucketRange {
  /** The shard's name. `s1` is the home shard. */
  readonly name: string;
  /** The shard's read-write endpoint. Absent for the home shard, whose endpoint is the one that the client named. */
  readonly writerId?: string | undefined;
  /**
   * The shard's read-only endpoint. The router uses it for clients that connected to a read-only endpoint of the
   * sharded branch.
   */
  readonly readerId?: string | undefined;
}

/** Describes the shard that a compute serves: the sharded database, the layout version and the shard's buckets. */
export interface ShardSpec {
  /** The sharded database. Its OID is the same on all shards. */
  readonly database: { readonly name: string; readonly oid: number };
  /** The layout version. It increases with each split and each undo of a split. */
  readonly version: number;
  /** The buckets that the shard owns. Empty for a shard that is not part of the layout. */
  readonly buckets: BucketRange;
  /** All shards in the order of their buckets, so the home shard is the first. Only the home shard has this list. */
  readonly shards?: readonly ShardRoute[] | undefined;
}

export interface ShardState {
  readonly spec: ShardSpec;
  /**
   * The description of the sharded database's schema, as JSON (sharding/schema/stored-schema.ts). Absent if the caller
   * already has the current description.
   */
  readonly schema?: string | undefined;
}

/** Declares how a database's tables are sharded. Names are `name` or `schema.name`, as stored and without quotes. */
export interface Declaration {
  /**
   * The name of the default shard key column. Every table with this column is sharded by it, unless the table is listed
   * in `sharded`, `reference` or `unsharded`.
   */
  readonly key: string;
  /** The tables that are sharded by a column other than the default `key`, each with that column. */
  readonly sharded: readonly { readonly table: string; readonly key: string }[];
  readonly reference: readonly string[];
  readonly unsharded: readonly string[];
  /**
   * Functions that the user declares safe to run on a single shard, because they read no rows with other shard key
   * values.
   */
  readonly functions: readonly string[];
}

/** A cluster admits clocks within a minute of the leader's. A larger difference means that a clock was set back. */
export const CLOCK_DIFFERENCE_MAX_US = 120_000_000;
