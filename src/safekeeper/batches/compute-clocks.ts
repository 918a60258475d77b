/**
 * Tracks the clocks that date each timeline's commits. In a cluster they belong to other hosts, so a batch's time says
 * nothing about commit timestamps without them. A primary sends its host's time with each request for its lease.
 *
 * Invariant: a clock is never estimated too high. A reading is already old when it arrives, and is carried forward on
 * the monotonic clock.
 */
import type { Batch } from './batch-format.ts';

/** The highest of this many readings counts, because it was delayed least. */
const READING_COUNT = 4;
/** A clock is forgotten when its last commits are this old on both clocks. */
const KEPT_MS = 600_000;

interface Clock {
  /** By each recent reading, the compute's time at which `performance.now` was 0. */
  readonly originsMs: readonly number[];
  readonly heardAtMs: number;
}

export class ComputeClocks {
  readonly #clocks = new Map<string, Clock>();

  note(timelineId: string, clockMs: number): void {
    const heardAtMs = performance.now();
    const earlier = this.#clocks.get(timelineId)?.originsMs ?? [];
    this.#clocks.set(timelineId, { originsMs: [...earlier, clockMs - heardAtMs].slice(-READING_COUNT), heardAtMs });
  }

  /** After a start, takes over the clocks in this safekeeper's earlier batches. Their computes may have stopped. */
  resume(batches: readonly Batch[]): void {
    const originMs = ownOriginMs();
    for (const { clocks, completeAtMs } of batches.toSorted((a, b) => b.completeAtMs - a.completeAtMs)) {
      for (const [timelineId, offsetMs] of Object.entries(clocks?.offsetsMs ?? {})) {
        if (this.#clocks.has(timelineId)) continue;
        this.#clocks.set(timelineId, { originsMs: [originMs + offsetMs], heardAtMs: completeAtMs - originMs });
      }
    }
  }

  /** Returns, by timeline ID, how far the compute's clock is ahead of this host's. */
  offsetsMs(): Record<string, number> {
    const [nowMs, originMs] = [performance.now(), ownOriginMs()];
    const offsetsMs: Record<string, number> = {};
    for (const [timelineId, { originsMs, heardAtMs }] of this.#clocks) {
      const offsetMs = Math.round(Math.max(...originsMs) - originMs);
      if (nowMs - heardAtMs > KEPT_MS + Math.abs(offsetMs)) this.#clocks.delete(timelineId);
      else offsetsMs[timelineId] = offsetMs;
    }
    return offsetsMs;
  }

  /** Converts the time of another safekeeper's batch to this host's clock, by way of the clocks that both know. */
  timeOf({ clocks, completeAtMs }: Batch): number {
    let shiftMs = Infinity;
    const originMs = ownOriginMs();
    for (const [timelineId, offsetMs] of Object.entries(clocks?.offsetsMs ?? {})) {
      const clock = this.#clocks.get(timelineId);
      if (clock !== undefined) shiftMs = Math.min(shiftMs, offsetMs - (Math.max(...clock.originsMs) - originMs));
    }
    return shiftMs === Infinity ? completeAtMs : completeAtMs + shiftMs;
  }
}

function ownOriginMs(): number {
  return Date.now() - performance.now();
}
