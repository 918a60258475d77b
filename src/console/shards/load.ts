/** Transactions per second, from successive readings of each shard's counter. */
import type { ShardSummary } from '../../api/v2/shards.ts';

/**
 * Postgres updates its transaction counter about once a second, so a shorter interval between readings gives no useful
 * rate.
 */
const MIN_INTERVAL_MS = 2_000;

export interface Load {
  readonly transactions: number;
  readonly readAtMs: number;
  /** Transactions per second. Undefined until there are two readings of the same counter. */
  readonly perSecond?: number;
}

/** Each shard's transaction rate, keyed by shard name. */
export type Loads = Readonly<Record<string, Load>>;

export function nextLoads(
  previous: Loads,
  shards: readonly Pick<ShardSummary, 'name' | 'transactions'>[],
  readAtMs: number,
): Loads {
  const loads: Record<string, Load> = {};
  for (const { name, transactions } of shards) {
    if (transactions !== undefined) loads[name] = nextLoad(previous[name], transactions, readAtMs);
  }
  return loads;
}

function nextLoad(last: Load | undefined, transactions: number, readAtMs: number): Load {
  if (last === undefined || transactions < last.transactions) return { transactions, readAtMs };
  const intervalMs = readAtMs - last.readAtMs;
  if (intervalMs < MIN_INTERVAL_MS) return last;
  return { transactions, readAtMs, perSecond: ((transactions - last.transactions) * 1000) / intervalMs };
}
