/**
 * A combined read has three stages. The shards return partial rows `p`. The home shard merges them into rows `m`, and
 * computes the result from those. The columns of `p` and `m` are named c0, c1 and so on.
 */
import type { Aggregate } from './functions.ts';

/** How a column of `m` derives from the column of `p` with the same name. `avg` is a `sum` and a `count`. */
export type Merge = 'keep' | 'group' | Exclude<Aggregate, 'avg'>;

export interface Stages {
  /** The shard query is `${shardSelect} FROM ... WHERE ... ${shardTail}`. */
  readonly shardSelect: string;
  readonly shardTail: string;
  readonly merges: readonly Merge[];
  /** One expression of `m` for each output, and for each sort key. */
  readonly values: readonly string[];
  readonly sortValues: readonly string[];
  readonly having?: string;
}
