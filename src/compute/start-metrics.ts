/**
 * Metrics for compute start times, with and without a kept cache, and for each phase of a start. Phases can overlap.
 */
import { histograms } from '../base/metrics.ts';

const starts = histograms(
  'strata_compute_start_duration_seconds',
  'Compute start time, by whether the endpoint had a usable cache',
  ['cache'],
);
const parts = histograms('strata_compute_start_part_duration_seconds', 'Duration of each phase of a compute start', [
  'part',
]);

const kept = starts.of('kept');
const fresh = starts.of('none');

/**
 * Records the duration of a compute's start. `laps` has each phase's duration in milliseconds, and the total as
 * `totalMs`.
 */
export function countStart(laps: Readonly<Record<string, number>>, isKept: boolean): void {
  for (const [name, ms] of Object.entries(laps)) {
    if (name === 'totalMs') (isKept ? kept : fresh).observe(ms / 1000);
    else parts.of(partName(name)).observe(ms / 1000);
  }
}

/** Measures the phases of a compute's start in milliseconds, for logging. Phases can overlap. */
export class Stopwatch {
  readonly laps: Record<string, number> = {};
  readonly #startMs = performance.now();

  async lap<T>(name: string, work: Promise<T>): Promise<T> {
    const startMs = performance.now();
    try {
      return await work;
    } finally {
      this.laps[`${name}Ms`] = roundMs(performance.now() - startMs);
      this.laps['totalMs'] = roundMs(performance.now() - this.#startMs);
    }
  }
}

function roundMs(ms: number): number {
  return Math.round(ms * 10) / 10;
}

/** Converts the name of a compute start phase to a metric label, such as `walPushMs` to `wal_push`. */
function partName(lap: string): string {
  return lap.replace(/Ms$/, '').replaceAll(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}
