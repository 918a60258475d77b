/** Whether this process is advancing a download or a rebuild of a layer. Readers of pages then keep waiting. */

/**
 * How recently a layer repair must have advanced to count as progressing. A compute asks about this after it has waited
 * a minute for a page.
 */
const RECENT_MS = 30_000;

let advancedAtMs = -Infinity;

export function noteRepairProgress(): void {
  advancedAtMs = performance.now();
}

export function isRepairProgressing(): boolean {
  return performance.now() - advancedAtMs < RECENT_MS;
}
