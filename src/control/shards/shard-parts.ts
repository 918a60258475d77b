/** The dependencies and the common steps of the shard operations. */
import type { Job } from '../../api/jobs/job.ts';
import { allDone } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { currentLayout, type Layout } from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';

export type ShardParts = BranchParts;

export interface ShardedBranch {
  readonly home: BranchRow;
  readonly layout: Layout;
}

export interface ShardJob extends ShardedBranch {
  readonly job: Job;
  readonly kind: 'split' | 'undo';
  /** The position in the layout of the shard to split or undo. */
  readonly index: number;
  /** How long to retry while open transactions block the change. */
  readonly timeoutMs: number;
}

/** A shard whose primary compute is running and is being kept from suspending. */
export interface AwakeShard {
  readonly branch: BranchRow;
  readonly endpointId: string;
  /**
   * Throws if the shard's compute has restarted, because a restart allows writes again to the buckets that were blocked
   * for a move.
   */
  rejectRestarted(): void;
}

export function shardedBranch(parts: ShardParts, branch: BranchRow): ShardedBranch {
  const home = parts.branches.changeable(branch.project_id, branch.id);
  const layout = currentLayout(parts.context.metadata, home);
  if (layout !== undefined) return { home, layout };
  throw new StrataError('conflict', `branch ${home.name} is not sharded: run "strata shards init" first`);
}

/** Throws if a restore has replaced the branch's timeline. Call it in the transaction that stores a layout. */
export function rejectReplaced(parts: ShardParts, home: BranchRow): void {
  if (parts.branches.changeable(home.project_id, home.id).timeline_id === home.timeline_id) return;
  throw new StrataError('conflict', `branch ${home.name} was restored meanwhile, so nothing was changed: try again`);
}

export function indexOfShard({ home, layout }: ShardedBranch, name: string): number {
  const index = layout.shards.findIndex((shard) => shard.name === name);
  if (index >= 0) return index;
  const names = layout.shards.map((shard) => shard.name).join(', ');
  throw new StrataError('not-found', `branch ${home.name} has no shard ${JSON.stringify(name)} (shards: ${names})`);
}

export function withAwakeShard<T>(
  { endpoints: { lifecycle, records } }: ShardParts,
  branch: BranchRow,
  use: (shard: AwakeShard) => Promise<T>,
  signal?: AbortSignal,
): Promise<T> {
  return lifecycle.withAwakeCompute(
    branch,
    ({ id: endpointId }) => {
      const count = lifecycle.shardStarts.count(endpointId);
      const rejectRestarted = (): void => {
        if (lifecycle.shardStarts.count(endpointId) === count && records.writerOf(branch.id)?.id === endpointId) return;
        const message = `endpoint ${endpointId} has restarted, so the shards were not changed: try again`;
        throw new StrataError('unavailable', message);
      };
      return use({ branch, endpointId, rejectRestarted });
    },
    signal,
  );
}

/** Returns the branch's running endpoints, both the primary and replicas. */
export function runningEndpoints({ context, endpoints }: ShardParts, branch: BranchRow): EndpointRow[] {
  return endpoints.records.allOfBranch(branch.id).filter(({ id }) => context.computes.running(id) !== undefined);
}

/** Returns the ID of the branch's read-write endpoint, unless its compute is not running. */
export function runningWriterId({ context, endpoints }: ShardParts, branchId: string): string | undefined {
  const id = endpoints.records.writerOf(branchId)?.id;
  return id !== undefined && context.computes.running(id) !== undefined ? id : undefined;
}

/**
 * Gives the endpoint's compute the current shard layout, which allows writes again to any of its buckets that were
 * blocked.
 */
export async function assign({ context, endpoints }: ShardParts, endpointId: string): Promise<void> {
  const branch = context.metadata.byId('branches', endpoints.records.row(endpointId)?.branch_id ?? null);
  const spec = branch && endpoints.shards.specOf(branch);
  if (spec !== undefined) await context.computeShards.assign(endpointId, spec);
}

/** Like `assign`, but never rejects. The shard monitor retries after a failure. */
export function tryAssign(parts: ShardParts, endpointId: string): Promise<void> {
  return assign(parts, endpointId).catch((error: unknown) =>
    parts.context.log.warn({ endpointId, err: error }, 'could not send the layout of the shards to a compute'),
  );
}

/** Sends the current shard layout to all running computes of these shards. */
export function assignAll(parts: ShardParts, branches: readonly BranchRow[]): Promise<void> {
  return allDone(branches.flatMap((branch) => runningEndpoints(parts, branch)).map(({ id }) => assign(parts, id)));
}
