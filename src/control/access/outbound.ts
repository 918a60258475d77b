/**
 * Decides whether a branch's SQL may connect to other servers. A copy has its original's foreign servers, subscriptions
 * and functions, so by default only the first branch of an empty project may. No copy inherits the permission, and a
 * branch loses it with its own definitions, when another branch's data replaces them.
 */
import { isProductionHome } from '../core/production.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { homeOf } from '../metadata/shard-layouts.ts';
import { originalsOf } from './restriction.ts';

/** The value of `allows_outbound` for a default branch that has the permission only because it is the default. */
const LENT = 2;

export function mayConnectOut(metadata: Metadata, branch: BranchRow): boolean {
  const home = homeOf(metadata, branch) ?? branch;
  return home.allows_outbound !== 0 && outboundObstacle(metadata, home) === undefined;
}

/** Returns the reason why not even a maintainer can let the branch connect to other servers, if there is one. */
export function outboundObstacle(metadata: Metadata, home: BranchRow): string | undefined {
  if (home.init_source === 'masked') return 'a function in a masked branch could fetch original values';
  if (home.owner_key_id === null || isProductionHome(home)) return undefined;
  const quota = metadata.get(db.selectFrom('quotas').select('is_isolated').where('key_id', '=', home.owner_key_id));
  return quota?.is_isolated === 1 ? 'its sandbox key was created with --no-outbound' : undefined;
}

/**
 * Lends the default branch's permission to its successor, and ends the previous loan. Any developer can have been the
 * client of a former default, so only protection shows that it is still production. Call it in the transaction that
 * changes the default, and then restart the branches whose permission has changed.
 */
export function passOutbound(metadata: Metadata, previous: BranchRow, next: BranchRow): void {
  if (previous.id === next.id) return;
  if (previous.allows_outbound !== 0 && next.allows_outbound === 0 && next.follow_method === null) {
    metadata.update('branches', next.id, { allows_outbound: LENT });
  }
  if (previous.allows_outbound === LENT)
    metadata.update('branches', previous.id, { allows_outbound: previous.protected });
}

/** Returns true if the branch keeps its permission when the data of `source` replaces its own. */
export function keepsOutbound(metadata: Metadata, branch: BranchRow, source: BranchRow): boolean {
  if (branch.is_default === 1) return true;
  // The branch's backups, snapshots and descendants have its definitions, unless one of them serves as production.
  const seen = new Set<string>();
  for (
    let row: BranchRow | undefined = source;
    row && !seen.has(row.id);
    row = metadata.byId('branches', row.parent_id)
  ) {
    seen.add(row.id);
    const originals = originalsOf(metadata, row);
    if (originals.some(({ id }) => id === branch.id)) return true;
    if (originals.some((each) => each.is_default === 1 || each.allows_outbound !== 0)) return false;
  }
  return false;
}

/** Call it while the branch's computes are stopped. A branch that has become the default meanwhile keeps its links. */
export function endOutbound(metadata: Metadata, branch: BranchRow): void {
  if (branch.is_default === 0) metadata.update('branches', branch.id, { allows_outbound: 0 });
}
