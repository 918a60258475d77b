/**
 * Defines which history of a timeline stays readable: every LSN from its horizon on, and below the horizon, branch
 * points and leased LSNs.
 *
 * A lease belongs to a named holder, and expires unless it is renewed. Leases are held only in memory. After a start,
 * the pageserver therefore collects no garbage for one lease duration, so that holders can take their leases again
 * (GarbageCollection).
 */

import { RETENTION_MS } from '../../api/settings/retention.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';

const HOUR_MS = 60 * 60_000;
/** The default duration of a lease that is not renewed. */
export const LEASE_MS = 10 * 60_000;

/** The garbage collection horizon. History below it is unreadable, except at branch points and leased LSNs. */
export interface Horizon {
  readonly lsn: Lsn;
  /** The time that the garbage collection horizon corresponds to, by commit timestamps, in milliseconds since 1970. */
  readonly timeMs: number;
  /**
   * The LSN of the oldest WAL that a replication slot needs, if it is below `lsn`. WAL is retained from this LSN, but
   * page history only from `lsn`.
   */
  readonly slotLsn?: Lsn | undefined;
}

interface Lease {
  readonly lsn: Lsn;
  readonly expiresAtMs: number;
}

export class Leases {
  readonly durationMs: number;
  readonly #now: () => number;
  /** The leases that protect LSNs from garbage collection, by timeline and then by holder. */
  readonly #leases = new Map<string, Map<string, Lease>>();

  /** `now` must be a monotonic clock in milliseconds, so that setting the system clock cannot expire leases. */
  constructor(now: () => number, durationMs: number) {
    this.#now = now;
    this.durationMs = durationMs;
  }

  /** Leases `lsn` for `durationMs`, replacing the holder's previous lease on this timeline. */
  take(timelineId: string, holder: string, lsn: Lsn): void {
    const expiresAtMs = this.#now() + this.durationMs;
    let leases = this.#leases.get(timelineId);
    if (leases === undefined) this.#leases.set(timelineId, (leases = new Map()));
    leases.set(holder, { lsn, expiresAtMs });
  }

  release(timelineId: string, holder: string): void {
    this.#leases.get(timelineId)?.delete(holder);
  }

  forget(timelineId: string): void {
    this.#leases.delete(timelineId);
  }

  lsnsOf(timelineId: string): Lsn[] {
    return this.of(timelineId).map(({ lsn }) => lsn);
  }

  of(timelineId: string): { readonly holder: string; readonly lsn: Lsn }[] {
    const leases = this.#leases.get(timelineId);
    if (leases === undefined) return [];
    for (const [holder, { expiresAtMs }] of leases) if (expiresAtMs <= this.#now()) leases.delete(holder);
    return Array.from(leases, ([holder, { lsn }]) => ({ holder, lsn }));
  }
}

export function historyGone(timelineId: string, lsn: Lsn, oldestLsn: Lsn, horizon: Horizon | undefined): StrataError {
  return gone(timelineId, formatLsn(lsn), oldestLsn, horizon);
}

/**
 * Builds the `history-gone` error for a request for a point in time whose history is no longer retained. `timeMs` is in
 * milliseconds since 1970.
 */
export function timeGone(
  timelineId: string,
  timeMs: number,
  oldestLsn: Lsn,
  horizon: Horizon | undefined,
): StrataError {
  return gone(timelineId, `the state at ${new Date(timeMs).toISOString()}`, oldestLsn, horizon);
}

function gone(timelineId: string, what: string, oldestLsn: Lsn, horizon: Horizon | undefined): StrataError {
  const time = horizon === undefined ? '' : `, the state at ${new Date(horizon.timeMs).toISOString()}`;
  return new StrataError(
    'history-gone',
    `${what} of timeline ${timelineId} is no longer kept; the oldest LSN is ${formatLsn(oldestLsn)}${time}`,
  );
}

/** Returns `retentionMs`. Throws `bad-request` if the retention period is out of range. */
export function checkRetentionMs(retentionMs: number): number {
  if (retentionMs >= RETENTION_MS.min && retentionMs <= RETENTION_MS.max) return retentionMs;
  throw new StrataError(
    'bad-request',
    `the retention period must be between ${RETENTION_MS.min / HOUR_MS} and ${RETENTION_MS.max / HOUR_MS} hours, ` +
      `not ${retentionMs / HOUR_MS}`,
  );
}
