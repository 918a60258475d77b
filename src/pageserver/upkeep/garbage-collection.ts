/**
 * Garbage collection advances each timeline's horizon over time, and rewrites layers that contain much unreadable
 * history.
 *
 * 1. The horizon is the start of the project's retention period, and never moves back. It applies to reads and new
 *    branches immediately, and is durable in the index before any data is removed. It also records any older WAL that
 *    replication slots still need, which the safekeepers then retain.
 *
 * 2. The runs that lie entirely at or below the horizon are merged into one, once the uncollected runs make up a
 *    substantial part of them. That merge drops unneeded values (merge.ts), and so does every ordinary compaction. The
 *    image layers of an import count as the oldest run, and their remaining values become part of the merged run.
 *
 * Nothing is collected for one lease duration after startup, so that lease holders can renew. The wall clock is trusted
 * only as far as it agrees with the time elapsed since startup.
 */

import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { Logger } from '../../base/log.ts';
import { formatLsn, segmentStart } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { SLOT_LAG_MAX_BYTES } from '../../postgres/wal/replication-slot.ts';
import type { Compaction } from './compaction.ts';
import { imageRuns } from './compaction-plan.ts';
import type { LayerRun } from './compaction-plan.ts';
import { compareKeys } from '../key.ts';
import type { Retention } from './merge.ts';
import type { Horizon } from '../timeline/retention.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { readWithRepair } from '../timeline/repairing-reads.ts';
import type { Repair } from '../timeline/repairing-reads.ts';

export interface GarbageCollectionOptions {
  readonly compaction: Compaction;
  readonly log: Logger;
  /** Returns the wall-clock time in milliseconds since 1970. */
  readonly now: () => number;
  /** Returns a monotonic time in milliseconds. */
  readonly steadyNow: () => number;
  readonly leaseMs: number;
  readonly retentionMsOf: (timeline: Timeline) => number;
  /** Returns the LSN at which a retention period begins, or undefined if it is unknown or precedes the timeline. */
  readonly lsnAt: (timeline: Timeline, sinceMs: number, untilMs: number) => Lsn | undefined;
  /** The restart LSNs of a timeline's replication slots. */
  readonly slotLsnsOf: (timeline: Timeline) => readonly Lsn[];
  readonly repair: Repair;
  /**
   * The threshold at which garbage collection rewrites a timeline's layers. The layers below the horizon that it has
   * not processed yet must total at least this many bytes. They must also total at least half the size of the layers
   * that it has already processed.
   */
  readonly collectBytesMin: number;
}

/**
 * Garbage collection distrusts a system clock that has jumped forward. It uses a time that is at most this far ahead of
 * the startup time plus the time that has really elapsed.
 */
const CLOCK_AHEAD_MAX_MS = 10 * 60_000;
/**
 * How long a garbage collection pass works before it yields to the event loop, so that checking thousands of timelines
 * does not delay reads.
 */
const SLICE_MS = 5;

export class GarbageCollection {
  readonly #options: GarbageCollectionOptions;
  readonly #startedAtMs: number;
  readonly #steadyStartMs: number;
  /** For each timeline, the LSN up to which its layers have been garbage-collected. */
  readonly #collectedLsns = new WeakMap<Timeline, Lsn>();
  /** When each tenant's garbage collection was last paused, in milliseconds since startup. */
  readonly #pausedAtMs = new Map<string, number>();

  constructor(options: GarbageCollectionOptions) {
    this.#options = options;
    this.#startedAtMs = options.now();
    this.#steadyStartMs = options.steadyNow();
  }

  /**
   * Suspends the project's garbage collection for one lease duration, so that readers can renew their LSN leases. The
   * same pause follows a pageserver start.
   */
  pause(tenantId: string): void {
    this.#pausedAtMs.set(tenantId, this.#elapsedMs);
  }

  /**
   * Returns the time until the project may be garbage-collected. It is positive while readers may not have renewed
   * their LSN leases yet.
   */
  allowedInMs(tenantId: string): number {
    return (this.#pausedAtMs.get(tenantId) ?? 0) + this.#options.leaseMs - this.#elapsedMs;
  }

  #isAllowed({ tenantId }: Timeline): boolean {
    return this.allowedInMs(tenantId) <= 0;
  }

  get #elapsedMs(): number {
    return this.#options.steadyNow() - this.#steadyStartMs;
  }

  /** Returns the history that a compaction of the timeline must keep readable, or undefined for all of it. */
  retentionOf(timeline: Timeline): Retention | undefined {
    // Use the garbage collection horizon that is stored on disk, not the newer one in memory. A restart goes back to
    // the stored horizon, so history after it must not be dropped yet.
    const { horizon } = timeline.index;
    if (horizon === undefined || !this.#isAllowed(timeline)) return undefined;
    const lsns = [...new Set(timeline.retainedLsns())].filter((lsn) => lsn < horizon.lsn);
    return { horizonLsn: horizon.lsn, lsns: lsns.sort((a, b) => a - b) };
  }

  /**
   * Call when a branch point or a leased LSN of the timeline is no longer needed. Garbage collection then processes the
   * timeline's old layers again.
   */
  released(timeline: Timeline): void {
    this.#collectedLsns.delete(timeline);
  }

  /** Garbage-collects each timeline once. With `isForced`, all garbage is removed, however little there is. */
  async run(timelines: Iterable<Timeline>, isForced = false): Promise<void> {
    let sliceStartMs = performance.now();
    for (const timeline of [...timelines]) {
      if (performance.now() - sliceStartMs > SLICE_MS) {
        await yieldToOthers();
        sliceStartMs = performance.now();
      }
      try {
        if (!timeline.isStopped && this.#isAllowed(timeline)) await this.#collect(timeline, isForced);
      } catch (error) {
        if (timeline.isStopped) continue;
        this.#options.log.error({ timelineId: timeline.timelineId, err: error }, 'garbage collection failed');
      }
    }
  }

  async #collect(timeline: Timeline, isForced: boolean): Promise<void> {
    const { now, retentionMsOf, lsnAt, compaction, collectBytesMin, repair, log } = this.#options;
    // Guard against a system clock that was set forward by mistake, which would make garbage collection destroy
    // history. Cap the current time at the startup time plus the time that has really elapsed, plus a small tolerance.
    const nowMs = Math.min(now(), this.#startedAtMs + this.#elapsedMs + CLOCK_AHEAD_MAX_MS);
    const timeMs = nowMs - retentionMsOf(timeline);
    const found = await readWithRepair(() => lsnAt(timeline, timeMs, nowMs + CLOCK_AHEAD_MAX_MS), repair);
    const lsn = Math.min(found ?? 0, timeline.diskConsistentLsn);
    await this.#moveHorizon(timeline, { lsn, timeMs });
    const { horizon } = timeline.index;
    if (horizon === undefined) return;
    const collectedLsn = this.#collectedLsns.get(timeline) ?? 0;
    const bytesMin = isForced ? 1 : collectBytesMin;
    const isMerged = await compaction.merge(timeline, (runs) =>
      runsToCollect(runs, imageRuns(timeline.index.layers), horizon.lsn, collectedLsn, bytesMin),
    );
    if (!isMerged) return;
    log.debug({ timelineId: timeline.timelineId, horizon: formatLsn(horizon.lsn) }, 'garbage was collected');
    this.#collectedLsns.set(timeline, horizon.lsn);
  }

  /**
   * Advances the garbage collection horizon to `wanted`, updates the WAL that is retained for replication slots, and
   * makes both durable.
   */
  async #moveHorizon(timeline: Timeline, wanted: Horizon): Promise<void> {
    const { slotLsnsOf, repair } = this.#options;
    const isMoving = (): boolean => wanted.lsn > (timeline.horizon?.lsn ?? timeline.index.startLsn);
    if (isMoving() || timeline.horizon?.slotLsn !== undefined) {
      const slotLsns = await readWithRepair(() => slotLsnsOf(timeline), repair);
      const before = timeline.horizon;
      const { lsn, timeMs } = isMoving() ? wanted : before!;
      // Ignore replication slots that need WAL that has already been removed. WAL is removed in whole segments, so the
      // oldest remaining WAL begins at a segment boundary.
      const retainedLsn = segmentStart(before?.slotLsn ?? before?.lsn ?? timeline.index.startLsn);
      // Do not retain WAL for a replication slot that lags by more than twice SLOT_LAG_MAX_BYTES. Without this bound,
      // an invalid slot could keep retaining WAL: if a slot is invalidated when a compute starts, the pageserver learns
      // of it only when that compute stops cleanly. The factor of two lets Postgres enforce its own limit first, at a
      // checkpoint.
      const oldestLsn = Math.max(retainedLsn, timeline.lastRecordLsn - 2 * SLOT_LAG_MAX_BYTES);
      const needed = slotLsns.filter((each) => each > 0 && each >= oldestLsn && each < lsn);
      const next = { lsn, timeMs, ...(needed.length === 0 ? {} : { slotLsn: Math.min(...needed) }) };
      if (next.lsn !== before?.lsn || next.slotLsn !== before.slotLsn) return timeline.setHorizon(next);
    }
    if (timeline.horizon !== timeline.index.horizon) await timeline.setHorizon(timeline.horizon!);
  }
}

/**
 * Chooses the sorted runs of layers that garbage collection should rewrite. Returns undefined if a rewrite is not
 * worthwhile yet.
 *
 * It chooses the runs at or below the garbage collection horizon. It also chooses the image layers that an import
 * created, once those runs have at least half the size of the image layers. It never chooses the layers of a multi-part
 * import, whose key ranges overlap.
 */
export function runsToCollect(
  runs: readonly LayerRun[],
  images: readonly LayerRun[],
  horizonLsn: Lsn,
  collectedLsn: Lsn,
  bytesMin: number,
): readonly LayerRun[] | undefined {
  const old = runs.filter((run) => run.lsnEnd - 1 <= horizonLsn);
  let newBytes = 0;
  let collectedBytes = 0;
  for (const run of old) {
    if (run.lsnEnd - 1 > collectedLsn) newBytes += run.sizeBytes;
    else collectedBytes += run.sizeBytes;
  }
  if (newBytes < bytesMin || (newBytes < collectedBytes / 2 && bytesMin > 1)) return undefined;
  const imported = images.filter((run) => run.lsnEnd - 1 <= horizonLsn && !hasOverlaps(run));
  const importedBytes = imported.reduce((sum, run) => sum + run.sizeBytes, 0);
  return newBytes + collectedBytes >= importedBytes / 2 || bytesMin === 1 ? [...imported, ...old] : old;
}

function hasOverlaps({ layers }: LayerRun): boolean {
  const sorted = layers.toSorted((a, b) => compareKeys(a.keyStart, b.keyStart));
  return sorted.some((layer, i) => i > 0 && compareKeys(sorted[i - 1]!.keyEnd, layer.keyStart) > 0);
}
