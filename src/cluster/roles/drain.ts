/** Keeps a stopping role serving, because load balancers keep sending it clients for a while. */
import { setTimeout as sleep } from 'node:timers/promises';

export interface Traffic {
  readonly isBusy: () => boolean;
  /** When the last client arrived, by the clock of `performance.now()`. */
  readonly lastArrivalAtMs: () => number;
}

const DRAIN_MS_MIN = 5_000;
const QUIET_MS = 2_000;
const POLL_MS = 250;

/** Waits until clients have stopped arriving and all have been served, but at most for `timeoutMs`. */
export async function drainTraffic({ isBusy, lastArrivalAtMs }: Traffic, timeoutMs: number): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  // The quiet time begins after the last response, because a client that waited for it may then send another request.
  let endMs = performance.now() + DRAIN_MS_MIN;
  for (; performance.now() < deadlineMs; await sleep(POLL_MS)) {
    endMs = Math.max(endMs, (isBusy() ? performance.now() : lastArrivalAtMs()) + QUIET_MS);
    if (performance.now() >= endMs) return;
  }
}
