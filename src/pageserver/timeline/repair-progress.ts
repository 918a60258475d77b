/**
 * Tracks whether a download or rebuild of a layer in this process is making progress. While it is, computes keep
 * waiting for the pages that they requested.
 */

/**
 * A layer repair counts as progressing if it has advanced within this time. A compute that has waited a minute for a
 * page asks whether a repair is progressing, and keeps waiting if it is.
 */
const RECENT_MS = 30_000;

let advancedAtMs = -Infinity;

export function noteRepairProgress(): void {
  advancedAtMs = performance.now();
}

export function isRepairProgressing(): boolean {
  return performance.now() - advancedAtMs < RECENT_MS;
}
