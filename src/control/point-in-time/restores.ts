/**
 * Restores a branch in place. The branch gets the data of a point in its own or another branch's history, and retains
 * its ID, name, parent, endpoints and passwords. Its previous data becomes another branch, the *backup*, which gets
 * new passwords. Restoring from the backup undoes the restore.
 *
 * The restored data is first created like any new branch. The two branches then swap timelines:
 *   1. Find the point. Nothing is written.
 *   2. Transaction: insert the backup as `init` with a new timeline, a `restores` row and a `running` operation.
 *   3. Storage creates the timeline. A restart resumes from here, and each step is idempotent.
 *   4. Suspend the branch's computes, and admit no clients.
 *   5. Transaction: swap the timelines, and mark the backup `ready` and the operation `finished`.
 *
 * A failure before step 5 removes the backup and leaves the branch unchanged.
 */
import type { Job } from '../../api/jobs/job.ts';
import type { RestoreOptions } from '../../api/v2/branches.ts';
import { StrataError } from '../../base/errors.ts';
import { type BranchOwner, ownerOf } from '../access/access.ts';
import { endOutbound, keepsOutbound } from '../access/outbound.ts';
import { originalsOf } from '../access/restriction.ts';
import { renewedExpiry } from '../branches/branch-expiry.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import type { PointInHistory } from '../branches/branch-points.ts';
import { startingAt, timelineColumns, UNINHERITED } from '../branches/branch-row.ts';
import { branchNamed } from '../branches/branches.ts';
import type { CopyPoint } from '../branches/shard-cuts.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { isProductionHome } from '../core/production.ts';
import { areSeparate, reclaimPasswords, secretsAt, secretsBetween, widerOf } from '../endpoints/isolation.ts';
import { sequenceOffsetAt } from '../branches/disjoint-sequences.ts';
import { newBranchId, newTimelineId } from '../core/ids.ts';
import { ownerOfTimeline } from '../metadata/conditions.ts';
import { db } from '../metadata/query.ts';
import type { BranchRow, Metadata, RestoreRow } from '../metadata/metadata.ts';
import { updateProjectVersion } from '../metadata/branch-versions.ts';
import { requireOneMoment } from '../branches/source-moments.ts';

const NAME_LENGTH_MAX = 256;
const NO_OWNER = { owner_user_id: null, owner_key_id: null, owner_name: null };

export interface RestoredBranch {
  readonly branch: BranchRow;
  readonly backup: BranchRow;
  readonly operationIds: readonly string[];
}

/** Restores a branch in place. Resolves when the restore is complete. */
export async function restoreBranch(
  parts: BranchParts,
  projectId: string,
  branchId: string,
  options: RestoreOptions,
): Promise<RestoredBranch> {
  const { metadata, operations } = parts.context;
  const { source_lsn: lsn, source_timestamp: timestamp, preserve_under_name: name } = options;
  const branch = parts.branches.ready(projectId, branchId);
  requireAllowed(metadata, branch, 'restore');
  const source = parts.branches.ready(projectId, options.source_branch_id);
  if (source.id === branch.id && lsn === undefined && timestamp === undefined) {
    const advice = 'specify a point in its history with source_timestamp or source_lsn';
    throw new StrataError('bad-request', `branch ${branch.name} cannot be restored from its own head: ${advice}`);
  }
  parts.branches.refuseNameInUse(projectId, name);
  const point = await parts.branches.shardCuts.find(source, { lsn, timestamp });
  requireOneMoment(parts.context, point);
  const sharedUntilUs = await endOfSharedHistoryUs(parts, branch, point);

  const id = newBranchId();
  const operationId = metadata.transaction(() => {
    const current = parts.branches.refuseReplaced(branch);
    const currentSource = parts.branches.refuseReplaced(source);
    parts.branches.changeable(projectId, current.id);
    parts.branches.refuseNameInUse(projectId, name);
    const secrets = secretsAt(metadata, source, point);
    metadata.insert('branches', {
      ...backupRow(parts.context, current, name),
      id,
      state: 'init',
      // Until the swap, this says whether the branch's permission covers the new data.
      allows_outbound: Number(keepsOutbound(metadata, current, currentSource)),
      timeline_id: newTimelineId(),
      ...startingAt(point.branch, point.lsn),
      upgraded_lsn: null,
      ...parentPoint(current, source, point),
      init_source: source.id === current.id ? current.init_source : 'parent-data',
      disabled_subscriptions: parts.endpoints.records.subscriptionsOf(source.id),
      ids_ahead: sequenceOffsetAt(metadata, point.branch, point.lsn),
      ...secrets,
      ...(source.id !== branch.id && {
        inherited_secrets: widerOf(secrets.inherited_secrets, secretsBetween(metadata, current, currentSource)),
      }),
    });
    parts.branches.shardCopies.insert(id, point.cut);
    metadata.insert('restores', {
      backup_id: id,
      branch_id: branch.id,
      shared_until_us: sharedUntilUs,
      restored_at: null,
      removed_timeline_id: null,
    });
    // Recovery finds the restore through its backup branch, but users look for the branch that they restore.
    return operations.begin('restore', { projectId, branchId: id, label: current.name, lockedIds: [current.id] });
  });
  await finishRestore(parts, operationId, id);
  return {
    branch: parts.branches.get(projectId, branch.id),
    backup: parts.branches.get(projectId, id),
    operationIds: [operationId],
  };
}

/**
 * Swaps the branch's timeline with that of the internal branch `id`, which thereby becomes the backup branch that has
 * the previous data. Call it in a metadata transaction, while the computes of both branches are stopped.
 */
export function exchangeHidden(
  parts: BranchParts,
  branch: BranchRow,
  id: string,
  name: string | undefined,
  sharedUntilUs: number,
): void {
  const { metadata } = parts.context;
  const current = parts.branches.refuseReplaced(branch);
  const hidden = metadata.byId('branches', id);
  if (current.timeline_id !== branch.timeline_id || hidden?.deleted_at !== null) {
    throw new StrataError(
      'conflict',
      `branch ${branch.name} was restored meanwhile, so nothing was changed: try again`,
    );
  }
  parts.branches.refuseNameInUse(branch.project_id, name);
  metadata.update('branches', id, {
    ...backupRow(parts.context, current, name),
    id,
    ...timelineColumns(hidden),
    upgraded_lsn: hidden.upgraded_lsn,
    ...parentPoint(current, { id: hidden.parent_id! }, { lsn: hidden.ancestor_lsn }),
    disabled_subscriptions: hidden.disabled_subscriptions,
  });
  for (const table of ['roles', 'databases'] as const) {
    metadata.run(db.deleteFrom(table).where('branch_id', '=', id));
  }
  const restore = { backup_id: id, branch_id: branch.id, shared_until_us: sharedUntilUs };
  metadata.insert('restores', { ...restore, restored_at: null, removed_timeline_id: null });
  exchange(parts, current, metadata.byId('branches', id)!);
}

/** Returns the unfinished restore for which the given backup branch is being created, if any. */
function unfinishedRestore(metadata: Metadata, backupId: string): RestoreRow | undefined {
  return metadata.get(
    db.selectFrom('restores').selectAll().where('backup_id', '=', backupId).where('restored_at', 'is', null),
  );
}

export async function finishRestore(parts: BranchParts, operationId: string, backupId: string): Promise<void> {
  const { metadata, operations } = parts.context;
  const restore = unfinishedRestore(metadata, backupId)!;
  const row = (id: string) => metadata.byId('branches', id)!;
  const backup = row(restore.backup_id);
  const work = async (job: Job): Promise<void> => {
    await parts.branches.shardCopies.createTimelines(backup);
    // Send any WAL that only the stopped compute's disk has to the safekeepers, because the endpoint's next compute
    // replaces those files.
    const endWrites = () => parts.branches.shardCopies.endWrites(row(restore.branch_id));
    // Swap the timelines of the restored branch and its backup branch while the computes are still held stopped. If
    // the swap ran later, in `onFinished`, a client could wake the branch before it.
    await parts.endpoints.catalogSync.switchData(job, [row(restore.branch_id)], endWrites, () => {
      parts.branches.shardCopies.setReady(backup);
      if (row(backup.id).allows_outbound === 0) endOutbound(metadata, row(restore.branch_id));
      metadata.update('branches', backup.id, { allows_outbound: 0 });
      exchange(parts, row(restore.branch_id), row(backup.id));
      operations.finish(operationId);
    });
  };
  const onFailed = (): void => {
    metadata.run(db.deleteFrom('restores').where('backup_id', '=', backup.id));
    parts.branches.remove(backup, ', the backup of a failed restore,');
  };
  await operations.run(operationId, work, { onFailed });
}

/** Returns the latest time up to which the branch's histories before and after a restore are identical. */
export async function endOfSharedHistoryUs(parts: BranchParts, branch: BranchRow, point: CopyPoint): Promise<number> {
  const { storage, metadata } = parts.context;
  const createdUs = metadata.byId('projects', branch.project_id)!.created_at * 1000;
  if (!parts.branches.points.areRelated(branch, point.branch)) return createdUs;
  const head = { timelineId: branch.timeline_id, lsn: await storage.headLsn(branch.timeline_id) };
  const lsn = await storage.commonLsn(head, { timelineId: point.branch.timeline_id, lsn: point.lsn });
  // Decide whether the state to restore is part of this branch's own history. It normally is if it equals the last
  // point that the two histories share. That test is not enough for a state of another sharded branch. The LSNs
  // describe only the home shards, and the other shards can still differ.
  const isShared = lsn === point.lsn && (point.cut === undefined || point.keeper.id === branch.id);
  if (isShared && point.timestampUs !== undefined) return point.timestampUs;
  return (await parts.branches.points.timestampUs({ ...point, lsn })) ?? createdUs;
}

/**
 * Returns the default name of a backup branch, in Neon's format. A number is appended if two are created in the same
 * second.
 */
export function backupName({ metadata, now }: ControlContext, { project_id: projectId, name }: BranchRow): string {
  const time = `_old_${new Date(now()).toISOString().slice(0, 19)}Z`;
  for (let number = 1; ; number++) {
    const suffix = number === 1 ? time : `${time}_${number}`;
    const free = `${name.slice(0, NAME_LENGTH_MAX - suffix.length)}${suffix}`;
    if (!metadata.has(branchNamed(projectId, free))) return free;
  }
}

/** A sandbox's branch can become production. The sandbox must not get production's history, or have it purged. */
export function backupOwner(branch: BranchRow): BranchOwner {
  return branch.owner_key_id !== null && isProductionHome(branch) ? NO_OWNER : ownerOf(branch);
}

/**
 * Builds the metadata row of the backup branch in which a restore preserves `branch`'s previous data. The caller sets
 * the row's ID and the columns that identify its timeline and branch point.
 */
function backupRow(context: ControlContext, branch: BranchRow, name: string | undefined): BranchRow {
  const at = context.now();
  return {
    ...branch,
    ...backupOwner(branch),
    name: name ?? backupName(context, branch),
    ...UNINHERITED,
    state_changed_at: at,
    created_at: at,
    updated_at: at,
  };
}

function exchange(parts: BranchParts, branch: BranchRow, backup: BranchRow): void {
  const { metadata, now } = parts.context;
  const at = now();
  const historyOf = (row: BranchRow) => ({
    ...timelineColumns(row),
    upgraded_lsn: row.upgraded_lsn,
    parent_lsn: row.parent_lsn,
    parent_timestamp_us: row.parent_timestamp_us,
    init_source: row.init_source,
    ids_ahead: row.ids_ahead,
    state_changed_at: at,
    updated_at: at,
    // Disable the logical replication subscriptions of both the restored branch and its backup branch. Neither is at
    // the position that a publisher expects, so changes would be lost or duplicated.
    copies_subscriptions: 1,
  });
  // Clear the backup branch's timeline ID first, because two branch rows must never have the same timeline ID, even
  // in the middle of the swap.
  metadata.update('branches', backup.id, { timeline_id: '' });
  metadata.update('branches', branch.id, {
    ...historyOf(backup),
    disabled_subscriptions: backup.disabled_subscriptions,
    ...renewedExpiry(metadata, branch, at),
    catalog_is_seen: 0,
    last_reset_at: at,
  });
  metadata.update('branches', backup.id, {
    ...historyOf(branch),
    disabled_subscriptions: parts.endpoints.records.subscriptionsOf(branch.id),
    catalog_is_seen: branch.catalog_is_seen,
    state: 'ready',
  });
  metadata.run(db.updateTable('endpoints').set({ subscriptions: '[]' }).where('branch_id', '=', branch.id));
  updateProjectVersion(metadata, branch.id);
  parts.catalog.copy(branch.id, backup.id, true);
  const source = metadata.get(ownerOfTimeline(backup.ancestor_timeline_id));
  if (source && originalsOf(metadata, source)[1]?.id === branch.id && !areSeparate(metadata, source, branch)) {
    reclaimPasswords(metadata, branch.id, parts.catalog.roles(source.id));
  }
  parts.catalog.detach(backup.id);
  parts.catalog.markPasswordsPending(branch.id);
  parts.branches.shardCopies.afterExchange(branch.id, backup.id);
  metadata.run(db.updateTable('restores').set({ restored_at: at }).where('backup_id', '=', backup.id));
}

/**
 * Returns the branch point to record for a branch after a restore, as `parent_lsn` and `parent_timestamp_us`. It
 * depends on where the restored data came from:
 * - The branch's own history: both values stay unchanged.
 * - The parent: they become the point that was restored.
 * - Any other branch: both become null.
 */
function parentPoint(
  branch: BranchRow,
  source: Pick<BranchRow, 'id'>,
  point: Pick<PointInHistory, 'lsn' | 'timestampUs'>,
): Pick<BranchRow, 'parent_lsn' | 'parent_timestamp_us'> {
  if (source.id === branch.id) {
    return { parent_lsn: branch.parent_lsn, parent_timestamp_us: branch.parent_timestamp_us };
  }
  if (source.id !== branch.parent_id) return { parent_lsn: null, parent_timestamp_us: null };
  return { parent_lsn: point.lsn, parent_timestamp_us: point.timestampUs ?? null };
}
