/** The operations on the shards of a branch (docs/internals/sharding.md). A branch runs one operation at a time. */
import type { Job } from '../../api/jobs/job.ts';
import type { Declaration } from '../../api/shards/layout.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { StrataError } from '../../base/errors.ts';
import { counters, histograms } from '../../base/metrics.ts';
import { recordAhead } from '../core/record-ahead.ts';
import { branchesWithLayouts, branchOfShard, currentLayout, servingShards } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { initShards, removeShards } from './declaration.ts';
import { ShardMonitor } from './shard-monitor.ts';
import {
  indexOfShard,
  runningEndpoints,
  shardedBranch,
  type ShardJob,
  type ShardParts,
  tryAssign,
  withAwakeShard,
} from './shard-parts.ts';
import { splitShard } from './split.ts';
import { undoShard } from './undo.ts';

const CLEANUP_CONCURRENCY = 4;
const DEFAULT_TIMEOUT_MS = 10_000;

const changes = counters('strata_shard_changes_total', 'Splits and undos of shards, by result', ['kind', 'result']);
const pauses = histograms('strata_shard_pause_seconds', 'How long a split or an undo paused writes', ['kind']);

export class Shards {
  readonly monitor: ShardMonitor;
  readonly #parts: ShardParts;

  constructor(parts: ShardParts) {
    this.#parts = parts;
    this.monitor = new ShardMonitor(parts);
  }

  init(branch: BranchRow, database: string, declaration: Declaration): Promise<void> {
    return this.#operation(branch, 'init', (home) => initShards(this.#parts, home, database, declaration));
  }

  remove(branch: BranchRow): Promise<void> {
    return this.#operation(branch, 'remove', (home) => removeShards(this.#parts, home));
  }

  /** Splits the shard `name`, or undoes the split that created it. */
  async change(branch: BranchRow, kind: ShardJob['kind'], name: string, timeoutMs = DEFAULT_TIMEOUT_MS) {
    const startedMs = performance.now();
    const { pauseMs } = await this.#operation(branch, kind, async (_, job) => {
      await recordAhead(this.#parts.context.storage);
      const sharded = shardedBranch(this.#parts, branch);
      try {
        const change = { ...sharded, job, kind, index: indexOfShard(sharded, name), timeoutMs };
        return await (kind === 'split' ? splitShard(this.#parts, change) : undoShard(this.#parts, change));
      } catch (error) {
        changes.of(kind, 'failed').value++;
        throw error;
      } finally {
        if (kind === 'undo') this.monitor.noteMove();
      }
    });
    changes.of(kind, 'finished').value++;
    pauses.of(kind).observe(pauseMs / 1000);
    const durationMs = performance.now() - startedMs;
    this.#parts.context.log.info({ branchId: branch.id, kind, pauseMs, durationMs }, 'changed the shards of a branch');
    return { pause_ms: Math.round(pauseMs), duration_ms: Math.round(durationMs) };
  }

  /** Wakes each shard, and deletes the rows that it does not own. */
  async cleanUp(branch: BranchRow): Promise<void> {
    const { home, layout } = shardedBranch(this.#parts, branch);
    const work = ({ signal }: Job) =>
      forEachLimited(layout.shards, CLEANUP_CONCURRENCY, (shard) =>
        withAwakeShard(
          this.#parts,
          branchOfShard(this.#parts.context.metadata, home, shard),
          async ({ branch, endpointId }) => {
            if (await this.monitor.clean(home, branch, endpointId, signal)) return;
            throw new StrataError('unavailable', `shard ${shard.name} stopped during its cleanup: try again`);
          },
          signal,
        ),
      );
    const refs = { projectId: home.project_id, branchId: home.id };
    await this.#parts.context.operations.perform('shard_cleanup', refs, work);
  }

  /**
   * Creates and removes shard endpoints so that they mirror the endpoints of the branch `home`. Call it after one of
   * that branch's endpoints was created or deleted.
   */
  async matchEndpoints(home: BranchRow): Promise<void> {
    const { context, endpoints } = this.#parts;
    if (currentLayout(context.metadata, home) === undefined) return;
    endpoints.shards.createMissing(home);
    for (const endpoint of endpoints.shards.unneeded(home)) endpoints.lifecycle.remove(endpoint);
    // Do not send the shard layout to the computes if a shard operation is running. That operation sends it when it
    // ends.
    if (context.operations.locks.has('reshard', home.id)) return;
    await context.operations.locks.hold('shard_step', { branchId: home.id }, () =>
      Promise.all(runningEndpoints(this.#parts, home).map(({ id }) => tryAssign(this.#parts, id))),
    );
  }

  /**
   * Implements `HoldShards` for backups. Runs `work` while the sharded branch can neither change its layout nor make
   * two-phase commits. `work` receives the timeline IDs of the shards other than the home shard.
   */
  async holding<T>(homeTimelineId: string, work: (others: readonly string[]) => Promise<T>): Promise<T> {
    const { context, branches } = this.#parts;
    const home = branchesWithLayouts(context.metadata).find(({ timeline_id: id }) => id === homeTimelineId);
    if (home === undefined) throw new StrataError('not-found', `no sharded branch has timeline ${homeTimelineId}`);
    return branches.shardCuts.holding([home], () =>
      work(servingShards(context.metadata, home).map((shard) => shard.timeline_id)),
    );
  }

  async #operation<T>(
    { project_id: projectId, id: branchId }: BranchRow,
    name: 'init' | 'remove' | 'split' | 'undo',
    work: (home: BranchRow, job: Job) => Promise<T>,
  ): Promise<T> {
    const read = () => this.#parts.branches.changeable(projectId, branchId);
    return this.#parts.context.operations.perform(`shard_${name}`, { projectId, branchId: read().id }, (job) =>
      work(read(), job),
    );
  }
}
