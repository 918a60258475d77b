/** Removes the layouts that ended before the retention period, and the shards that no layout needs. */
import { IS_SHARD, isRemoved } from '../metadata/conditions.ts';
import { db } from '../metadata/query.ts';
import { branchesWithLayouts, homeOf, isInLayout, layoutsOf } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { ShardParts } from './shard-parts.ts';

export function sweepShards(parts: ShardParts): void {
  const { context, branches, endpoints } = parts;
  const { metadata } = context;
  for (const home of branchesWithLayouts(metadata)) removeOldLayouts(parts, home);
  for (const shard of metadata.all(db.selectFrom('branches').selectAll().where(IS_SHARD))) {
    const home = homeOf(metadata, shard);
    if (home !== undefined && context.operations.locks.has('reshard', home.id)) continue;
    if (home === undefined || isRemoved(home) || !isInLayout(metadata, shard)) {
      branches.remove(shard, ', an unused shard,');
    } else if (shard.deleted_at !== null && home.deleted_at === null) {
      // Remove the shard endpoints that remain if the platform stopped at the end of undoing a split.
      for (const endpoint of endpoints.records.allOfBranch(shard.id)) endpoints.lifecycle.remove(endpoint);
    }
  }
}

function removeOldLayouts({ context: { metadata, now } }: ShardParts, home: BranchRow): void {
  const horizonUs = now() * 1000 - metadata.byId('projects', home.project_id)!.history_retention_seconds * 1e6;
  const layouts = layoutsOf(metadata, home.timeline_id);
  const oldestNeeded = layouts.find(({ sinceUs }) => sinceUs <= horizonUs);
  if (oldestNeeded === undefined || oldestNeeded === layouts.at(-1)) return;
  metadata.run(
    db
      .deleteFrom('shard_layouts')
      .where('timeline_id', '=', home.timeline_id)
      .where('version', '<', oldestNeeded.version),
  );
}
