/** Matches the recovered metadata to the recovered timelines, which may end earlier or later. */
import type { JobKind } from '../../api/jobs/job-kinds.ts';
import type { RecoveredBranch } from '../../api/recovery/report.ts';
import { CLOCK_DIFFERENCE_MAX_US } from '../../api/shards/layout.ts';
import { type MergeRecord, startedMerges } from '../../control/branches/merge-records.ts';
import {
  hasLayoutAfter,
  setUnalignedBranches,
  unalignedBranches,
} from '../../control/point-in-time/recovered-shards.ts';
import { IS_UNFINISHED, IS_VISIBLE } from '../../control/metadata/conditions.ts';
import type { BranchRow } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import {
  branchOfShard,
  lastLayout,
  type Layout,
  layoutsOf,
  retainedShards,
  servingShards,
  startUsOf,
} from '../../control/metadata/shard-layouts.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { describe, disableEndpoints, type ReconcileContext } from './context.ts';
import { undoLostSwitches } from './lost-switches.ts';
import { forgetLostWal } from './lost-wal.ts';
import { replaceMissingTimelines } from './missing-timelines.ts';
import { keepImports, keepJobResults, keepUnknownTimelines } from './unknown-timelines.ts';

/** A new layout is in use at once, and reaches the store up to this much later than the WAL. */
const LAYOUT_DELAY_MS = 2_000;

/** Returns the branches that users see. */
export function reconcile(context: ReconcileContext): RecoveredBranch[] {
  const { metadata } = context;
  return metadata.transaction(() => {
    keepJobResults(context);
    keepImports(context);
    keepUnknownTimelines(context);
    undoLostSwitches(context);
    replaceMissingTimelines(context);
    forgetLostWal(context);
    const visible = db.selectFrom('branches').selectAll().where(IS_VISIBLE).where('kind', '=', 'branch');
    const branches = metadata.all(visible.orderBy('project_id').orderBy('created_at'));
    const mergingIds = branchesWithJobs(context, ['merge', 'merge_script']);
    for (const row of branches.filter(({ id }) => mergingIds.has(id))) {
      context.warn(
        `a merge into ${describe(metadata, row)} was interrupted: if it had --max-wait or the object store was slow, ` +
          'it may have been applied without a record, so check the rows before you merge again',
      );
    }
    const alignedAtMs = closeShardedBranches(context, branches);
    return branches.map((row) => {
      const timeline = context.timelines.get(row.timeline_id);
      const atMs = alignedAtMs.get(row.id) ?? completeAtMs(context, row);
      const end = alignedAtMs.has(row.id) ? undefined : timeline;
      return {
        project_id: row.project_id,
        project_name: metadata.byId('projects', row.project_id)!.name,
        id: row.id,
        name: row.name,
        lsn: end === undefined ? null : formatLsn(end.endLsn),
        last_commit_at: end?.lastCommitMs === undefined ? null : new Date(end.lastCommitMs).toISOString(),
        recovered_to: atMs === undefined ? null : new Date(atMs).toISOString(),
      };
    });
  });
}

/** Leaves the sharded branches to control/point-in-time/recovered-shards.ts. Returns the time of each, by branch ID. */
function closeShardedBranches(context: ReconcileContext, branches: readonly BranchRow[]): Map<string, number> {
  const { metadata, metadataAtMs } = context;
  const pending = new Map(unalignedBranches(metadata).map((each) => [each.branchId, each]));
  const switchingIds = branchesWithJobs(context, ['shard_split', 'shard_undo']);
  for (const home of branches) {
    if (lastLayout(metadata, home.timeline_id) === undefined || pending.has(home.id)) continue;
    const shards = [home, ...retainedShards(metadata, home)];
    const isUndated = (row: BranchRow) =>
      context.timelines.get(row.timeline_id)?.lostLsn !== undefined && completeAtMs(context, row) === undefined;
    if (shards.length > 1 && shards.some(isUndated)) {
      disableEndpoints(metadata, home);
      context.warn(
        `a shard of ${describe(metadata, home)} has lost its commits since an unknown time, so the branch's ` +
          'endpoints are disabled: restore the branch to an earlier time, and enable them',
      );
      continue;
    }
    const timesMs = shards.map((row) => completeAtMs(context, row) ?? metadataAtMs);
    const isSwitching = switchingIds.has(home.id);
    if (isSwitching) timesMs.push(Math.max(metadataAtMs, Math.min(...timesMs) - LAYOUT_DELAY_MS));
    const beforeMergeMs = beforeUnfinishedMergeMs(context, home);
    timesMs.push(beforeMergeMs);
    timesMs.push(beforeLostLayoutMs(context, home, Math.min(...timesMs)));
    const atMs = Math.max(Math.min(...timesMs), metadata.byId('projects', home.project_id)!.created_at);
    const isSingle = servingShards(metadata, home).length === 0 && !isSwitching;
    if (isSingle && !hasLayoutAfter(metadata, home, atMs * 1000)) continue;
    const [isMerging, endpointIds] = [beforeMergeMs !== Infinity, disableEndpoints(metadata, home)];
    pending.set(home.id, { branchId: home.id, completeAtMs: atMs, isMerging, endpointIds });
  }
  setUnalignedBranches(metadata, [...pending.values()]);
  return new Map(Array.from(pending, ([id, each]) => [id, each.completeAtMs]));
}

/**
 * A shard whose clock is ahead can put `atMs` after the start of a layout whose WAL another shard has lost. An older
 * layout is ignored, because its LSNs may have been lost in an earlier recovery.
 */
function beforeLostLayoutMs({ metadata, timelines }: ReconcileContext, home: BranchRow, atMs: number): number {
  const isLost = (layout: Layout): boolean =>
    layout.sourceTimelineId === null &&
    atMs * 1000 - startUsOf(layout) < CLOCK_DIFFERENCE_MAX_US &&
    layout.shards.some((shard) => {
      const timeline = timelines.get(branchOfShard(metadata, home, shard)?.timeline_id);
      return timeline !== undefined && timeline.endLsn < (layout.switchLsns?.[shard.name] ?? 0);
    });
  const first = layoutsOf(metadata, home.timeline_id).findLast(isLost);
  return first === undefined ? Infinity : Math.ceil(startUsOf(first) / 1000) - 1;
}

/** The restore of the shards must undo such a merge, because its outcome is looked up only on its own timeline. */
function beforeUnfinishedMergeMs({ metadata }: ReconcileContext, home: BranchRow): number {
  const jobs = db.selectFrom('operations').select('id').where(IS_UNFINISHED).where('committed_at', 'is not', null);
  if (!metadata.has(jobs.where('kind', '=', 'merge').where('branch_id', '=', home.id))) return Infinity;
  const records = startedMerges(metadata, home).map(({ record }) => JSON.parse(record) as MergeRecord);
  return Math.min(...records.map(({ merged_at: atMs }) => atMs - 1));
}

function completeAtMs({ timelines }: ReconcileContext, row: BranchRow): number | undefined {
  const timeline = timelines.get(row.timeline_id);
  return (timeline ?? (row.state === 'init' ? timelines.get(row.ancestor_timeline_id) : undefined))?.completeAtMs;
}

/** Returns the IDs of the branches with such a job, which may have taken effect after the last upload. */
function branchesWithJobs({ metadata }: ReconcileContext, kinds: readonly JobKind[]): Set<string | null> {
  const jobs = db.selectFrom('operations').select('branch_id').where(IS_UNFINISHED).where('committed_at', 'is', null);
  return new Set(metadata.all(jobs.where('kind', 'in', kinds)).map((row) => row.branch_id));
}
