/** Limits repeated reads to a share of the time. Occasional reads use saved time, and cause no pause. */

/** Reading takes 4 % of the time, which leaves room for the rest of following. */
const PAUSE_FACTOR = 25;
const [SAVED_MS_MAX, PAUSE_MS_MAX] = [60_000, 60_000];

/** Returns when the next read may begin. `allowedAtMs` is the previous result, and the read has just ended. */
export function nextReadAtMs(allowedAtMs: number, readMs: number, nowMs: number): number {
  return Math.min(Math.max(allowedAtMs, nowMs - SAVED_MS_MAX) + PAUSE_FACTOR * readMs, nowMs + PAUSE_MS_MAX);
}
