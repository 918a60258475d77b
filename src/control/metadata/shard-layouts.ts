/**
 * The layouts of sharded branches (docs/internals/sharding.md). A layout belongs to the timeline of the home shard, so
 * it follows the data when a restore swaps timelines. The layout with the highest version is the current one.
 *
 * Every other shard is a hidden branch whose `holder` is that timeline. It is marked as deleted while it serves no
 * clients: after an undo, in a snapshot, and while its home branch is deleted.
 */
import { type BucketRange, CLOCK_DIFFERENCE_MAX_US, type ShardSpec } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { db, lit, type Parameter, prepared } from './query.ts';
import type { BranchRow, Row, Metadata } from './metadata.ts';
import { heldBy, ownerOfTimeline } from './conditions.ts';

export const HOME_SHARD = 's1';

export interface Shard extends BucketRange {
  readonly name: string;
  /** The ID of the shard's hidden branch. Null for the home shard. */
  readonly branchId: string | null;
}

/** An LSN for each shard, by name. */
export type ShardLsns = Readonly<Record<string, Lsn>>;

export interface Layout {
  readonly timelineId: string;
  readonly version: number;
  /** The time of the switch on the control plane's clock, but not before `commitUs`. */
  readonly sinceUs: number;
  /** If the switch has moved buckets, the latest timestamp of the commits before it in their two shards. */
  readonly commitUs?: number | undefined;
  /**
   * The heads of the shards at the switch, or the branch points of a copy. No earlier layout applies beyond these LSNs.
   * Undefined if they were not recorded (`uncertainPeriodAt`).
   */
  readonly switchLsns?: ShardLsns | undefined;
  /**
   * If the branch was copied from a sharded branch, its first shard layout stores here the ID of the timeline that has
   * the earlier layouts.
   */
  readonly sourceTimelineId: string | null;
  readonly database: ShardSpec['database'];
  /** The shards in bucket order. Empty if the branch is no longer sharded. */
  readonly shards: readonly Shard[];
  /**
   * The number that the next new shard gets. Each shard number has its own block of sequence values, so numbers are
   * never reused.
   */
  readonly nextNumber: number;
}

export interface PastLayout {
  /** Undefined before the first `strata shards init`. */
  readonly layout: Layout | undefined;
  /** The last LSN of each shard to which the layout applies, if it is known. */
  readonly endLsns: ShardLsns;
  /** The start of the next layout, or Infinity. */
  readonly endUs: number;
}

const newestFirst = (timelineId: Parameter<string>) =>
  db.selectFrom('shard_layouts').selectAll().where('timeline_id', '=', timelineId).orderBy('version', 'desc');
const allOfTimeline = prepared(newestFirst);
const lastOfTimeline = prepared((timelineId: Parameter<string>) => newestFirst(timelineId).limit(lit(1)));
const shardsOfTimeline = prepared((timelineId: Parameter<string>) => heldBy('shard', timelineId));

/** Returns the timeline's newest layout, which has no shards if the branch is no longer sharded. */
export function lastLayout(metadata: Metadata, timelineId: string): Layout | undefined {
  const row = metadata.get(lastOfTimeline(timelineId));
  return row && toLayout(row);
}

/** Returns the newest layout of each of a project's timelines that has one, by timeline ID. */
export function lastLayouts(metadata: Metadata, projectId: string): Map<string, Layout> {
  const timelines = db.selectFrom('branches').select('timeline_id').where('project_id', '=', projectId);
  const all = db.selectFrom('shard_layouts').selectAll().where('timeline_id', 'in', timelines).orderBy('version');
  return new Map(metadata.all(all).map((row) => [row.timeline_id, toLayout(row)]));
}

/** Returns the branch's current layout, or undefined if it is not sharded. */
export function currentLayout(metadata: Metadata, home: BranchRow): Layout | undefined {
  const layout = lastLayout(metadata, home.timeline_id);
  return layout?.shards.length === 0 ? undefined : layout;
}

/** Returns all retained layouts of the timeline, newest first. */
export function layoutsOf(metadata: Metadata, timelineId: string): Layout[] {
  return metadata.all(allOfTimeline(timelineId)).map(toLayout);
}

/**
 * Returns the layout at a time, to which the home shard resolves as `homeLsn`. Throws `history-gone` if that layout was
 * removed.
 */
export function layoutAt(metadata: Metadata, timelineId: string, timeUs: number, homeLsn: Lsn): PastLayout {
  const endLsns: Record<string, Lsn> = {};
  let endUs = Infinity;
  let isAllKept = true;
  for (const layout of layoutHistory(metadata, timelineId)) {
    const { shards, switchLsns = {} } = layout;
    // Without other shards, the LSN of the home shard shows that the switch has happened, whatever the clocks say.
    const isSwitched = shards.length <= 1 && homeLsn > (switchLsns[HOME_SHARD] ?? Infinity);
    if (isSwitched || startUsOf(layout) <= timeUs) return { layout, endLsns, endUs };
    for (const [name, lsn] of Object.entries(switchLsns)) endLsns[name] = Math.min(lsn, endLsns[name] ?? lsn);
    endUs = Math.min(endUs, startUsOf(layout));
    isAllKept = layout.sourceTimelineId === null && layout.version === 1;
  }
  if (!isAllKept) throw shardsGone(timeUs);
  return { layout: undefined, endLsns, endUs };
}

/**
 * Returns the period around `timeUs` in which the layout cannot be determined if the hosts' clocks differ, or undefined
 * if there is none. Such periods surround the switches that have no LSNs. Both ends are safe times.
 */
export function uncertainPeriodAt(metadata: Metadata, timelineId: string, timeUs: number) {
  const periods: { startUs: number; endUs: number }[] = [];
  for (const { switchLsns, sinceUs, sourceTimelineId } of layoutHistory(metadata, timelineId)) {
    if (switchLsns !== undefined) continue;
    const startUs = sinceUs - CLOCK_DIFFERENCE_MAX_US;
    // A copy moves no rows, so its own layout applies from its creation.
    const endUs = sourceTimelineId === null ? sinceUs + CLOCK_DIFFERENCE_MAX_US : sinceUs;
    const later = periods.at(-1);
    if (later === undefined || later.startUs >= endUs) periods.push({ startUs, endUs });
    else Object.assign(later, { startUs: Math.min(later.startUs, startUs), endUs: Math.max(later.endUs, endUs) });
  }
  return periods.find(({ startUs, endUs }) => startUs < timeUs && timeUs < endUs);
}

/** Yields the retained layouts of the timeline and of those from which it was copied, newest first. */
function* layoutHistory(metadata: Metadata, timelineId: string): Generator<Layout> {
  for (let layouts = layoutsOf(metadata, timelineId); layouts.length > 0;) {
    yield* layouts;
    const { sourceTimelineId: sourceId, version } = layouts.at(-1)!;
    // The source's later layouts are not in the history of the copy.
    layouts = sourceId === null ? [] : layoutsOf(metadata, sourceId).filter((each) => each.version <= version);
  }
}

/** Returns the first commit timestamp to which the layout applies. */
export function startUsOf(layout: Layout): number {
  return layout.commitUs ?? layout.sinceUs;
}

export function shardsGone(timeUs: number): StrataError {
  const time = new Date(timeUs / 1000).toISOString();
  return new StrataError('history-gone', `the shards of ${time} are no longer kept: specify a later time`);
}

export function insertLayout(metadata: Metadata, layout: Layout): void {
  metadata.insert('shard_layouts', {
    timeline_id: layout.timelineId,
    version: layout.version,
    since_us: layout.sinceUs,
    commit_us: layout.commitUs ?? null,
    switch_lsns: layout.switchLsns === undefined ? null : JSON.stringify(layout.switchLsns),
    source_timeline_id: layout.sourceTimelineId,
    db_name: layout.database.name,
    db_oid: layout.database.oid,
    shards: JSON.stringify(layout.shards),
    next_number: layout.nextNumber,
  });
}

/**
 * Builds the next version of the shard layout. Its start time is later than the millisecond `nowMs`, so that commits in
 * that millisecond still belong to the previous layout.
 */
export function nextLayout(layout: Layout, nowMs: number, change: Partial<Layout> & { switchLsns: ShardLsns }): Layout {
  const commitUs = change.commitUs === undefined ? undefined : Math.max(change.commitUs, startUsOf(layout));
  const sinceUs = Math.max((nowMs + 1) * 1000, layout.sinceUs, change.sinceUs ?? 0, commitUs ?? 0);
  return { ...layout, ...change, version: layout.version + 1, sinceUs, commitUs, sourceTimelineId: null };
}

/** Returns the branches that are or were sharded, including snapshots and deleted branches, but no temporary ones. */
export function branchesWithLayouts(metadata: Metadata, projectId?: string): BranchRow[] {
  const homes = metadata.all(
    db
      .selectFrom('branches')
      .selectAll()
      .where('timeline_id', 'in', db.selectFrom('shard_layouts').select('timeline_id'))
      .where('kind', '<>', lit('temporary')),
  );
  // With this condition in the query, SQLite would read all branches of the project.
  return homes.filter((home) => projectId === undefined || home.project_id === projectId);
}

/** Whether the branch is a shard other than a home shard. */
export function isShard({ kind }: Pick<BranchRow, 'kind'>): boolean {
  return kind === 'shard';
}

/** Returns a shard's home branch. A branch that is not a shard is its own home. */
export function homeOf(metadata: Metadata, branch: BranchRow): BranchRow | undefined {
  return isShard(branch) ? metadata.get(ownerOfTimeline(branch.holder!)) : branch;
}

/** Returns true for a temporary branch, and for each shard of one. */
export function isPastCopy(metadata: Metadata, branch: BranchRow): boolean {
  return homeOf(metadata, branch)?.kind === 'temporary';
}

/** Returns true if any retained layout includes the shard. */
export function isInLayout(metadata: Metadata, shard: BranchRow): boolean {
  const layouts = layoutsOf(metadata, shard.holder!);
  return layouts.some(({ shards }) => shards.some(({ branchId }) => branchId === shard.id));
}

export function branchOfShard(metadata: Metadata, home: BranchRow, { branchId }: Shard): BranchRow {
  return branchId === null ? home : metadata.byId('branches', branchId)!;
}

/** Returns the branch of a current shard. A branch that is not sharded is its own home shard. */
export function shardByName(metadata: Metadata, home: BranchRow, name = HOME_SHARD): BranchRow {
  if (name === HOME_SHARD) return home;
  const shard = currentLayout(metadata, home)?.shards.find((each) => each.name === name);
  if (shard !== undefined) return branchOfShard(metadata, home, shard);
  throw new StrataError('not-found', `branch ${home.name} has no shard ${name}: run "strata shards list"`);
}

/** Returns the hidden shard branches of the current layout, without the home shard's branch. */
export function servingShards(metadata: Metadata, home: BranchRow): BranchRow[] {
  return (currentLayout(metadata, home)?.shards.slice(1) ?? []).flatMap(
    ({ branchId }) => metadata.byId('branches', branchId) ?? [],
  );
}

/**
 * Returns the hidden branches of all shards that belong to the home shard's timeline. This includes the shards of
 * earlier layouts, and a shard that a split is creating.
 */
export function retainedShards(metadata: Metadata, home: Pick<BranchRow, 'timeline_id'>): BranchRow[] {
  return metadata.all(shardsOfTimeline(home.timeline_id));
}

/**
 * Returns the column values that mark a new row of `branches` as a shard of `home`. Branch names must be unique, so the
 * name includes the branch's ID.
 */
export function shardColumns(home: BranchRow, id: string, shardName: string) {
  return {
    ...{ id, name: `${shardName} ${id}`, project_id: home.project_id, kind: 'shard', holder: home.timeline_id },
    ...{ protected: home.protected, restricted: home.restricted, deleted_at: home.deleted_at },
  } satisfies Partial<BranchRow>;
}

export function shardNameOf({ name }: BranchRow): string {
  return name.split(' ')[0]!;
}

/**
 * Propagates the branch's deletion and protection status to its shards. Call it in the transaction that changes either.
 */
export function updateShardsOf(metadata: Metadata, homeId: string): void {
  const home = metadata.byId('branches', homeId)!;
  for (const { id } of servingShards(metadata, home)) {
    metadata.update('branches', id, { protected: home.protected, deleted_at: home.deleted_at });
  }
}

/** Returns true if the timeline is sharded now, or was sharded at some point of its history. */
export function hasShardHistory(metadata: Metadata, timelineId: string): boolean {
  return hadShards(lastLayout(metadata, timelineId));
}

export function hadShards(layout: Layout | undefined): boolean {
  return layout !== undefined && (layout.shards.length > 0 || layout.nextNumber > 2);
}

function toLayout(row: Row<'shard_layouts'>): Layout {
  return {
    timelineId: row.timeline_id,
    version: row.version,
    sinceUs: row.since_us,
    commitUs: row.commit_us ?? undefined,
    switchLsns: row.switch_lsns === null ? undefined : (JSON.parse(row.switch_lsns) as ShardLsns),
    sourceTimelineId: row.source_timeline_id,
    database: { name: row.db_name, oid: row.db_oid },
    shards: JSON.parse(row.shards) as Shard[],
    nextNumber: row.next_number,
  };
}
