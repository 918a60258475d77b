/** Defines which branches are *production*. They have priority when a host runs short of disk space or memory. */
import type { Purpose } from '../metadata/branch-kinds.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { homeOf } from '../metadata/shard-layouts.ts';

/** The purposes of the temporary branches that produce a branch's new data. */
const REPLACING: readonly Purpose[] = ['follow', 'fast_forward', 'mask', 'schema_reset'];

/**
 * Returns true for a default, protected or followed branch, and for the shards of one. A branch that a maintainer has
 * restricted is protected too. `restricted` alone does not count, because short-lived copies inherit it.
 */
export function isProduction(metadata: Metadata, branch: BranchRow): boolean {
  return isProductionHome(homeOf(metadata, branch) ?? branch);
}

/** Like `isProduction`, for a branch that is known not to be a shard. */
export function isProductionHome(home: Pick<BranchRow, 'is_default' | 'protected' | 'follow_method'>): boolean {
  return home.is_default === 1 || home.protected === 1 || home.follow_method !== null;
}

/**
 * Like `isProduction`, but includes the temporary branches that can replace production's data, as in a merge. Those
 * of a sandbox's branch do not count. An upgrade decides for its own computes (upgrade/upgraded-copies.ts).
 */
export function runsAsProduction(metadata: Metadata, branch: BranchRow): boolean {
  let origin: BranchRow | undefined = homeOf(metadata, branch) ?? branch;
  const { kind, holder } = origin;
  if (kind !== 'temporary' || !REPLACING.some((purpose) => purpose === holder)) return isProduction(metadata, branch);
  const seen = new Set<string>();
  while (origin?.kind === 'temporary' && !seen.has(origin.id)) {
    seen.add(origin.id);
    origin = metadata.byId('branches', origin.parent_id);
  }
  return origin === undefined || origin.owner_key_id === null || isProduction(metadata, origin);
}
