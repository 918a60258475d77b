/**
 * The state for a backup: a copy of one moment, made while the platform runs, and changed to what a platform must find that goes on from it elsewhere, perhaps beside
 * this one:
 *   - it knows no object store yet, and so takes the one in its own data directory, under a new identity;
 *   - it has no nodes, and one group of new safekeepers;
 *   - its new endpoints get none of the addresses that the original has given out since: what connects to those finds nobody;
 *   - subscriptions are disabled at the first start of each branch, as in any copy: the original may go on with them.
 */
import { closeSync, fsyncSync, openSync } from 'node:fs';
import { DatabaseSync } from 'node:sqlite';
import { db, lit } from './query.ts';
import type { Shard } from './shard-layouts.ts';
import { SqliteStatements } from './sqlite-statements.ts';
import type { State } from './state.ts';

export interface BranchTimeline {
  readonly timelineId: string;
  /** It is there for its users. Others may be gone already. */
  readonly isReady: boolean;
  /** The last point of it that a merge is known by: a backup that ends before would have the merge, and not its rows. */
  readonly mergedLsn: number;
  /** Present for each shard in the last layout of a branch that is or was sharded. */
  readonly layout?: { readonly homeTimelineId: string; readonly version: number };
}

/** More endpoints than the original makes between a backup and its use. */
const SKIPPED_ADDRESSES = 65_536;

/** Writes the copy to `path`, durably, and tells which timelines belong to it. */
export function copyState(state: State, path: string): BranchTimeline[] {
  state.copyTo(path);
  const copy = new DatabaseSync(path);
  let timelines: BranchTimeline[];
  try {
    const statements = new SqliteStatements(copy);
    copy.exec('BEGIN');
    detachFromOriginal(statements);
    forgetCluster(statements);
    renewSafekeepers(statements);
    copy.exec('COMMIT');
    const layouts = layoutsByBranch(statements);
    timelines = statements.all(branchesWithMergedLsn()).map((row) => ({
      timelineId: row.timeline_id,
      isReady: row.state === 'ready' && row.deleted_at === null,
      mergedLsn: Math.max(row.from_lsn ?? 0, row.into_lsn ?? 0),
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

function branchesWithMergedLsn() {
  return db.selectFrom('branches').select((eb) => [
    'id',
    'timeline_id',
    'state',
    'deleted_at',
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
  ]);
}

function detachFromOriginal(copy: SqliteStatements): void {
  copy.run(db.deleteFrom('settings').where('name', 'in', ['object-store-url', 'object-store-id']));
  copy.run(
    db
      .updateTable('settings')
      .set((eb) => ({
        value: eb.cast<string>(eb(eb.cast<number>('value', 'integer'), '+', lit(SKIPPED_ADDRESSES)), 'text'),
      }))
      .where('name', '=', 'last-endpoint-number'),
  );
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
}

/** A backup has only the templates that projects descend from, so new projects get a new one. */
function forgetCluster(copy: SqliteStatements): void {
  for (const table of ['attachments', 'placements', 'nodes'] as const) copy.run(db.deleteFrom(table));
  for (const pattern of ['safekeepers-%', 'template-%', 'rebuilt-logs', 'loaded-backup', 'cluster-version']) {
    copy.run(db.deleteFrom('settings').where('name', 'like', pattern));
  }
}

/** None of the old ones' disks is there: their ids, and a change that is under way, mean nothing. */
function renewSafekeepers(copy: SqliteStatements): void {
  const [row] = copy.all(db.selectFrom('settings').select('value').where('name', '=', 'safekeepers'));
  if (row === undefined) return;
  const { members, newMembers } = JSON.parse(row.value) as { members: number[]; newMembers?: number[] };
  const renewed = (newMembers ?? members).map((_, index) => index + 1);
  const set = (name: string, value: string) =>
    copy.run(db.updateTable('settings').set({ value }).where('name', '=', name));
  set('safekeepers', JSON.stringify({ version: 1, members: renewed }));
  set('last-safekeeper-id', String(renewed.length));
}
