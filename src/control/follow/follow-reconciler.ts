/**
 * Reconciles the running engines with the table `follows`. Each row that is not stopped gets a running engine. For each
 * stopped row, the replication slot is dropped, or *released*, because a slot without a reader fills the source's disk.
 *
 * Requests only change rows, so a crash or failover at any point loses nothing: the next control plane reconciles.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import type { Leftover } from '../../api/v2/follow/follows.ts';
import { toStrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import { removalSql } from '../../follow/source/removal-sql.ts';
import type { SlotHolder } from '../../follow/source/source-objects.ts';
import type { FollowRow } from '../metadata/metadata.ts';
import type { FollowRecords } from './follow-records.ts';
import { FollowRun, type RunParts } from './follow-run.ts';
import { loadSourceCode } from './source-code.ts';

/**
 * How long to wait for an engine to stop. One whose host hangs never confirms, and dropping the slot then ends its
 * connection.
 */
const STOP_TIMEOUT_MS = 10_000;
const RELEASE_TIMEOUT_MS = 20_000;
const RELEASE_RETRY_MS_MIN = 2_000;
const RELEASE_RETRY_MS_MAX = 300_000;
/** How long to keep trying to drop the slot. After a cutover, the source is often shut down permanently. */
const RELEASE_ABANDONED_MS = 7 * 86_400_000;

export class FollowReconciler {
  readonly #parts: RunParts;
  readonly #records: FollowRecords;
  readonly #runs = new Map<string, FollowRun>();
  /** The IDs of the follows whose engine a request has stopped, and that must not start again yet. */
  readonly #paused = new Set<string>();
  readonly #releases = new Map<string, Promise<void>>();
  readonly #failedReleases = new Map<string, { readonly leftover: Leftover; readonly retryAtMs: number }>();
  /**
   * Starts an engine outside the async context of the current request, so that it does not inherit the request's ID and
   * audit entry.
   */
  readonly #outsideRequests = AsyncLocalStorage.snapshot();
  #isClosed = false;

  constructor(parts: RunParts, records: FollowRecords) {
    this.#parts = parts;
    this.#records = records;
  }

  runOf(id: string): FollowRun | undefined {
    return this.#runs.get(id);
  }

  /** Returns what the last failed attempt to drop the follow's slot has left in the source. */
  leftoverOf(id: string): Leftover | undefined {
    return this.#failedReleases.get(id)?.leftover;
  }

  reconcile(): void {
    const { metadata, now, log } = this.#parts.context;
    if (this.#isClosed) return;
    for (const found of this.#records.all()) {
      const { id } = found;
      const row = this.#stopIfDeleted(found);
      const exists = metadata.byId('branches', row.branch_id) !== undefined;
      if (this.#paused.has(id)) continue;
      if (row.stopped_at === null) {
        this.#start(row);
      } else if (row.released_at === null) {
        if (now() < (this.#failedReleases.get(id)?.retryAtMs ?? 0)) continue;
        this.#release(row).catch((error: unknown) => log.error({ err: error }, 'could not release a source'));
      } else if (metadata.byId('projects', row.project_id) === undefined) {
        this.#records.delete(id);
      } else if (row.sealed_source !== null && (row.ended_at !== null || !exists)) {
        this.#records.update(id, { sealed_source: null });
      }
    }
  }

  /** Drops the slots of the project's stopped follows now. Resolves to what could not be dropped in their sources. */
  async settle(projectId: string): Promise<Leftover[]> {
    const rows = this.#records
      .all()
      .filter((row) => row.project_id === projectId)
      .map((row) => this.#stopIfDeleted(row))
      .filter((row) => row.stopped_at !== null && row.released_at === null);
    await Promise.all(rows.map((row) => this.#release(row)));
    this.reconcile();
    return rows.flatMap(({ id }) => this.leftoverOf(id) ?? []);
  }

  /** Runs `change` while the follow's engine is stopped, and no attempt to drop its slot is in progress. */
  async whilePaused<T>(id: string, change: () => Promise<T>): Promise<T> {
    this.#paused.add(id);
    try {
      await this.#releases.get(id);
      await this.stopRun(id);
      return await change();
    } finally {
      this.#paused.delete(id);
      this.#failedReleases.delete(id);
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
    await Promise.all([...this.#runs.keys()].map((id) => this.stopRun(id)));
  }

  #start(row: FollowRow): void {
    if (this.#runs.has(row.id)) return;
    if (row.method === 'logical' && this.#records.branchOf(row)?.state !== 'ready') return;
    const run = this.#outsideRequests(() => new FollowRun(this.#parts, this.#records, row));
    this.#runs.set(row.id, run);
    const afterRun = run.done.then(() => {
      if (this.#runs.get(row.id) === run) this.#runs.delete(row.id);
      if (!this.#isClosed && this.#records.find(row.id)?.stopped_at !== null) this.reconcile();
    });
    afterRun.catch((error: unknown) => this.#parts.context.log.error({ err: error }, 'could not release a source'));
  }

  /**
   * Stops following if the branch is deleted. A deleted branch stays recoverable for days, which is too long for the
   * source to retain WAL.
   */
  #stopIfDeleted(row: FollowRow): FollowRow {
    if (row.stopped_at !== null || this.#records.branchOf(row) !== undefined) return row;
    this.#records.stop(row.id, 'deleted', 'the slot was dropped when the branch or its project was deleted');
    return this.#records.find(row.id)!;
  }

  #release(row: FollowRow): Promise<void> {
    const release = this.#releases.get(row.id) ?? this.#tryRelease(row).finally(() => this.#releases.delete(row.id));
    this.#releases.set(row.id, release);
    return release;
  }

  async #tryRelease(row: FollowRow): Promise<void> {
    const { now, log } = this.#parts.context;
    const { dropSlots } = await loadSourceCode();
    await this.stopRun(row.id);
    try {
      await within(RELEASE_TIMEOUT_MS, dropSlots(this.#records.sourceOf(row), row.id, slotHolder(row)));
      this.#failedReleases.delete(row.id);
    } catch (error) {
      const sql = [removalSql(row.id)];
      const leftover = { source: row.source_label, reason: toStrataError(error).message, sql };
      const ageMs = now() - row.stopped_at!;
      const isAbandoned = ageMs > RELEASE_ABANDONED_MS;
      if (isAbandoned || !this.#failedReleases.has(row.id)) log.warn(leftover, 'could not drop a slot in a source');
      const retryAtMs = now() + Math.min(Math.max(ageMs / 4, RELEASE_RETRY_MS_MIN), RELEASE_RETRY_MS_MAX);
      this.#failedReleases.set(row.id, { leftover, retryAtMs });
      if (!isAbandoned) return;
    }
    if (!this.#isClosed) this.#records.update(row.id, { released_at: now() });
  }
}

/** A physical follow can read from a standby, and may have stopped because that standby lacks the slot. */
function slotHolder({ method, stop_reason: reason }: FollowRow): SlotHolder {
  return method === 'logical' ? 'primary' : reason === 'slot-lost' ? 'unknown' : 'primary or standby';
}
