/**
 * Thresholds for storage lag. A branch's commits are throttled above the soft limit and blocked at the hard limit
 * (proposer/backpressure.ts).
 */
export interface LagLimits {
  readonly softBytes: number;
  readonly hardBytes: number;
}

export interface BackpressureLimits {
  /** Limits on committed WAL that the pageserver has not ingested yet. */
  readonly ingest: LagLimits;
  /** Limits on WAL that safekeepers must retain on disk because its pages are not in the object store yet. */
  readonly keep: LagLimits;
}

const MB = 1024 * 1024;

/**
 * The soft limit on a branch's WAL on the safekeepers, as a fraction of the hard limit. Commits are throttled at the
 * soft limit, and blocked at the hard limit.
 */
const SOFT_SHARE = 1 / 4;

export const DEFAULT_WAL_LIMIT_BYTES = 16_384 * MB;
/**
 * The lowest allowed limit on the WAL that safekeepers retain for one branch. With a lower limit, WAL that is merely
 * waiting for the next periodic upload would already throttle the branch's commits.
 */
export const MIN_WAL_LIMIT_BYTES = 1024 * MB;

/** `walLimitBytes` is the amount of WAL that safekeepers may retain for one branch before its commits block. */
export function backpressureLimits(walLimitBytes = DEFAULT_WAL_LIMIT_BYTES): BackpressureLimits {
  return {
    ingest: { softBytes: 256 * MB, hardBytes: 4096 * MB },
    keep: { softBytes: Math.floor(walLimitBytes * SOFT_SHARE), hardBytes: walLimitBytes },
  };
}

export const BACKPRESSURE_LIMITS = backpressureLimits();
