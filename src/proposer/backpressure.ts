/**
 * Backpressure for a branch that produces WAL faster than storage processes it. The larger the lag, the lower the rate
 * at which the proposer accepts WAL from Postgres, which slows commits. The rate reaches zero at the hard limit, so
 * that no disk fills up. Between the soft and the hard limit:
 *
 *   rate = RATE_MAX × (1 − x)², where x = (lag − soft) / (hard − soft)
 *
 * Two lags count: WAL that the pageserver has not ingested, and WAL that the safekeepers must retain because it, or its
 * layers, are not in the object store yet.
 */
import { BACKPRESSURE_LIMITS, type BackpressureLimits, type LagLimits } from '../api/settings/backpressure-limits.ts';
import type { PageserverFeedback } from '../api/safekeeper-protocol.ts';
import type { Lsn } from '../postgres/lsn.ts';

const MB = 1024 * 1024;

/**
 * The rate that backpressure allows when storage lag is at the soft limit, in WAL bytes per second. It is higher than
 * storage can ingest.
 */
export const RATE_MAX = 200 * MB;
/**
 * The longest single pause that backpressure puts on reading WAL. The storage lag is checked again after each pause.
 */
export const DELAY_MS_MAX = 1_000;

export interface Lag {
  readonly ingestBytes: number;
  readonly keepBytes: number;
}

export function lagOf(
  endLsn: Lsn,
  { ingestedLsn, remoteLsn }: Pick<PageserverFeedback, 'ingestedLsn' | 'remoteLsn'>,
): Lag {
  return { ingestBytes: Math.max(0, endLsn - ingestedLsn), keepBytes: Math.max(0, endLsn - remoteLsn) };
}

/** Returns the allowed rate in WAL bytes per second: Infinity if unthrottled, and 0 if no WAL may be accepted. */
export function allowedRate(lag: Lag, limits: BackpressureLimits = BACKPRESSURE_LIMITS): number {
  return Math.min(rateFor(lag.ingestBytes, limits.ingest), rateFor(lag.keepBytes, limits.keep));
}

/** Returns how long to pause reading WAL after `walBytes` were accepted at `rate`. */
export function delayMs(walBytes: number, rate: number): number {
  if (rate === Infinity) return 0;
  return Math.min(DELAY_MS_MAX, rate === 0 ? DELAY_MS_MAX : (1_000 * walBytes) / rate);
}

function rateFor(lagBytes: number, { softBytes, hardBytes }: LagLimits): number {
  if (lagBytes <= softBytes) return Infinity;
  if (lagBytes >= hardBytes) return 0;
  return RATE_MAX * (1 - (lagBytes - softBytes) / (hardBytes - softBytes)) ** 2;
}
