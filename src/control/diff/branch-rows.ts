/**
 * Compares the rows of a branch with those of another branch or of an earlier point. Each side is read from an internal
 * branch at a fixed point, so the data is stable and no client is blocked. Only the pages that were written since the
 * two sides diverged are read (merge/diff/table-pairs.ts).
 */
import type { EndpointMerge } from '../../api/agent.ts';
import type { ComparisonReader, RowComparison } from '../../api/row-comparison.ts';
import type { ComparisonQuery } from '../../api/v2/diffs.ts';
import { StrataError } from '../../base/errors.ts';
import { holdAll, type Holder } from '../../base/concurrency/hold-all.ts';
import { formatLsn, type Lsn, parseLsn } from '../../postgres/lsn.ts';
import type { PastBranches, PointOfBranch } from '../point-in-time/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { currentLayout, hasShardHistory } from '../metadata/shard-layouts.ts';
import { changedPages } from './changed-pages.ts';
import { findBase } from './merge-base.ts';
import { changedInRange, shardRanges } from './shard-ranges.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';
import type { BranchParts } from '../branches/branch-parts.ts';

/** The parts of the control plane that a comparison of two branches uses. */
export interface DiffParts extends BranchParts {
  readonly pastBranches: PastBranches;
}

export interface ComparedPoints {
  /**
   * The earlier state or other branch that `changed` is compared with. If undefined, `changed` is compared with
   * `defaultBaseOf()`.
   */
  readonly base: PointOfBranch | undefined;
  readonly changed: PointOfBranch;
}

/** Long values are abbreviated, unless `abbreviates` is false. */
export type RowsAsked = Pick<
  RowComparison,
  'databases' | 'table' | 'childrenFirst' | 'withNewColumns' | 'abbreviates' | 'isForPatch'
>;

export interface ComparedBranches {
  readonly baseLsn: Lsn;
  readonly lsn: Lsn;
  /** The name of the base's sharded database, if it has one. */
  readonly shardedDatabase?: string | undefined;
  /** Streams the row differences between the two branches to `reader`. Repeated calls give the same result. */
  read(asked: RowsAsked, reader: ComparisonReader): Promise<void>;
  /**
   * The inputs with which a merge reuses this comparison: the endpoints of the two branches, and their changed pages.
   */
  readonly sides: Pick<EndpointMerge, 'baseEndpointId' | 'theirEndpointId' | 'comparison'>;
}

/** Prepares a row diff for a user, which covers all shards of a sharded branch. */
export async function withComparedRows<T>(
  parts: DiffParts,
  projectId: string,
  { base, changed }: ComparedPoints,
  use: (compared: Omit<ComparedBranches, 'sides'>) => Promise<T>,
): Promise<T> {
  const begin = base ?? (await defaultBaseOf(parts, projectId, changed));
  const points = { base: { ...begin, withShards: true }, changed: { ...changed, withShards: true } };
  return withComparedBranches(parts, projectId, points, use);
}

/** Prepares the comparison of two states. It covers only their home shards, unless the points have `withShards`. */
export async function withComparedBranches<T>(
  parts: DiffParts,
  projectId: string,
  points: ComparedPoints,
  use: (compared: ComparedBranches) => Promise<T>,
): Promise<T> {
  const { metadata, merger, storage } = parts.context;
  return withPoints(parts, projectId, points, ([before, after]) => {
    parts.branches.points.rejectAcrossUpgrade(before, after, 'compare rows', 'compare the results of queries instead');
    const shards = shardRanges(metadata, [before, after]);
    const changedBlocks = changedPages(storage, before, after);
    changedBlocks.catch(() => {}); // Avoid an unhandled rejection. The error is thrown when `changedBlocks` is awaited.
    return withComputes(parts, [before, after, ...shards.flatMap(({ computes }) => computes)], async (all) => {
      const [baseId, id, ...shardIds] = all;
      const pages = await changedBlocks;
      const ranges = await Promise.all(
        shards.map(async (range, at) => ({
          ...range,
          computes: [shardIds[2 * at]!, shardIds[2 * at + 1]!] as const,
          changed: await changedInRange(parts.context, range),
        })),
      );
      return use({
        baseLsn: before.ancestor_lsn,
        lsn: after.ancestor_lsn,
        shardedDatabase: currentLayout(metadata, before)?.database.name,
        sides: { baseEndpointId: baseId!, theirEndpointId: id!, comparison: pages },
        read: (asked, reader) =>
          merger.compareRows(baseId!, id!, { abbreviates: true, ...asked, ...pages }, reader, ranges),
      });
    });
  });
}

/** Calls `use` with two internal branches, which show the two states that a diff compares. */
export async function withPoints<T>(
  parts: DiffParts,
  projectId: string,
  { base, changed }: ComparedPoints,
  use: (sides: readonly [before: BranchRow, after: BranchRow]) => Promise<T>,
): Promise<T> {
  const begin = base ?? (await defaultBaseOf(parts, projectId, changed));
  const at =
    (point: PointOfBranch): Holder<BranchRow, T> =>
    (hold) =>
      parts.pastBranches.use(projectId, point, hold);
  return holdAll([at(begin), at(changed)], use);
}

/** Starts the computes of the branches concurrently, and calls `use` with their endpoint IDs. */
export function withComputes<T>(
  { endpoints }: DiffParts,
  branches: readonly BranchRow[],
  use: (endpointIds: readonly string[]) => Promise<T>,
): Promise<T> {
  const of =
    (branch: BranchRow): Holder<string, T> =>
    (hold) =>
      endpoints.lifecycle.withCompute(branch, ({ id }) => hold(id));
  return endpoints.lifecycle.wakes.together(() => holdAll(branches.map(of), use));
}

/**
 * Returns the state with which a diff compares a branch by default. That is the merge base with its parent, so that the
 * diff shows what a merge applies. Where that base does not apply or must not be read, it is the branch's beginning.
 */
export async function defaultBaseOf(
  parts: DiffParts,
  projectId: string,
  changed: PointOfBranch,
): Promise<PointOfBranch> {
  const { metadata } = parts.context;
  const { points } = parts.branches;
  const source = parts.branches.ready(projectId, changed.branchId);
  const beginning = beginningOf(source);
  const branch = source.parent_id === null ? undefined : metadata.byId('branches', source.parent_id);
  if (branch === undefined || (changed.lsn ?? changed.timestamp) !== undefined) return beginning;
  if (points.lineageOf(source) !== points.lineageOf(branch)) return beginning;
  const names = parts.catalog.databases(source.id).map(({ name }) => name);
  const bases = await Promise.all(names.map(async (name) => (await findBase(parts, { source, branch }, name)).base));
  const [base = beginning] = bases.toSorted((a, b) => parseLsn(a.lsn!) - parseLsn(b.lsn!));
  if (base.lsn === beginning.lsn) return beginning;
  const isHidden = metadata.byId('branches', base.branchId)!.restricted > source.restricted;
  if (base.timelineId !== undefined && !isHidden && !hasShardHistory(metadata, source.timeline_id)) return base;
  return source.parent_lsn === null ? beginning : { branchId: source.id, lsn: formatLsn(source.parent_lsn) };
}

export function beginningOf(branch: BranchRow): PointOfBranch {
  if (branch.parent_id !== null || branch.init_source === 'schema-only') {
    return { branchId: branch.id, lsn: formatLsn(startLsnOf(branch)), isBeginning: true };
  }
  throw new StrataError(
    'bad-request',
    `branch ${branch.name} has no parent to compare with: specify base_branch_id, base_lsn or base_timestamp`,
  );
}

export function pointsOf(branchId: string, query: ComparisonQuery): ComparedPoints {
  const { base_branch_id: baseId, base_lsn: baseLsn, base_timestamp: baseTimestamp, lsn, timestamp } = query;
  const hasBase = baseId !== undefined || baseLsn !== undefined || baseTimestamp !== undefined;
  return {
    base: hasBase ? { branchId: baseId ?? branchId, lsn: baseLsn, timestamp: baseTimestamp } : undefined,
    changed: { branchId, lsn, timestamp },
  };
}
