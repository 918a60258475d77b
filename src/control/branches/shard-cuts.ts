/**
 * Finds a consistent cut: a point in each shard of a branch such that no two-phase commit is only partly included
 * (docs/internals/sharding.md). This module writes nothing.
 */
import { CLOCK_DIFFERENCE_MAX_US } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { requireAllowed } from '../core/branch-traits.ts';
import type { ControlContext } from '../core/context.ts';
import { formatTimestampUs } from '../core/timestamps.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import { branchPointOf, startLsnOf } from '../metadata/branch-versions.ts';
import { backupsOf } from '../metadata/conditions.ts';
import {
  currentLayout,
  hasShardHistory,
  HOME_SHARD,
  homeOf,
  lastLayout,
  type Layout,
  layoutAt,
  layoutsOf,
  servingShards,
  shardsGone,
  uncertainPeriodAt,
} from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import {
  type BranchPoints,
  parsedLsn,
  type PointInHistory,
  type PointOptions,
  restrictedHistory,
} from './branch-points.ts';

const HOLD_ATTEMPTS = 5;

export interface ShardPoint {
  readonly source: BranchRow;
  /** The timeline that contains `lsn`. It belongs to the shard's branch, `source`, or to an ancestor of that branch. */
  readonly timelineId: string;
  readonly lsn: Lsn;
}

export interface ShardCut {
  readonly layout: Layout;
  readonly timeUs: number;
  /** One position in history for each shard of `layout`, except the home shard. */
  readonly points: readonly ShardPoint[];
  readonly isHead: boolean;
}

/**
 * The position in a branch's history from which a copy of the branch is made. For a sharded branch, the inherited
 * fields describe the home shard, and `cut` has the matching position in each other shard. `cut` is absent if the
 * branch was not sharded at that time.
 */
export interface CopyPoint extends PointInHistory {
  readonly cut?: ShardCut;
}

export class ShardCuts {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  readonly #points: BranchPoints;

  constructor(context: ControlContext, endpoints: Endpoints, points: BranchPoints) {
    this.#context = context;
    this.#endpoints = endpoints;
    this.#points = points;
  }

  /**
   * Finds the point from which to copy a branch. It works like `BranchPoints.find()`, but for a sharded branch it finds
   * one position in each shard, such that they are consistent with each other.
   */
  async find(branch: BranchRow, at: PointOptions): Promise<CopyPoint> {
    const { metadata } = this.#context;
    if (at.lsn !== undefined) requireAllowed(metadata, branch, 'use_lsn');
    const isHead = at.lsn === undefined && at.timestamp === undefined;
    if (isHead && lastLayout(metadata, branch.timeline_id) !== undefined) return this.#atHead(branch);
    const point = await this.#points.find(branch, at);
    if (point.timestampUs !== undefined) return this.#atTime(branch, point, point.timestampUs);
    // Check again whether the branch has a shard layout, because it may have been sharded during the `await`.
    return isHead && lastLayout(metadata, branch.timeline_id) !== undefined ? this.#atHead(branch) : point;
  }

  /**
   * Returns the position in each shard from which to copy a sharded snapshot. These are the branch points of the
   * snapshot's shards. They are still a consistent cut, because a snapshot is never written.
   */
  ofSnapshot(snapshot: BranchRow): ShardCut | undefined {
    const { metadata } = this.#context;
    const layout = lastLayout(metadata, snapshot.timeline_id);
    const points = servingShards(metadata, snapshot).map((source) => ({ source, ...branchPointOf(source) }));
    return layout && { layout, timeUs: layout.sinceUs, points, isHead: true };
  }

  /** Returns the point at which the branch's own history begins, with the branch point of each of its first shards. */
  async atBeginning(branch: BranchRow): Promise<CopyPoint> {
    const { metadata } = this.#context;
    const point = await this.#points.find(branch, { lsn: formatLsn(startLsnOf(branch)) });
    const layout = layoutsOf(metadata, branch.timeline_id).at(-1);
    if (layout === undefined || (layout.sourceTimelineId === null && layout.version === 1)) return point;
    if (layout.sourceTimelineId === null) throw shardsGone(branch.created_at * 1000);
    const points = layout.shards.slice(1).map(({ branchId }) => {
      const source = metadata.byId('branches', branchId);
      if (source === undefined) throw shardsGone(layout.sinceUs);
      return { source, ...branchPointOf(source) };
    });
    return { ...point, cut: { layout, timeUs: layout.sinceUs, points, isHead: false } };
  }

  /**
   * Like `find()`, but accepts one LSN of a sharded branch: its `parent_lsn`, which stands for the state of all shards
   * at its branch point. If the branch was restored to its own past, a backup branch has that state.
   */
  async findForDiff(branch: BranchRow, at: PointOptions): Promise<CopyPoint> {
    const lsn = at.lsn === undefined || at.timestamp !== undefined ? undefined : parsedLsn(at.lsn);
    const origin = lsn === branch.parent_lsn ? this.#beforeRestores(branch) : undefined;
    if (origin === undefined || startLsnOf(origin) !== lsn) return this.find(branch, at);
    if (origin.restricted > branch.restricted) throw restrictedHistory(branch, origin);
    return this.atBeginning(origin);
  }

  /**
   * Runs `work` while the given sharded branches are held in a consistent state: their shard layouts cannot change, and
   * their home shards cannot decide a two-phase commit. A suspended home shard is left suspended. If it wakes and
   * writes WAL during `work`, `work` is run again. Throws if one of the branches was restored meanwhile.
   */
  holding<T>(homes: readonly BranchRow[], work: () => Promise<T>): Promise<T> {
    // Lock the branches in the order of their IDs, to prevent deadlock.
    const inOrder = homes.toSorted((a, b) => (a.id < b.id ? -1 : 1));
    const attempts = async (): Promise<T> => {
      for (let attempt = 0; attempt < HOLD_ATTEMPTS; attempt++) {
        const done = await this.#tryHoldingCommits(inOrder, work);
        if (done !== undefined) return done.result;
      }
      const names = homes.map(({ name }) => name).join(', ');
      throw new StrataError('unavailable', `the computes of ${names} kept starting and stopping: try again`);
    };
    return inOrder.reduceRight(
      (inner, { id }) =>
        () =>
          this.#context.operations.locks.hold('layout', { branchId: id }, inner),
      attempts,
    )();
  }

  /**
   * Follows a sharded branch's restores to its own past backwards, and returns the backup branch of the first one, or
   * the branch itself if there is none. Returns undefined if the branch's history has no shards.
   */
  #beforeRestores(branch: BranchRow): BranchRow | undefined {
    const { metadata } = this.#context;
    if (!hasShardHistory(metadata, branch.timeline_id)) return undefined;
    const backups = metadata.all(backupsOf(branch.id));
    for (let origin = branch; ;) {
      const copiedFrom = layoutsOf(metadata, origin.timeline_id).at(-1)?.sourceTimelineId;
      const backup = backups.find(({ timeline_id: timelineId }) => timelineId === copiedFrom);
      if (backup === undefined) return origin;
      origin = backup;
    }
  }

  async #tryHoldingCommits<T>(homes: readonly BranchRow[], work: () => Promise<T>): Promise<{ result: T } | undefined> {
    const { metadata, storage, computeShards } = this.#context;
    const { records, lifecycle } = this.#endpoints;
    const split = homes.filter((home) => (currentLayout(metadata, home)?.shards.length ?? 0) > 1);
    const { awake = [], asleep = [] } = Object.groupBy(split, (home) => {
      const writer = home.deleted_at === null ? records.writerOf(home.id) : undefined;
      return writer === undefined || !records.exists(writer.id) || lifecycle.isAsleep(writer) ? 'asleep' : 'awake';
    });
    const heads = async () => (await Promise.all(asleep.map((home) => storage.headLsn(home.timeline_id)))).join();
    let done: { result: T } | undefined;
    let isHeld = false;
    const unlessWritten = async (): Promise<void> => {
      isHeld = true;
      const before = await heads();
      const result = await work();
      if (before === (await heads())) done = { result };
    };
    const hold = awake.reduceRight(
      (inner, home) => () => lifecycle.withAwakeCompute(home, ({ id }) => computeShards.holdingCommits(id, inner)),
      unlessWritten,
    );
    await hold().catch((error: unknown) => {
      // A home shard that was starting or stopping may get no room in its quota. The next attempt finds it suspended.
      if (isHeld || !(error instanceof StrataError) || error.code !== 'quota-exceeded') throw error;
    });
    const restored = homes.find((home) => metadata.byId('branches', home.id)?.timeline_id !== home.timeline_id);
    if (restored === undefined) return done;
    throw new StrataError('unavailable', `branch ${restored.name} was restored meanwhile: try again`);
  }

  #atHead(home: BranchRow): Promise<CopyPoint> {
    const { metadata, storage, now } = this.#context;
    return this.holding([home], async () => {
      const layout = lastLayout(metadata, home.timeline_id)!;
      const timeUs = Math.max(now() * 1000, layout.sinceUs);
      // Read the home shard's LSN before those of the other shards. If it includes the decision of a two-phase commit,
      // the other LSNs then include that commit's PREPARE.
      const point = await this.#points.find(home, {});
      const headOf = async (source: BranchRow): Promise<ShardPoint> => ({
        source,
        timelineId: source.timeline_id,
        lsn: await storage.headLsn(source.timeline_id),
      });
      const points = await Promise.all(servingShards(metadata, home).map(headOf));
      return { ...point, cut: { layout, timeUs, points, isHead: true } };
    });
  }

  async #atTime(home: BranchRow, found: PointInHistory, timeUs: number): Promise<CopyPoint> {
    const { metadata, config } = this.#context;
    const period = config.hasStandbys && uncertainPeriodAt(metadata, found.keeper.timeline_id, timeUs);
    if (period) {
      const [time, start, end] = [timeUs, period.startUs, period.endUs].map(formatTimestampUs);
      const problem = `the shards of ${time} are unknown, because they changed around then and clocks can differ`;
      throw new StrataError('bad-request', `${problem}: specify a time before ${start} or after ${end}`);
    }
    const { layout, endLsns, endUs } = layoutAt(metadata, found.keeper.timeline_id, timeUs, found.lsn);
    const point = await this.#withinLayout(home, found, endLsns[HOME_SHARD], endUs);
    if (layout === undefined) return point;
    const pointOf = async ({ name, branchId }: Layout['shards'][number]): Promise<ShardPoint> => {
      const source = metadata.byId('branches', branchId);
      if (source === undefined) throw shardsGone(timeUs);
      if (source.restricted > point.keeper.restricted) {
        throw restrictedHistory(point.keeper, homeOf(metadata, source) ?? source);
      }
      const own = await this.#points.find(source, { timestamp: formatTimestampUs(timeUs) });
      const { branch, lsn } = await this.#withinLayout(source, own, endLsns[name], endUs);
      return { source, timelineId: branch.timeline_id, lsn };
    };
    const points = await Promise.all(layout.shards.slice(1).map(pointOf));
    return { ...point, cut: { layout, timeUs, points, isHead: false } };
  }

  /**
   * Moves a shard's point in time back to `endLsn`, at which the layout of that time ended. If the shard's clock is
   * behind, the point can have commits of the next layout, although that layout only begins at `endUs`.
   */
  async #withinLayout(shard: BranchRow, point: PointInHistory, endLsn: Lsn | undefined, endUs: number) {
    if (endLsn === undefined || point.lsn <= endLsn) return point;
    const { storage } = this.#context;
    const [{ timeline_id: timelineId }, timeUs] = [point.branch, point.timestampUs!];
    const lastCommitUs = await storage.timestampOfLsn(timelineId, point.lsn);
    const isLongBefore = endUs - (lastCommitUs ?? 0) > CLOCK_DIFFERENCE_MAX_US;
    if (endLsn < (await storage.status(timelineId)).oldestLsn) {
      // Storage keeps only the head of a shard that has had no commit during the retention period.
      if (isLongBefore) return point;
      throw shardsGone(timeUs);
    }
    const timestamp = formatTimestampUs(timeUs);
    if (isLongBefore && lastCommitUs !== (await storage.timestampOfLsn(timelineId, endLsn))) {
      const problem = `the shards of ${timestamp} are unknown, because a clock was set back after they changed`;
      throw new StrataError('bad-request', `${problem}: specify a time after ${formatTimestampUs(endUs)}`);
    }
    return this.#points.find(shard, { timestamp }, endLsn);
  }
}
