/**
 * Describes the data that a statement or a transaction uses. It does not depend on where the rows are, so a split
 * cannot change whether an isolation level is accepted.
 */
import type { Route } from '../../../sharding/route.ts';

export interface Use {
  /** The only shard key, or `UNSHARDED`. Reference tables do not count, because every shard has them. */
  readonly part?: string | typeof UNSHARDED | undefined;
  /** True if the data can be on several shards. */
  readonly isSpread: boolean;
  readonly writes: boolean;
}

export const NO_USE: Use = { isSpread: false, writes: false };
const UNSHARDED = Symbol('unsharded tables');

/** The key of an INSERT of one row can become known only while the statement runs. */
export function useOf(verdict: Route, key: string | undefined): Use {
  if ('refreshes' in verdict || verdict.route === 'copy') return { isSpread: true, writes: true };
  if (verdict.route === 'shard') return { part: key, isSpread: false, writes: !verdict.isRead };
  if (verdict.route === 'scatter')
    return { part: key, isSpread: verdict.plan.isOneRow !== true, writes: verdict.plan.writes };
  if (verdict.route === 'home')
    return { part: verdict.usesTables && UNSHARDED, isSpread: false, writes: verdict.writes };
  const writes = verdict.route === 'reference' || (verdict.route === 'all' && verdict.lock === undefined);
  return writes ? { isSpread: false, writes } : NO_USE;
}

export function combined(first: Use, second: Use): Use {
  const part = first.part ?? second.part;
  const isSpread = first.isSpread || second.isSpread || (second.part ?? part) !== part;
  return { part, isSpread, writes: first.writes || second.writes };
}
