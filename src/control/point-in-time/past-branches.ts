/**
 * Provides internal branches that show a branch's state at a given LSN or time. Each is hidden from users and used by
 * one caller at a time. Afterwards its compute stays active for a while, in case the same state is requested again.
 */
import { formatLsn, parseLsn } from '../../postgres/lsn.ts';
import type { PointOptions } from '../branches/branch-points.ts';
import type { CopyPoint, ShardCut } from '../branches/shard-cuts.ts';
import { hasSeparateBranches } from '../endpoints/isolation.ts';
import type { ProjectParts } from '../projects/projects.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { currentLayout, servingShards } from '../metadata/shard-layouts.ts';
import { NEVER_SUSPEND } from '../endpoints/suspend.ts';
import type { Purpose } from '../metadata/branch-kinds.ts';
import type { TemporaryScope } from '../branches/temporary-branches.ts';

const CACHE_TTL_MS = 60_000;
/** Maximum number of internal branches that are cached for later diffs and merges. Each has running computes. */
const CACHE_SIZE_MAX = 4;

export interface PointOfBranch extends PointOptions {
  readonly branchId: string;
  /** Labels the internal branch. The default is `read`. */
  readonly purpose?: Purpose;
  /**
   * The timeline that contains `lsn`. By setting this, the caller guarantees that storage still has the LSN, even if
   * the branch is deleted or the LSN is older than the retention period.
   */
  readonly timelineId?: string;
  /**
   * Set if the internal branch must show only what has committed at this LSN, as just before a merge. All prepared
   * transactions, including a merge's, are then rolled back in the internal branch.
   */
  readonly isBeforeMerge?: true;
  /**
   * Set if the caller will write to the internal branch that is created at this LSN. That branch must then not be
   * reused for callers that only read.
   */
  readonly isWritten?: true;
  /** True if the results are shown to a caller who must not learn the branch's stored passwords. */
  readonly hidesSecrets?: boolean;
  /**
   * Allows the point to lie in the history of a restricted ancestor branch. Set it only if the caller reveals no rows
   * from that point.
   */
  readonly crossesRestriction?: true;
  /**
   * Set to copy all shards of a sharded branch, at one consistent point. Otherwise the internal branch is an unsharded
   * copy of the home shard, which has the whole schema but only some of the rows.
   */
  readonly withShards?: boolean;
  /** Set if `lsn` is the branch's own branch point. No other LSN identifies a state of all shards. */
  readonly isBeginning?: true;
}

interface CachedBranch {
  readonly branch: BranchRow;
  /** Encodes the options that a caller must share to reuse the branch. */
  readonly variant: string;
}

export class PastBranches {
  readonly #parts: ProjectParts;
  /** The cached internal branches that are not in use, oldest first. */
  #retained: readonly CachedBranch[] = [];

  constructor(parts: ProjectParts) {
    this.#parts = parts;
  }

  /**
   * Calls `use` with an internal branch that shows the state at `point`. Afterwards the internal branch is cached for
   * reuse, but only if `use` left its data unchanged. The callback `isAsBefore` decides that from the result of `use`.
   */
  async use<T>(
    projectId: string,
    asked: PointOfBranch,
    use: (past: BranchRow) => Promise<T>,
    isAsBefore: (used: T) => boolean = () => asked.isWritten !== true,
  ): Promise<T> {
    const { context, catalog, branches, endpoints } = this.#parts;
    const point =
      asked.crossesRestriction && asked.timelineId === undefined ? await this.#locate(projectId, asked) : asked;
    const { isBeforeMerge = false, isWritten = false } = point;
    // If some of the project's branches must not share credentials, remove the stored passwords from every state that
    // is only read for a comparison. A merge then cannot copy a password. It also cannot mistake a password that was
    // removed from a child branch for a change to merge.
    const hasNoSecrets =
      (!isWritten || point.hidesSecrets === true) && hasSeparateBranches(context.metadata, projectId);
    // These copies keep the state of a follow, or their prepared transactions (endpoints/compute-specs.ts).
    const startsDifferently = ['mask', 'source_commits', 'fast_forward'].includes(point.purpose ?? 'read');
    // A branch that was written is never reused for reads, because a rollback does not undo sequence increments.
    const variant = [isBeforeMerge, isWritten, hasNoSecrets, startsDifferently && point.purpose].join();
    using scope = branches.temporary.scope(point.purpose ?? 'read');
    const cached = await this.#take(scope, projectId, point, variant);
    const branch = cached ?? (await this.#create(scope, projectId, point));
    if (cached === undefined && hasNoSecrets) context.metadata.transaction(() => catalog.isolate(branch.id, 'all'));
    const run = () => use(branch);
    const used = await (isBeforeMerge ? endpoints.specs.withoutJointCommits(branch, run) : run());
    if (!isAsBefore(used)) return used;
    const [entry, untilMs] = [{ branch, variant }, context.now() + CACHE_TTL_MS];
    const all = [...this.#retained, entry];
    this.#retained = all.slice(-CACHE_SIZE_MAX);
    const isCached = () => this.#retained.includes(entry) && context.now() < untilMs;
    scope.keepWhile(branch, () => isCached() && context.disk?.shortage() === undefined);
    branches.temporary.sweep(all.map((each) => each.branch.id));
    return used;
  }

  /** Calls `use` with the endpoint ID of a running compute that shows the state at `point`. */
  withCompute<T>(projectId: string, point: PointOfBranch, use: (endpointId: string) => Promise<T>): Promise<T> {
    return this.use(projectId, point, (past) => this.#parts.endpoints.lifecycle.withCompute(past, ({ id }) => use(id)));
  }

  async #locate(projectId: string, point: PointOfBranch): Promise<PointOfBranch> {
    const { branches } = this.#parts;
    const branch = branches.ready(projectId, point.branchId);
    const found = await branches.points.findAnywhere(branch, point);
    if (found.branch.restricted <= branch.restricted && found.keeper.restricted <= branch.restricted) return point;
    return { ...point, timelineId: found.branch.timeline_id, lsn: formatLsn(found.lsn) };
  }

  /** Finds the point in the history of `branch` that `asked` describes, and the points of its shards if required. */
  #find(branch: BranchRow, { lsn, timestamp, withShards, isBeginning }: PointOfBranch): Promise<CopyPoint> {
    const { points, shardCuts } = this.#parts.branches;
    if (withShards !== true) return points.find(branch, { lsn, timestamp });
    return isBeginning === true ? shardCuts.atBeginning(branch) : shardCuts.findForDiff(branch, { lsn, timestamp });
  }

  async #take(scope: TemporaryScope, projectId: string, asked: PointOfBranch, variant: string) {
    if (!this.#retained.some(({ branch }) => this.#isThere(branch))) return undefined;
    const { branchId, lsn, timelineId } = asked;
    const { context, branches } = this.#parts;
    const point =
      timelineId === undefined
        ? await this.#find(branches.ready(projectId, branchId), asked)
        : { branch: { timeline_id: timelineId }, lsn: parseLsn(lsn!), cut: undefined };
    const found = this.#retained.find(
      (each) =>
        each.branch.ancestor_timeline_id === point.branch.timeline_id &&
        each.branch.ancestor_lsn === point.lsn &&
        each.variant === variant &&
        this.#isThere(each.branch) &&
        hasShardsOf(context.metadata, each.branch, point.cut),
    );
    this.#retained = this.#retained.filter((each) => each !== found);
    return found && scope.adopt(found.branch);
  }

  async #create(scope: TemporaryScope, projectId: string, point: PointOfBranch): Promise<BranchRow> {
    const { branchId, lsn, timelineId } = point;
    const { projects, branches } = this.#parts;
    const endpoint = { type: 'read_write', suspend_timeout_seconds: NEVER_SUSPEND } as const;
    if (timelineId !== undefined)
      return branches.createAt({ timelineId, lsn: parseLsn(lsn!) }, scope.reserve(), endpoint);
    const options = { parent_id: branchId };
    const findPoint = (parent: BranchRow) => this.#find(parent, point);
    return (await branches.create(projects.get(projectId), options, [endpoint], scope.reserve(), findPoint)).branch;
  }

  /** Returns false if the branch was removed, by the sweeper or with its project. */
  #isThere({ id }: BranchRow): boolean {
    return this.#parts.context.metadata.byId('branches', id)?.deleted_at === null;
  }
}

/** Returns true if the shards of an internal branch have the buckets of `cut`, and begin at its points. */
function hasShardsOf(metadata: Metadata, copy: BranchRow, cut: ShardCut | undefined): boolean {
  const [own, wanted] = [currentLayout(metadata, copy), cut?.layout].map((layout) =>
    (layout?.shards ?? []).map(({ end }) => end).join(),
  );
  const beginsAtCut = (shard: BranchRow, index: number): boolean =>
    shard.ancestor_timeline_id === cut!.points[index]!.timelineId && shard.ancestor_lsn === cut!.points[index]!.lsn;
  return own === wanted && servingShards(metadata, copy).every(beginsAtCut);
}
