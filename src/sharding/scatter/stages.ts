/**
 * A combined read has three stages. The shards return partial rows `p`. The home shard merges them into rows `m`, and
 * computes the result from those. The columns of `p` and `m` are named c0, c1 and so on.
 */
import type { Aggregate } from './functions.ts';

/**
 * How one column is merged from the shards' partial rows `p` into the rows `m`. `avg` is not an option, because it is
 * split into a `sum` and a `count`.
 */
export type Merge = 'keep' | 'group' | Exclude<Aggregate, 'avg'>;

export interface Stages {
  /** The first part of each shard's query, which is `${shardSelect} FROM ... WHERE ... ${shardTail}`. */
  readonly shardSelect: string;
  readonly shardTail: string;
  readonly merges: readonly Merge[];
  /**
   * SQL expressions over the merged rows `m`: one for each output column, and in `sortValues` one for each sort key.
   */
  readonly values: readonly string[];
  readonly sortValues: readonly string[];
  readonly having?: string;
}
