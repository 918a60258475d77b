/** Handles the branches of the recovered metadata whose timeline was not recovered. */
import { widerOf } from '../../control/endpoints/isolation.ts';
import { createLog } from '../../base/log.ts';
import { sequenceOffsetAt } from '../../control/branches/disjoint-sequences.ts';
import { newTimelineId } from '../../control/core/ids.ts';
import { Operations } from '../../control/core/operations.ts';
import { updateProjectVersion } from '../../control/metadata/branch-versions.ts';
import { markRemoved } from '../../control/metadata/metadata-copy.ts';
import type { BranchRow } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import { retainedShards } from '../../control/metadata/shard-layouts.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { allBranches, describe, type ReconcileContext, shortAncestorOf } from './context.ts';
import { isRemoved } from '../../control/metadata/conditions.ts';

export function replaceMissingTimelines(context: ReconcileContext): void {
  const { metadata, timelines, deletedIds } = context;
  const missing = allBranches(metadata)
    .filter((row) => !isRemoved(row) && !timelines.has(row.timeline_id))
    .map((row) => ({ id: row.id, ancestor: shortAncestorOf(context, row) }));
  for (const { id, ancestor } of missing) {
    const row = metadata.byId('branches', id)!;
    if (ancestor !== undefined) recreate(context, row, ancestor);
    else if (deletedIds.has(row.timeline_id))
      markRemoved(metadata, (...change) => metadata.update('branches', ...change), row, context.nowMs);
  }
}

/** Lets the next start create the branch again, at the last point of its history that was recovered. */
function recreate({ metadata, timelines, nowMs, warn }: ReconcileContext, row: BranchRow, ancestor: BranchRow): void {
  const { endLsn } = timelines.get(ancestor.timeline_id)!;
  const [lostId, timelineId] = [row.timeline_id, newTimelineId()];
  // The ancestor's earlier state may have rows that were deleted before the branch was opened to others.
  const restricted = Math.max(row.restricted, ancestor.restricted);
  const hasOtherSecrets = row.isolated_lsn > endLsn || ancestor.isolated_lsn > endLsn;
  if (row.deleted_at === null || row.kind === 'snapshot') {
    const state = `the last recovered state of ${describe(metadata, ancestor)} (${formatLsn(endLsn)})`;
    warn(`the branch point of ${describe(metadata, row)} is lost, so it has ${state}`);
  }
  for (const { id } of retainedShards(metadata, row))
    metadata.update('branches', id, { kind: 'shard', holder: timelineId });
  for (const column of ['timeline_id', 'source_timeline_id'] as const) {
    metadata.run(db.updateTable('shard_layouts').set(column, timelineId).where(column, '=', lostId));
  }
  for (const table of ['merges', 'started_merges'] as const) {
    metadata.run(db.deleteFrom(table).where('into_timeline_id', '=', lostId));
  }
  metadata.update('branches', row.id, {
    ...{ timeline_id: timelineId, ancestor_timeline_id: ancestor.timeline_id, ancestor_lsn: endLsn },
    ...{
      state: 'init',
      pg_version: ancestor.pg_version,
      pg_build: ancestor.pg_build,
      upgraded_lsn: null,
      catalog_is_seen: 0,
      restricted,
    },
    parent_lsn: row.parent_lsn === null ? null : Math.min(row.parent_lsn, endLsn),
    ids_ahead: sequenceOffsetAt(metadata, ancestor, endLsn),
    inherited_secrets: widerOf(row.inherited_secrets, hasOtherSecrets ? 'all' : 'passwords'),
    ...(hasOtherSecrets && { isolated_lsn: 0 }),
    passwords_lsn: 0,
  });
  updateProjectVersion(metadata, row.id);
  if (row.state === 'init') return;
  const operations = new Operations(metadata, () => nowMs, createLog({ name: 'recovery' }));
  operations.begin('create_branch', { projectId: row.project_id, branchId: row.id });
}
