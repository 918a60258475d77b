/**
 * When an endpoint is suspended: a pure decision over samples of what its compute does.
 *
 * For the whole timeout there was no client connected and no enabled subscription (whether its publisher is there or
 * not). A client that is silent counts too: its session may have settings, listeners, temporary tables and prepared
 * statements, which would be lost. So does a sample that could not be taken. An autovacuum worker postpones the suspend
 * while it runs, but does not restart the timeout.
 */
import type { ActivitySample } from '../../api/control.ts';

export const NEVER_SUSPEND = -1;

export type SuspendDecision =
  | { readonly kind: 'stay'; readonly lastActiveMs: number }
  | { readonly kind: 'suspend'; readonly lastActiveMs: number };

export interface SuspendInput {
  readonly nowMs: number;
  /** What the last decision said, or when the compute started. */
  readonly lastActiveMs: number;
  readonly timeoutSeconds: number;
  /** Undefined: the compute could not be asked. */
  readonly sample: ActivitySample | undefined;
}

export function decideSuspend(input: SuspendInput): SuspendDecision {
  const lastActiveMs = Math.max(input.lastActiveMs, lastActivity(input.sample, input.nowMs));
  const idleMs = input.nowMs - lastActiveMs;
  const isIdle =
    input.timeoutSeconds !== NEVER_SUSPEND && idleMs >= input.timeoutSeconds * 1000 && lastActiveMs < input.nowMs;
  const suspend = isIdle && input.sample?.autovacuumWorkerCount === 0;
  return { kind: suspend ? 'suspend' : 'stay', lastActiveMs };
}

/** The timeout in force: an endpoint's own, or the platform's where it says 0. */
export function effectiveSuspendTimeout(endpointSeconds: number, platformSeconds: number): number {
  return endpointSeconds === 0 ? platformSeconds : endpointSeconds;
}

/** Whether a compute may be suspended before its timeout, to free memory. */
export function isIdleNow(sample: ActivitySample): boolean {
  return !isBusy(sample) && sample.autovacuumWorkerCount === 0;
}

function isBusy(sample: ActivitySample): boolean {
  return sample.clientCount > 0 || sample.subscriptionNames.length > 0;
}

function lastActivity(sample: ActivitySample | undefined, nowMs: number): number {
  if (sample === undefined) return nowMs;
  if (isBusy(sample)) return nowMs;
  // A compute's clock is ours, but a time ahead of now must not keep an endpoint awake for ever.
  return Math.min(sample.lastVisitMs ?? 0, nowMs);
}
