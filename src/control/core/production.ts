/** Defines which branches are *production*. They have priority when a host runs short of disk space or memory. */
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { homeOf } from '../metadata/shard-layouts.ts';

/**
 * Returns true for a default, protected or followed branch, and for the shards of one. A branch that a maintainer has
 * restricted is protected too. `restricted` alone does not count, because short-lived copies inherit it.
 */
export function isProduction(metadata: Metadata, branch: BranchRow): boolean {
  const home = homeOf(metadata, branch) ?? branch;
  return home.is_default === 1 || home.protected === 1 || home.follow_method !== null;
}

/** Like `isProduction`, but includes the temporary branches that can replace production's data, as in an upgrade. */
export function runsAsProduction(metadata: Metadata, branch: BranchRow): boolean {
  const { kind, holder } = homeOf(metadata, branch) ?? branch;
  const mayBecomeProduction = kind === 'temporary' && ['upgrade', 'follow', 'fast_forward'].includes(holder ?? '');
  return mayBecomeProduction || isProduction(metadata, branch);
}
