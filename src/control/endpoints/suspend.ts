/**
 * Decides when to suspend an endpoint, as a pure function of samples of its compute's activity.
 *
 * An endpoint is suspended if it had no connected client and no enabled subscription for the whole timeout. A
 * subscription counts even if its publisher is unreachable. An idle client counts too, because its settings, listeners,
 * temporary tables and prepared statements would be lost. A failed sample counts as activity. An autovacuum worker
 * postpones the suspend while it runs, but does not restart the timeout. So do unlogged rows that cannot be stored.
 */
import type { ActivitySample } from '../../api/control.ts';

export const NEVER_SUSPEND = -1;

export type SuspendDecision =
  | { readonly kind: 'stay'; readonly lastActiveMs: number }
  | { readonly kind: 'suspend'; readonly lastActiveMs: number };

export interface SuspendInput {
  readonly nowMs: number;
  /**
   * When the endpoint was last active: the `lastActiveMs` of the previous suspend decision, or the compute's start
   * time.
   */
  readonly lastActiveMs: number;
  readonly timeoutSeconds: number;
  /** The compute's current activity. Undefined if the compute could not be sampled. */
  readonly sample: ActivitySample | undefined;
}

export function decideSuspend(input: SuspendInput): SuspendDecision {
  const lastActiveMs = Math.max(input.lastActiveMs, lastActivity(input.sample, input.nowMs));
  const idleMs = input.nowMs - lastActiveMs;
  const isIdle =
    input.timeoutSeconds !== NEVER_SUSPEND && idleMs >= input.timeoutSeconds * 1000 && lastActiveMs < input.nowMs;
  const suspend = isIdle && input.sample !== undefined && !isPostponed(input.sample);
  return { kind: suspend ? 'suspend' : 'stay', lastActiveMs };
}

/** Returns the endpoint's suspend timeout, or the platform's default if the endpoint's is 0. */
export function effectiveSuspendTimeout(endpointSeconds: number, platformSeconds: number): number {
  return endpointSeconds === 0 ? platformSeconds : endpointSeconds;
}

/** Returns true if the compute may be suspended before its timeout, to free memory. */
export function isIdleNow(sample: ActivitySample): boolean {
  return !isBusy(sample) && !isPostponed(sample);
}

function isPostponed(sample: ActivitySample): boolean {
  return sample.autovacuumWorkerCount > 0 || sample.hasUnstorableRows === true;
}

function isBusy(sample: ActivitySample): boolean {
  return sample.clientCount > 0 || sample.subscriptionNames.length > 0;
}

function lastActivity(sample: ActivitySample | undefined, nowMs: number): number {
  if (sample === undefined) return nowMs;
  if (isBusy(sample)) return nowMs;
  // Cap the time of the last activity at now, so that a future timestamp cannot keep the endpoint active. This is only
  // a precaution, because the compute uses the same clock.
  return Math.min(sample.lastVisitMs ?? 0, nowMs);
}
