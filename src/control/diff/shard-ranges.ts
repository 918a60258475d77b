/**
 * Pairs the shards of two states of a branch for a row diff. The states can be split differently, and either can be
 * unsharded. The bounds of the shards of both divide the buckets into ranges, each of which has one shard on each side.
 */
import type { ComparedRange } from '../../api/row-comparison.ts';
import { ALL_BUCKETS } from '../../sharding/buckets.ts';
import type { ControlContext } from '../core/context.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { branchOfShard, currentLayout } from '../metadata/shard-layouts.ts';
import { changedPages, findChangedPages } from './changed-pages.ts';

export type ShardRange = Omit<ComparedRange<BranchRow>, 'changed'>;

/** Returns the ranges of each database that has several shards on either side. `homes` are internal branches. */
export function shardRanges(metadata: Metadata, homes: readonly [BranchRow, BranchRow]): ShardRange[] {
  const layouts = homes.map((home) => currentLayout(metadata, home));
  const databases = new Set(layouts.flatMap((layout) => (layout?.shards[1] ? layout.database.name : [])));
  return [...databases].flatMap((database) => {
    const sides = layouts.map((layout) =>
      layout?.database.name === database ? layout.shards : [{ name: '', branchId: null, ...ALL_BUCKETS }],
    );
    const ends = [...new Set(sides.flat().map(({ end }) => end))].toSorted((a, b) => a - b);
    return ends.map((end, index) => {
      const ownerIn = (side: 0 | 1) =>
        branchOfShard(
          metadata,
          homes[side],
          sides[side]!.find((each) => each.end >= end)!,
        );
      const hasAllRows = [sides[0]!.length === 1, sides[1]!.length === 1] as const;
      return { database, first: ends[index - 1] ?? 0, end, computes: [ownerIn(0), ownerIn(1)] as const, hasAllRows };
    });
  });
}

/**
 * Finds the pages that differ between the two shards of a range. Call it after their computes have started. A shard
 * other than the home shard commits its prepared transactions only then, so it is compared at its head.
 */
export async function changedInRange(
  { storage }: ControlContext,
  { first, computes }: ShardRange,
): Promise<ComparedRange<unknown>['changed']> {
  if (first === 0) return (await changedPages(storage, ...computes)).changed;
  const heads = computes.map(async ({ timeline_id: timelineId }) => ({
    timelineId,
    lsn: await storage.headLsn(timelineId),
  }));
  return (await findChangedPages(storage, await Promise.all(heads))).changed;
}
