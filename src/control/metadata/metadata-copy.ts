/**
 * Copies the metadata database for a backup, as a consistent snapshot while the platform runs. The copy is adjusted so
 * that a new platform can start from it elsewhere, even while the original platform runs:
 *
 * - The object store setting is removed. The new platform uses a store in its data directory, under a new identity.
 * - The cluster's nodes are removed, and the safekeepers are replaced by one group of new ones.
 * - New endpoints skip the addresses that the original may have allocated since, so connections to those fail.
 * - Each branch disables its subscriptions at its first start, because the original may still use them.
 * - Followed branches stop, and leave the source's slot alone, for the same reason.
 */
import { closeSync, fsyncSync, openSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import { newLeftoverSlot } from './follows.ts';
import { ORDINARY } from './branch-kinds.ts';
import { db, lit } from './query.ts';
import type { Shard } from './shard-layouts.ts';
import { SqliteStatements } from './sqlite-statements.ts';
import type { BranchRow, Metadata } from './metadata.ts';

type Statements = Pick<SqliteStatements, 'all' | 'run'>;
type BranchUpdate = (id: string, values: Partial<Omit<BranchRow, 'id'>>) => unknown;

export interface BranchTimeline {
  readonly timelineId: string;
  /** True if the branch is ready and not deleted. If false, storage may no longer have its timeline. */
  readonly isReady: boolean;
  /**
   * The highest LSN of this timeline at which the metadata records a merge, a masked refresh, a move of sequences or
   * the replacement of inherited credentials. A platform backup must include the timeline up to this LSN. Otherwise its
   * metadata would list changes that the backup lacks.
   */
  readonly recordedLsn: number;
  /** This and `jobMark` are undefined in the copy of a cluster that runs the previous release. */
  readonly branchId?: string | undefined;
  /**
   * Changes before the timeline gets data that is safe only with its record in the metadata: a merge, a masked refresh,
   * or the rows of a branch that has just been restricted, cut over or denied its outbound connections.
   */
  readonly jobMark?: string | undefined;
  /**
   * Set if the timeline is one of the shards in a branch's most recent shard layout. That includes the home shard, and
   * applies even if the branch is no longer sharded. The fields identify the layout.
   */
  readonly layout?: { readonly homeTimelineId: string; readonly version: number };
}

/**
 * In a backup of the metadata, the counter that allocates endpoints' loopback addresses is advanced by this much. A
 * platform that starts from the backup then does not reuse the addresses that the original platform has allocated
 * since.
 */
const SKIPPED_ADDRESSES = 65_536;

/** Writes a backup's copy of the metadata durably to `path`, and returns the timelines that the copy refers to. */
export async function copyMetadata(metadata: Metadata, path: string): Promise<BranchTimeline[]> {
  await metadata.copyWithPauses(path);
  const copy = new DatabaseSync(path);
  let timelines: BranchTimeline[];
  try {
    const statements = new SqliteStatements(copy);
    copy.exec('BEGIN');
    detachFromOriginal(statements);
    leaveSources(statements, 'the platform was restored from a backup');
    forgetCluster(statements);
    renewSafekeepers(statements);
    copy.exec('COMMIT');
    const layouts = layoutsByBranch(statements);
    timelines = statements.all(branchesWithLsns()).map((row) => ({
      timelineId: row.timeline_id,
      isReady: row.state === 'ready' && row.deleted_at === null,
      recordedLsn: Math.max(
        row.passwords_lsn,
        row.isolated_lsn,
        ...[row.from_lsn, row.into_lsn, row.masked_lsn, row.refreshed_lsn, row.moved_lsn].map((lsn) => lsn ?? 0),
      ),
      branchId: row.id,
      jobMark: [
        ...[row.into_lsn, row.started_xid, row.refreshed_lsn, row.refreshing_lsn],
        ...[row.restricted, row.follow_method, row.allows_outbound],
      ].join(),
      ...(layouts.has(row.id) && { layout: layouts.get(row.id)! }),
    }));
  } finally {
    copy.close();
  }
  const file = openSync(path, 'r');
  fsyncSync(file);
  closeSync(file);
  return timelines;
}

/** Marks the branches of these timelines as removed in the copy at `path`, durably. */
export function removeBranches(path: string, timelineIds: readonly string[]): void {
  if (timelineIds.length === 0) return;
  using copy = new DatabaseSync(path);
  const statements = new SqliteStatements(copy);
  const update: BranchUpdate = (id, values) =>
    statements.run(db.updateTable('branches').set(values).where('id', '=', id));
  copy.exec('PRAGMA synchronous = FULL; BEGIN');
  for (const timelineId of timelineIds) {
    const [row] = statements.all(db.selectFrom('branches').selectAll().where('timeline_id', '=', timelineId));
    markRemoved(statements, update, row!, Date.now());
  }
  copy.exec('COMMIT');
}

/** For a branch whose timeline is gone. The next start of the control plane deletes its rows. */
export function markRemoved(copy: Statements, update: BranchUpdate, row: BranchRow, nowMs: number): void {
  // The job of a branch that is still being created either creates the timeline, or fails and removes the branch.
  if (row.state === 'init') return;
  const removed = { deleted_at: nowMs, recoverable_until: null };
  update(row.id, { ...removed, ...ORDINARY, is_default: 0 });
  copy.run(db.updateTable('endpoints').set({ deleted_at: nowMs }).where('branch_id', '=', row.id));
  copy.run(db.updateTable('branches').set({ parent_id: null, parent_lsn: null }).where('parent_id', '=', row.id));
  if (row.is_default === 0) return;
  const others = db.selectFrom('branches').select('id').where('project_id', '=', row.project_id);
  const [heir] = copy.all(others.where('kind', '=', 'branch').where('deleted_at', 'is', null).orderBy('created_at'));
  if (heir === undefined) copy.run(db.updateTable('projects').set(removed).where('id', '=', row.project_id));
  else update(heir.id, { is_default: 1 });
}

function layoutsByBranch(copy: SqliteStatements): Map<string, NonNullable<BranchTimeline['layout']>> {
  const rows = copy.all(
    db
      .selectFrom('shard_layouts')
      .innerJoin('branches', 'branches.timeline_id', 'shard_layouts.timeline_id')
      .select(['branches.id', 'branches.timeline_id', 'shard_layouts.version', 'shard_layouts.shards'])
      .orderBy('shard_layouts.version'),
  );
  const last = new Map(rows.map((row) => [row.id, row]));
  return new Map(
    [...last.values()].flatMap(({ id, timeline_id: homeTimelineId, version, shards }) => {
      const others = (JSON.parse(shards) as Shard[]).flatMap(({ branchId }) => branchId ?? []);
      return [id, ...others].map((branchId) => [branchId, { homeTimelineId, version }] as const);
    }),
  );
}

function branchesWithLsns() {
  return db.selectFrom('branches').select((eb) => [
    'id',
    'timeline_id',
    'state',
    'deleted_at',
    'passwords_lsn',
    'isolated_lsn',
    'restricted',
    'follow_method',
    'allows_outbound',
    eb
      .selectFrom('started_merges')
      .select(({ fn }) => fn<string | null>('group_concat', ['xid']).as('xids'))
      .whereRef('into_timeline_id', '=', 'timeline_id')
      .as('started_xid'),
    eb
      .selectFrom('masked_refreshes')
      .select(({ fn }) => fn.max('from_lsn').as('lsn'))
      .whereRef('masked_refreshes.timeline_id', '=', 'branches.timeline_id')
      .as('refreshing_lsn'),
    eb
      .selectFrom('ids_moves')
      .select(({ fn }) => fn.max('lsn').as('lsn'))
      .whereRef('ids_moves.timeline_id', '=', 'branches.timeline_id')
      .as('moved_lsn'),
    eb
      .selectFrom('merges')
      .select(({ fn }) => fn.max('from_lsn').as('lsn'))
      .whereRef('from_timeline_id', '=', 'timeline_id')
      .as('from_lsn'),
    eb
      .selectFrom('merges')
      .select(({ fn }) =>
        fn.max(fn.coalesce('undone_lsn', fn<number | null>('nullif', ['after_lsn', lit(0)]), 'before_lsn')).as('lsn'),
      )
      .whereRef('into_timeline_id', '=', 'timeline_id')
      .as('into_lsn'),
    eb
      .selectFrom('masked_branches')
      .select(({ fn }) => fn.max('source_lsn').as('lsn'))
      .whereRef('source_timeline_id', '=', 'timeline_id')
      .as('masked_lsn'),
    eb
      .selectFrom('masked_refreshes')
      .select(({ fn }) => fn.max(fn.coalesce('to_lsn', 'from_lsn')).as('lsn'))
      .whereRef('masked_refreshes.timeline_id', '=', 'branches.timeline_id')
      .as('refreshed_lsn'),
  ]);
}

function detachFromOriginal(copy: SqliteStatements): void {
  const names = ['object-store-url', 'object-store-id', 'owner-epoch', 'keyring', 'backup-schedule'];
  const ofCopies = ['drill-schedule', 'last-recovery', 'manual-backup', 'unfinished-move'];
  copy.run(db.deleteFrom('settings').where('name', 'in', [...names, ...ofCopies]));
  skipEndpointAddresses(copy);
}

export function skipEndpointAddresses(copy: Statements): void {
  copy.run(
    db
      .updateTable('settings')
      .set((eb) => ({
        value: eb.cast<string>(eb(eb.cast<number>('value', 'integer'), '+', lit(SKIPPED_ADDRESSES)), 'text'),
      }))
      .where('name', '=', 'last-endpoint-number'),
  );
}

/** Makes each branch disable its subscriptions at its next start. */
export function disableSubscriptions(copy: Statements): void {
  copy.run(
    db.updateTable('branches').set((eb) => ({
      copies_subscriptions: 1,
      disabled_subscriptions: eb.fn.coalesce(
        eb
          .selectFrom('endpoints')
          .select('subscriptions')
          .whereRef('branch_id', '=', 'branches.id')
          .where('subscriptions', '<>', lit('[]'))
          .where('endpoints.deleted_at', 'is', null)
          .$asScalar(),
        'disabled_subscriptions',
      ),
    })),
  );
  copy.run(db.updateTable('endpoints').set({ subscriptions: '[]' }).where('subscriptions', '<>', lit('[]')));
  // The original platform may still run the scheduled jobs, so they wake an endpoint only after its first start.
  copy.run(db.updateTable('endpoints').set({ next_job_at: null }).where('next_job_at', 'is not', null));
}

/** Leaves the slots of subscriptions and follows to another platform. `message` says why following has stopped. */
export function leaveSources(copy: Statements, message: string): void {
  disableSubscriptions(copy);
  const at = Date.now();
  // The original platform may still be running, so the copy only reports its slots, and never drops them.
  copy.run(db.updateTable('leftover_slots').set({ cause: 'restore', reason: null }).where('cause', '=', 'stop'));
  copy.run(db.updateTable('leftover_slots').set({ sealed_source: null }).where('cause', '<>', 'restore'));
  for (const follow of copy.all(db.selectFrom('follows').selectAll().where('released_at', 'is', null))) {
    copy.run(db.insertInto('leftover_slots').values(newLeftoverSlot(follow, 'restore', at)));
  }
  const stopped = { stop_reason: 'restored', stop_message: message, stopped_at: at };
  copy.run(db.updateTable('follows').set(stopped).where('stopped_at', 'is', null));
  copy.run(db.updateTable('follows').set({ released_at: at }).where('released_at', 'is', null));
}

/**
 * Removes the nodes and settings of a multi-host cluster from a backup's copy of the metadata. Also removes the records
 * of project templates, because the backup contains only those templates that its projects descend from.
 */
export function forgetCluster(copy: Statements): void {
  for (const table of ['attachments', 'placements', 'nodes'] as const) copy.run(db.deleteFrom(table));
  const names = ['rebuilt-logs', 'loaded-backup', 'cluster-version', 'control-addresses'];
  for (const pattern of ['safekeepers-%', 'template-%', ...names]) {
    copy.run(db.deleteFrom('settings').where('name', 'like', pattern));
  }
}

/**
 * Resets the safekeeper configuration in a backup's metadata. The backup has none of the safekeepers' disks, so their
 * IDs and any pending membership change are meaningless.
 */
export function renewSafekeepers(copy: Statements): void {
  const [row] = copy.all(db.selectFrom('settings').select('value').where('name', '=', 'safekeepers'));
  if (row === undefined) return;
  const { members, newMembers } = JSON.parse(row.value) as { members: number[]; newMembers?: number[] };
  const renewed = (newMembers ?? members).map((_, index) => index + 1);
  const set = (name: string, value: string) =>
    copy.run(db.updateTable('settings').set({ value }).where('name', '=', name));
  set('safekeepers', JSON.stringify({ version: 1, members: renewed }));
  set('last-safekeeper-id', String(renewed.length));
}
