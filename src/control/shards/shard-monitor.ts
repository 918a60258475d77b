/**
 * Repairs what a failure can leave on the running computes of sharded branches: a stale layout, buckets whose writes
 * are still blocked, prepared transactions, and an abandoned move of rows between shards. Also deletes the rows that a
 * shard does not own, and ends deadlocks. It wakes only the home shard, and only to look up the outcome of a two-phase
 * commit.
 */
import { expressionBuilder } from 'kysely';
import { StrataError } from '../../base/errors.ts';
import { IS_LIVE_ENDPOINT, IS_SHARD } from '../metadata/conditions.ts';
import { db, lit, prepared } from '../metadata/query.ts';
import { currentLayout, homeOf, isPastCopy, isShard, type Layout } from '../metadata/shard-layouts.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { Tables } from '../metadata/tables.ts';
import { endDeadlocks } from './deadlocks.ts';
import { pruneDecisions } from './decisions.ts';
import { assignAll, runningEndpoints, runningWriterId, type ShardParts } from './shard-parts.ts';

const POLL_INTERVAL_MS = 2000;
const DEADLOCK_INTERVAL_MS = 500;
/** A prepared transaction older than this counts as abandoned. A live router finishes its transactions sooner. */
const ABANDONED_AFTER_MS = 3000;
/**
 * The delay after a shard split before rows that a shard no longer owns are deleted. Splits often come in series, and a
 * cleanup between them would be wasted.
 */
const CLEANUP_DELAY_MS = 60_000;
const LAYOUT_UPLOAD_MS = 15_000;

const awakeBranches = prepared(() => {
  const eb = expressionBuilder<Tables, 'branches'>();
  const awake = db
    .selectFrom('endpoints')
    .select('branch_id')
    .where('state', '=', lit('active'))
    .where(IS_LIVE_ENDPOINT);
  const hasLayout = eb('timeline_id', 'in', db.selectFrom('shard_layouts').select('timeline_id'));
  return db
    .selectFrom('branches')
    .selectAll()
    .where('id', 'in', awake)
    .where(eb.or([IS_SHARD, hasLayout]));
});
const anyLayout = prepared(() => db.selectFrom('shard_layouts').select('version').limit(lit(1)));

export class ShardMonitor {
  readonly #parts: ShardParts;
  #timers: NodeJS.Timeout[] = [];
  /** The shard monitor's running tasks, by kind and branch. An unresponsive compute delays only its own tasks. */
  readonly #running = new Set<string>();
  /**
   * Lets the monitor call `endMove` just once per compute start. That call tells a shard to stop recording row changes
   * for a move of rows between shards. The key is the shard's endpoint ID, and the value is its compute's start count
   * at the last call.
   */
  readonly #endedMoves = new Map<string, number>();

  constructor(parts: ShardParts) {
    this.#parts = parts;
  }

  start(): void {
    const { log } = this.#parts.context;
    const report = (error: unknown): void => log.error({ err: error }, 'could not check the shards');
    this.#timers = [
      setInterval(() => void this.poll().catch(report), POLL_INTERVAL_MS).unref(),
      setInterval(() => void this.#endDeadlocks().catch(report), DEADLOCK_INTERVAL_MS).unref(),
    ];
  }

  close(): void {
    for (const timer of this.#timers) clearInterval(timer);
  }

  /**
   * Call this after a shard split is undone, because the split's source shard may still be recording row changes. It
   * makes the shard monitor tell every shard again to stop recording.
   */
  noteMove(): void {
    this.#endedMoves.clear();
  }

  async poll(): Promise<void> {
    const { context, endpoints } = this.#parts;
    const { metadata, computes } = context;
    if (!metadata.has(anyLayout())) return;
    for (const id of this.#endedMoves.keys()) if (computes.running(id) === undefined) this.#endedMoves.delete(id);
    const work = metadata.all(awakeBranches()).flatMap((branch) => {
      const home = homeOf(metadata, branch);
      // The copy for a time travel connection, a diff or a merge preview is short-lived, and its layout never changes.
      if (home === undefined || isPastCopy(metadata, home) || this.#layoutOf(home, branch) === undefined) return [];
      const writerId = runningWriterId(this.#parts, branch.id);
      const finishPrepared = () => endpoints.lifecycle.shardStarts.finishPrepared(home, writerId!, ABANDONED_AFTER_MS);
      return [
        // Resolve prepared transactions even during a shard split or its undo, because that operation waits for them to
        // finish.
        ...(writerId && isShard(branch) ? [this.#once('end prepared transactions', branch, finishPrepared)] : []),
        ...(context.operations.locks.has('reshard', home.id) ? [] : [this.#repair(home, branch, writerId)]),
      ];
    });
    await Promise.all(work);
  }

  /**
   * Deletes, in batches, the rows that a shard's running primary does not own. Other work on the branch can run between
   * batches. Resolves to false if the compute has stopped, or is no longer in the layout.
   */
  async clean(home: BranchRow, shard: BranchRow, writerId: string, signal?: AbortSignal): Promise<boolean> {
    const { context, endpoints } = this.#parts;
    // A recovery with the previous layout would need these rows.
    if ((await context.storage.storeMetadata?.(LAYOUT_UPLOAD_MS)) === false) {
      const problem = 'cannot delete the rows of other shards, because the object store lacks the metadata';
      throw new StrataError('unavailable', `${problem}: run "strata doctor"`);
    }
    let assignedVersion: number | undefined;
    const batch = async ({ version }: Layout): Promise<boolean> => {
      // Send the current layout to the shard's computes first. Its read replicas must know that they no longer own the
      // moved buckets before the rows of those buckets are deleted.
      if (version !== assignedVersion) await assignAll(this.#parts, [shard]);
      assignedVersion = version;
      await this.#endMove(writerId, version);
      return context.computeShards.run(writerId, version, 'clean');
    };
    while (!endpoints.lifecycle.isClosed && !signal?.aborted) {
      const isClean = await this.#step(home, shard, (layout) =>
        context.computes.running(writerId) === undefined ? Promise.resolve(undefined) : batch(layout),
      );
      if (isClean !== false) return isClean === true;
    }
    return false;
  }

  async #endDeadlocks(): Promise<void> {
    const { metadata } = this.#parts.context;
    if (!metadata.has(anyLayout())) return;
    const work = metadata.all(awakeBranches()).map(async (branch) => {
      const home = isShard(branch) ? homeOf(metadata, branch) : undefined;
      const layout = home && this.#layoutOf(home, branch);
      if (home === undefined || layout === undefined) return;
      await this.#once('end a deadlock', home, () => endDeadlocks(this.#parts, { home, layout }));
    });
    await Promise.all(work);
  }

  async #repair(home: BranchRow, shard: BranchRow, writerId: string | undefined): Promise<void> {
    const { computeShards, now } = this.#parts.context;
    await this.#once('send the layout', shard, () => this.#step(home, shard, () => assignAll(this.#parts, [shard])));
    if (writerId === undefined) return;
    if (!isShard(shard)) {
      await this.#once('delete finished commits', shard, () =>
        this.#step(home, shard, (layout) => pruneDecisions(this.#parts, { home, layout })),
      );
    }
    await this.#once('clean up', shard, async () => {
      const layout = await this.#step(home, shard, (current) =>
        this.#endMove(writerId, current.version).then(() => current),
      );
      if (layout === undefined || now() < layout.sinceUs / 1000 + CLEANUP_DELAY_MS) return;
      if (!(await computeShards.usage(writerId)).isClean) await this.clean(home, shard, writerId);
    });
  }

  /**
   * Tells the shard to stop recording row changes for a move between shards, once per compute start. A crash or a
   * branch copy during the undo of a split can leave the recording enabled.
   */
  async #endMove(writerId: string, version: number): Promise<void> {
    const start = this.#parts.endpoints.lifecycle.shardStarts.count(writerId);
    if (this.#endedMoves.get(writerId) === start) return;
    await this.#parts.context.computeShards.run(writerId, version, 'endMove');
    this.#endedMoves.set(writerId, start);
  }

  /** Runs `work` under the branch's shard mutex, unless the shard left the layout while waiting for that mutex. */
  #step<T>(home: BranchRow, shard: BranchRow, work: (layout: Layout) => Promise<T>): Promise<T | undefined> {
    return this.#parts.context.operations.locks.hold('shard_step', { branchId: home.id }, async () => {
      const layout = this.#layoutOf(home, shard);
      return layout && work(layout);
    });
  }

  #layoutOf(home: BranchRow, shard: BranchRow): Layout | undefined {
    const { metadata } = this.#parts.context;
    if (metadata.byId('branches', home.id)?.timeline_id !== home.timeline_id) return undefined;
    const layout = currentLayout(metadata, home);
    return !isShard(shard) || layout?.shards.some(({ branchId }) => branchId === shard.id) ? layout : undefined;
  }

  /**
   * Runs `work` for a branch, unless the shard monitor is still running the same `action` for that branch from an
   * earlier poll. Never rejects.
   */
  async #once(action: string, branch: BranchRow, work: () => Promise<unknown>): Promise<void> {
    const key = `${action} ${branch.id}`;
    if (this.#running.has(key)) return;
    this.#running.add(key);
    try {
      await work();
    } catch (error) {
      const { context, endpoints } = this.#parts;
      // Log only at debug level if the shard's compute is stopping, because calls to it are then expected to fail.
      const isStopping = endpoints.lifecycle.isClosed || runningEndpoints(this.#parts, branch).length === 0;
      context.log[isStopping ? 'debug' : 'warn']({ branchId: branch.id, err: error }, `could not ${action} on a shard`);
    } finally {
      this.#running.delete(key);
    }
  }
}
