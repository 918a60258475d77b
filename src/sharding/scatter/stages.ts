/**
 * The three stages of a scatter read whose results must be combined:
 * - Each shard returns partial rows, which the generated SQL calls `p`.
 * - The home shard merges those into rows called `m`.
 * - The home shard computes the final result from `m`.
 *
 * The columns of `p` and `m` are named c0, c1 and so on.
 */
import type { Aggregate } from './functions.ts';

/**
 * How one column of the shards' rows is merged in a scatter read: `keep` passes it through, `group` groups by it, and
 * any other value names the aggregate to apply. `avg` is absent, because it is split into a `sum` and a `count`.
 */
export type Merge = 'keep' | 'group' | Exclude<Aggregate, 'avg'>;

export interface Stages {
  /** The first part of each shard's query, which is `${shardSelect} FROM ... WHERE ... ${shardTail}`. */
  readonly shardSelect: string;
  readonly shardTail: string;
  readonly merges: readonly Merge[];
  /**
   * SQL expressions that compute the result of a scatter read from the shards' merged rows (alias `m`). `values` has
   * one for each output column, and `sortValues` one for each sort key.
   */
  readonly values: readonly string[];
  readonly sortValues: readonly string[];
  readonly having?: string;
}
