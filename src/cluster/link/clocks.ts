/**
 * Decides whose clock is wrong when the hosts of a cluster disagree about the time. Each clock is described by its
 * *offset*: its time minus the time of the leading control plane.
 */
export const CLOCK_SKEW_MS_MAX = 60_000;

export interface Witnesses {
  readonly databaseOffsetMs: number;
  readonly standbyOffsetsMs: readonly number[];
  /** For each host other than the leading control plane's, its time minus the leader's time. */
  readonly hostOffsetsMs: readonly number[];
}

export interface ClockVerdict {
  /** Present if the leader's own clock is wrong: the median time of the other clocks minus the leader's time. */
  readonly errorMs: number | undefined;
  /** True if the leader's clock is wrong, and that of a standby is right. */
  readonly resigns: boolean;
}

/** The leader's clock is wrong if most other clocks differ from it, and agree with each other. */
export function judgeClock({ databaseOffsetMs, standbyOffsetsMs, hostOffsetsMs }: Witnesses): ClockVerdict {
  const offsetsMs = [databaseOffsetMs, ...standbyOffsetsMs, ...hostOffsetsMs].toSorted((a, b) => a - b);
  const medianMs = offsetsMs[offsetsMs.length >> 1]!;
  const isRight = (offsetMs: number): boolean => isSkewed(offsetMs) && !isSkewed(offsetMs - medianMs);
  if (offsetsMs.filter(isRight).length <= offsetsMs.length / 2) return { errorMs: undefined, resigns: false };
  return { errorMs: medianMs, resigns: standbyOffsetsMs.some(isRight) };
}

export function isSkewed(offsetMs: number): boolean {
  return !(Math.abs(offsetMs) <= CLOCK_SKEW_MS_MAX);
}

/** Returns a text such as "90 s ahead of". */
export function describeOffset(offsetMs: number): string {
  return `${Math.round(Math.abs(offsetMs) / 1000)} s ${offsetMs > 0 ? 'ahead of' : 'behind'}`;
}
