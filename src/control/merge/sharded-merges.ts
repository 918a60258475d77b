/**
 * Merges into a sharded branch, which change only its schema (docs/internals/merge.md). The merge runs on the home
 * shard, whose commit decides the outcome. The control plane passes its statements on to the other shards.
 */
import type { BranchOperation } from '../../api/access/branch-rules.ts';
import type { OtherShards, ShardResult } from '../../api/row-comparison.ts';
import { SHARD_COMPARISON_VERSION } from '../../api/shards/service.ts';
import { allDone } from '../../base/concurrency/all-done.ts';
import { holdAll, type Holder } from '../../base/concurrency/hold-all.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { MergedPair } from '../branches/merge-records.ts';
import { refusalsOf, requireAllowed } from '../core/branch-traits.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { requireClusterVersion } from '../metadata/settings.ts';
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
  if (options.pick !== undefined) need('cherry_pick');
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
  requireClusterVersion(metadata, SHARD_COMPARISON_VERSION, 'merge into a sharded branch');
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
  const { context, branches, endpoints } = parts;
  return branches.shardLocks.step(home.id, () => {
    const layout = currentLayout(context.metadata, home);
    if (layout === undefined) throw new StrataError('conflict', `branch ${home.name} is no longer sharded: try again`);
    const awake = servingShards(context.metadata, home).map(
      (shard): Holder<AwakeShard, T> =>
        (hold) =>
          endpoints.lifecycle.withAwakeCompute(shard, ({ id }) => hold({ name: shardNameOf(shard), endpointId: id })),
    );
    return holdAll(awake, async (shards) => {
      const { first, end } = layout.shards[0]!;
      const calls = new ShardCalls(parts, home, shards);
      try {
        return await use({
          ...{ database: layout.database.name, homeBuckets: { first, end } },
          prepare: (change, name) => calls.prepare(change, name),
          commit: (name, clockUs) => calls.commit(name, clockUs),
        });
      } finally {
        await calls.endAbandoned();
      }
    });
  });
}

interface AwakeShard {
  readonly name: string;
  readonly endpointId: string;
}

class ShardCalls implements Pick<OtherShards, 'prepare' | 'commit'> {
  readonly #parts: MergeParts;
  readonly #home: BranchRow;
  readonly #shards: readonly AwakeShard[];
  /** True if the shards may have prepared a transaction whose outcome the home shard has not reported. */
  #isPending = false;

  constructor(parts: MergeParts, home: BranchRow, shards: readonly AwakeShard[]) {
    this.#parts = parts;
    this.#home = home;
    this.#shards = shards;
  }

  async prepare(...[change, name]: Parameters<OtherShards['prepare']>): Promise<ShardResult> {
    const { merger } = this.#parts.context;
    await this.endAbandoned();
    this.#isPending = name !== undefined;
    const results = new Map<string, ShardResult>();
    await allDone(
      this.#shards.map(async (shard) => {
        const result = await merger.repeatMerge(shard.endpointId, change, name).catch((cause: unknown) => {
          const message = `nothing was merged, because shard ${shard.name} failed (${toStrataError(cause).message})`;
          throw new StrataError('unavailable', `${message}: try again`, { cause });
        });
        results.set(shard.name, result);
      }),
    );
    const conflicts = this.#shards.flatMap(({ name: shard }) =>
      results.get(shard)!.conflicts.map((each) => ({ ...each, message: `on shard ${shard}: ${each.message}` })),
    );
    return {
      conflicts: conflicts.filter(({ id }, at) => conflicts.findIndex((each) => each.id === id) === at),
      settledIds: [...results.values()].flatMap(({ settledIds }) => settledIds),
      clockUs: Math.max(0, ...Array.from(results.values(), ({ clockUs }) => clockUs)),
    };
  }

  async commit(name: string, clockUs: number): Promise<void> {
    const { computeShards } = this.#parts.context;
    await this.#finishEach((endpointId) => computeShards.finish(endpointId, name, 'commit', clockUs));
  }

  /** Ends the prepared transactions of a merge whose transaction on the home shard has ended, as that has decided. */
  async endAbandoned(): Promise<void> {
    const { shardStarts } = this.#parts.endpoints.lifecycle;
    if (this.#isPending) await this.#finishEach((endpointId) => shardStarts.finishPrepared(this.#home, endpointId, 0));
  }

  /** Never rejects, because the shard monitor or the shard's next start ends a transaction that stays prepared. */
  async #finishEach(finish: (endpointId: string) => Promise<unknown>): Promise<void> {
    const { log } = this.#parts.context;
    this.#isPending = false;
    const finished = this.#shards.map(({ endpointId }) =>
      finish(endpointId).catch((error: unknown) =>
        log.warn({ endpointId, err: error }, 'could not end a prepared merge'),
      ),
    );
    await Promise.all(finished);
  }
}
