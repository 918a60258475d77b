/**
 * The sliding window of load samples from which compute sizes and replica counts are decided (size-decision.ts,
 * replica-decision.ts).
 */

/** How long a load sample is relevant to a size or replica decision. */
export const LOADS_MS = 130_000;

interface Load {
  readonly atMs: number;
}

/** Appends a sample, and drops the samples older than `LOADS_MS`. */
export function withLoad<T extends Load>(loads: readonly T[], load: T): readonly T[] {
  return [...loads.filter(({ atMs }) => atMs > load.atMs - LOADS_MS), load];
}

/** Returns the samples of the last `timeMs`, plus the one before. Undefined if the samples do not cover that long. */
export function lastOf<T extends Load>(loads: readonly T[], timeMs: number): readonly T[] | undefined {
  const fromMs = (loads.at(-1)?.atMs ?? 0) - timeMs;
  const first = loads.findLastIndex(({ atMs }) => atMs <= fromMs);
  return first === -1 ? undefined : loads.slice(first);
}
