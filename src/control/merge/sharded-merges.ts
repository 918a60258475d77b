/**
 * Merges into a sharded branch, which change only its schema (docs/internals/merge.md). The merge runs on the home
 * shard, whose commit decides the outcome. The control plane passes its statements on to the other shards.
 */
import type { BranchOperation } from '../../api/access/branch-rules.ts';
import type { OtherShards, ShardResult } from '../../api/row-comparison.ts';
import { allDone } from '../../base/concurrency/all-done.ts';
import { holdAll, type Holder } from '../../base/concurrency/hold-all.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { refusalsOf, requireAllowed } from '../core/branch-traits.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { currentLayout, servingShards, shardNameOf } from '../metadata/shard-layouts.ts';
import type { MergeParts, MergeTerms } from './merge-parts.ts';

/** Throws if a trait of either branch rules out the merge. */
export function checkTraits(
  { context: { metadata }, branches }: Pick<MergeParts, 'context' | 'branches'>,
  { source, branch }: MergedPair,
  options: MergeTerms,
): void {
  // A preview on a stand-in never writes the target, so it is also possible for a read-only one.
  const isReadOnly = options.standIn !== undefined && refusalsOf(metadata, branch).merge_into !== undefined;
  const need = (operation: BranchOperation) => isReadOnly || requireAllowed(metadata, branch, operation);
  const isSharded = currentLayout(metadata, branch) !== undefined;
  if (!isSharded) requireAllowed(metadata, source, 'merge_from');
  need('merge_into');
  if (options.undo === true) need('undo_merge');
  if (options.cherry_pick !== undefined) need('cherry_pick');
  if (options.fast_forward === true) need('fast_forward');
  const hasRows = branches.points.schemaCopyOf(source) === undefined;
  if (!isSharded) {
    if (hasRows) need('merge_rows');
    if (options.schema_only !== true) return;
    const nextStep = 'omit it, or merge a schema-only branch';
    throw new StrataError(
      'bad-request',
      `schema_only needs a sharded target, which ${branch.name} is not: ${nextStep}`,
    );
  }
  if (options.max_wait_ms !== undefined) need('limit_wait');
  // A preview and the review of a merge request have a note that says that rows are not merged.
  if (hasRows && options.schema_only !== true && options.preview !== true && options.isReviewed !== true) {
    need('merge_rows');
  }
}

/**
 * Calls `use` while the other shards of `home` are running and its layout cannot change. Afterwards, ends the
 * transactions that a failed merge has left prepared.
 */
export function withOtherShards<T>(
  parts: MergeParts,
  home: BranchRow,
  use: (shards: OtherShards) => Promise<T>,
): Promise<T> {
  const { context, endpoints } = parts;
  return context.operations.locks.hold('shard_step', { branchId: home.id }, () => {
    const layout = currentLayout(context.metadata, home);
    if (layout === undefined) throw new StrataError('conflict', `branch ${home.name} is no longer sharded: try again`);
    const awake = servingShards(context.metadata, home).map(
      (shard): Holder<AwakeShard, T> =>
        (hold) =>
          endpoints.lifecycle.withAwakeCompute(shard, ({ id }) => hold({ name: shardNameOf(shard), endpointId: id })),
    );
    return holdAll(awake, async (shards) => {
      const { first, end } = layout.shards[0]!;
      const { endAbandoned, ...calls } = shardCalls(parts, home, shards);
      try {
        return await use({ database: layout.database.name, homeBuckets: { first, end }, ...calls });
      } finally {
        await endAbandoned();
      }
    });
  });
}

interface AwakeShard {
  readonly name: string;
  readonly endpointId: string;
}

function shardCalls({ context, endpoints }: MergeParts, home: BranchRow, shards: readonly AwakeShard[]) {
  const { merger, computeShards, log } = context;
  /** True if the shards may have prepared a transaction whose outcome the home shard has not reported. */
  let isPending = false;

  /** Never rejects, because the shard monitor or the shard's next start ends a transaction that stays prepared. */
  const finishEach = async (finish: (endpointId: string) => Promise<unknown>): Promise<void> => {
    isPending = false;
    const finished = shards.map(({ endpointId }) =>
      finish(endpointId).catch((error: unknown) =>
        log.warn({ endpointId, err: error }, 'could not end a prepared merge'),
      ),
    );
    await Promise.all(finished);
  };

  /** Ends the prepared transactions of a merge whose transaction on the home shard has ended, as that has decided. */
  const endAbandoned = async (): Promise<void> => {
    const { shardStarts } = endpoints.lifecycle;
    if (isPending) await finishEach((endpointId) => shardStarts.finishPrepared(home, endpointId, 0));
  };

  const prepare: OtherShards['prepare'] = async (change, name) => {
    await endAbandoned();
    isPending = name !== undefined;
    const results = new Map<string, ShardResult>();
    await allDone(
      shards.map(async (shard) => {
        const result = await merger.repeatMerge(shard.endpointId, change, name).catch((cause: unknown) => {
          const message = `nothing was merged, because shard ${shard.name} failed (${toStrataError(cause).message})`;
          throw new StrataError('unavailable', `${message}: try again`, { cause });
        });
        results.set(shard.name, result);
      }),
    );
    const conflicts = shards.flatMap(({ name: shard }) =>
      results.get(shard)!.conflicts.map((each) => ({ ...each, message: `on shard ${shard}: ${each.message}` })),
    );
    return {
      conflicts: conflicts.filter(({ id }, at) => conflicts.findIndex((each) => each.id === id) === at),
      settledIds: [...results.values()].flatMap(({ settledIds }) => settledIds),
      clockUs: Math.max(0, ...Array.from(results.values(), ({ clockUs }) => clockUs)),
    };
  };

  const commit: OtherShards['commit'] = (name, clockUs) =>
    finishEach((endpointId) => computeShards.finish(endpointId, name, 'commit', clockUs));

  return { prepare, commit, endAbandoned };
}
