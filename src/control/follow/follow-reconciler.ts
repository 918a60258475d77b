/**
 * Reconciles the running engines with the table `follows`. Each row that is not stopped gets a running engine. Each
 * stopped row *releases* its replication slot to leftover-slots.ts, which drops it. After a cutover, late-writes.ts
 * first reads that slot for a while.
 *
 * Requests only change rows, so a crash or failover at any point loses nothing: the next control plane reconciles.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { interruptible, type Job } from '../../api/jobs/job.ts';
import type { Leftover } from '../../api/v2/follow/follows.ts';
import { within } from '../../base/time-limit.ts';
import type { ServerIdentity } from '../../follow/source/source-objects.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import { lastFollowOf } from '../metadata/follows.ts';
import type { FollowedSource, FollowRecords } from './follow-records.ts';
import { type FollowParts, FollowRun } from './follow-run.ts';
import { isWatched, LateWrites } from './late-writes.ts';
import { describeLeftover, LeftoverSlots } from './leftover-slots.ts';
import { SlotWatch } from './slot-watch.ts';

/**
 * How long to wait for an engine to stop. One whose host hangs never confirms, and dropping the slot then ends its
 * connection.
 */
const STOP_TIMEOUT_MS = 10_000;

/** A new address or password of a source, and what it leads to. */
export interface SourceChange {
  readonly source: FollowedSource;
  readonly server: ServerIdentity;
  readonly isSameServer: boolean;
  readonly hasSlot: boolean;
}

export class FollowReconciler {
  readonly leftovers: LeftoverSlots;
  readonly lateWrites: LateWrites;
  readonly #parts: FollowParts;
  readonly #records: FollowRecords;
  readonly #runs = new Map<string, FollowRun>();
  /** The IDs of the follows whose engine a request has stopped, and that must not start again yet. */
  readonly #paused = new Set<string>();
  readonly #releases = new Map<string, Promise<void>>();
  readonly #watches = new Map<string, SlotWatch>();
  /**
   * Starts an engine outside the async context of the current request, so that it does not inherit the request's ID and
   * audit entry.
   */
  readonly #outsideRequests = AsyncLocalStorage.snapshot();
  #isClosed = false;

  constructor(parts: FollowParts, records: FollowRecords) {
    this.#parts = parts;
    this.#records = records;
    this.leftovers = new LeftoverSlots(parts.context, records);
    this.lateWrites = new LateWrites(parts, records, () => this.reconcile());
  }

  runOf(id: string): FollowRun | undefined {
    return this.#runs.get(id);
  }

  watchOf(id: string): SlotWatch | undefined {
    return this.#watches.get(id);
  }

  reconcile(): void {
    const { metadata, log } = this.#parts.context;
    if (this.#isClosed) return;
    for (const found of this.#records.all()) {
      const { id } = found;
      const row = this.#stopIfDeleted(found);
      const exists = metadata.byId('branches', row.branch_id) !== undefined;
      if (this.#paused.has(id)) continue;
      if (row.stopped_at === null) {
        this.#start(row);
      } else if (this.#isWatched(row)) {
        this.#outsideRequests(() => this.lateWrites.start(id));
      } else if (row.released_at === null) {
        this.#release(row).catch((error: unknown) => log.error({ err: error }, 'could not release a source'));
      } else if (metadata.byId('projects', row.project_id) === undefined) {
        this.#records.delete(id);
      } else if (row.sealed_source !== null && (row.ended_at !== null || !exists)) {
        this.#records.update(id, { sealed_source: null });
      }
    }
    this.leftovers.retry(this.#paused);
  }

  /** Drops the slots of the project's stopped follows now. Resolves to all that the project has left in sources. */
  async settle(projectId: string): Promise<Leftover[]> {
    const rows = this.#records
      .all()
      .filter((row) => row.project_id === projectId)
      .map((row) => this.#stopIfDeleted(row))
      .filter((row) => !this.#isWatched(row))
      .filter((row) => row.stopped_at !== null && (row.released_at === null || this.#releases.has(row.id)));
    await Promise.all(rows.map((row) => this.#release(row)));
    this.reconcile();
    return this.leftovers.ofProject(projectId).map(describeLeftover);
  }

  /** Stops an incomplete copy. Removes its project, and returns true, if that has no other branch. */
  cancelCopy(projectId: string): boolean {
    const { context, branches, deletedProjects } = this.#parts;
    const row = lastFollowOf(context.metadata, projectId);
    if (row?.copied_at !== null) return false;
    this.#records.stop(row.id, 'cancelled', 'the copy was cancelled');
    const isEmpty = branches.kept(projectId).length === 1;
    if (isEmpty) deletedProjects.remove(projectId);
    return isEmpty;
  }

  /** Makes the follow use another connection string. Resolves to what is left on the previous server. */
  changeSource(id: string, { source, server, isSameServer, hasSlot }: SourceChange): Promise<Leftover[]> {
    return this.whilePaused(id, async () => {
      await this.leftovers.whenIdle(id);
      const [row, watch] = [this.#records.find(id)!, this.#takeWatch(id)];
      const store = (): void => {
        this.#records.setSource(row, source);
        if (!isSameServer) this.#records.update(id, { slot_server: JSON.stringify(server) });
        this.leftovers.useSource(row, source, hasSlot);
      };
      if (isSameServer || row.released_at !== null) {
        watch?.close();
        store();
        return [];
      }
      const left = this.leftovers.takeOver(id, 'move', store);
      await this.leftovers.attempt(left, watch?.detach());
      return this.leftovers
        .ofSlot(id)
        .filter((each) => each.id === left.id)
        .map(describeLeftover);
    });
  }

  /** Runs `change` while the follow's engine is stopped, and no attempt to drop its slot starts. */
  async whilePaused<T>(id: string, change: () => Promise<T>): Promise<T> {
    this.#paused.add(id);
    try {
      await this.#releases.get(id);
      await this.stopRun(id);
      return await change();
    } finally {
      this.#paused.delete(id);
      this.reconcile();
    }
  }

  async stopRun(id: string): Promise<void> {
    const run = this.#runs.get(id);
    if (run === undefined) return;
    await within(STOP_TIMEOUT_MS, run.stop()).catch(() => {});
    if (this.#runs.get(id) === run) this.#runs.delete(id);
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.leftovers.close();
    this.lateWrites.close();
    for (const watch of this.#watches.values()) watch.close();
    await Promise.all([...this.#runs.keys()].map((id) => this.stopRun(id)));
  }

  #isWatched(row: FollowRow): boolean {
    return isWatched(row) && this.#records.branchOf(row) !== undefined;
  }

  #start(row: FollowRow): void {
    if (this.#runs.has(row.id)) return;
    if (row.method === 'logical' && this.#records.branchOf(row)?.state !== 'ready') return;
    const run = this.#outsideRequests(() => {
      const watch =
        this.#watches.get(row.id) ?? new SlotWatch(this.#parts.context, row.id, this.#records, this.leftovers);
      this.#watches.set(row.id, watch);
      const started = new FollowRun(this.#parts, this.#records, row, watch);
      if (row.copied_at === null) this.#recordCopy(row, started);
      return started;
    });
    this.#runs.set(row.id, run);
    const afterRun = run.done.then(() => {
      if (this.#runs.get(row.id) === run) this.#runs.delete(row.id);
      if (!this.#isClosed && this.#records.find(row.id)?.stopped_at !== null) this.reconcile();
    });
    afterRun.catch((error: unknown) => this.#parts.context.log.error({ err: error }, 'could not release a source'));
  }

  #recordCopy({ id, project_id: projectId, branch_id: branchId }: FollowRow, run: FollowRun): void {
    const work = async (job: Job): Promise<void> => {
      const stop = (): void => {
        this.#records.stop(id, 'cancelled', 'the copy was cancelled');
        this.reconcile();
      };
      try {
        await interruptible(job.signal, run.copying(job), stop);
      } finally {
        if (job.signal.aborted) {
          await this.settle(projectId);
          // A request may have started a new copy meanwhile.
          if (this.#records.find(id)?.ended_at === null) this.cancelCopy(projectId);
        }
      }
    };
    // The run logs its own failures.
    this.#parts.context.operations.perform('follow_copy', { projectId, branchId }, work).catch(() => {});
  }

  /**
   * Stops following if the branch is deleted. A deleted branch stays recoverable for days, which is too long for the
   * source to retain WAL.
   */
  #stopIfDeleted(row: FollowRow): FollowRow {
    if (row.stopped_at !== null || this.#records.branchOf(row) !== undefined) return row;
    this.#records.stop(row.id, 'deleted', 'following stopped when the branch or its project was deleted');
    return this.#records.find(row.id)!;
  }

  #release(row: FollowRow): Promise<void> {
    const release = this.#releases.get(row.id) ?? this.#tryRelease(row).finally(() => this.#releases.delete(row.id));
    this.#releases.set(row.id, release);
    return release;
  }

  async #tryRelease({ id }: FollowRow): Promise<void> {
    this.lateWrites.stop(id);
    await this.stopRun(id);
    if (this.#isClosed) return;
    const released = { released_at: this.#parts.context.now() };
    const left = this.leftovers.takeOver(id, 'stop', () => this.#records.update(id, released));
    await this.leftovers.attempt(left, this.#takeWatch(id)?.detach());
  }

  #takeWatch(id: string): SlotWatch | undefined {
    const watch = this.#watches.get(id);
    this.#watches.delete(id);
    return watch;
  }
}
