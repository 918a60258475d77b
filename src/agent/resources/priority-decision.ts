/**
 * Pure functions that decide how far to lower the CPU priority of each compute's queries (query-priority.ts).
 *
 * On an overloaded host, all busy computes together get about the scheduler weight of one normal process per CPU, in
 * equal parts. Strata's own processes then get about half of a CPU when they need it, and so do unrelated programs.
 */

/** Moving averages over the recent samples of one compute. */
export interface QueryLoad {
  /** The number of backends and workers that are running or waiting for a CPU. */
  readonly runnableCount: number;
  /** The fraction of samples in which at least one backend or worker was runnable. */
  readonly busyShare: number;
}

interface SampledCompute {
  readonly load: QueryLoad;
  readonly isProduction: boolean;
  /** What is left of the compute's grace period. */
  readonly graceMs?: number;
  /** True if the compute's queries have just fetched or borrowed pages. */
  readonly isFillingCache?: boolean;
}

export const NO_LOAD: QueryLoad = { runnableCount: 0, busyShare: 0 };
export const NICE_MAX = 19;
export const SAMPLE_MS = 250;
/**
 * The *grace period*: how long a compute may compete with production, in total, while it fills its cache. The first
 * queries of a new branch would take many times as long at the priority that yields to production.
 */
export const GRACE_MS = 10_000;
/**
 * All grace periods draw on one allowance of the host. It holds up to GRACE_MS, and gains this fraction of the elapsed
 * time. However many branches start, they therefore compete with production for only about this part of the time.
 */
const GRACE_SHARE = 0.2;

/** With this weight, a compute counts as busy after four samples in a row, so its first queries keep their priority. */
const SAMPLE_WEIGHT = 0.2;
/**
 * A late sample weighs more, because a starved agent takes few samples. The limit keeps a single sample from making a
 * compute busy.
 */
const SAMPLE_WEIGHT_MAX = 0.45;
const BUSY_SHARE = 0.5;
/** Production's backends often wait for their clients and commits, so a smaller share counts as being in use. */
const IN_USE_SHARE = 0.1;
/** The nice increment of a busy compute beside production. It leaves about 4% of the normal weight. */
const YIELDING_INCREMENT = 15;
/** A backend that writes often waits for storage, which it keeps busy. A single sample stays below this share. */
const YIELDING_SHARE = 0.25;
const OVERLOAD_PER_CPU = 4;
/** Each nice level divides a process's scheduler weight by this factor (sched(7)). */
const WEIGHT_FACTOR = 1.25;
/** Nice increments are multiples of this step, so that small changes of the load do not change them. */
const NICE_STEP = 5;

/** `elapsedMs` is the time since the previous sample. */
export function withSample(load: QueryLoad, runnableCount: number, elapsedMs: number): QueryLoad {
  const weight = Math.min(SAMPLE_WEIGHT_MAX, (SAMPLE_WEIGHT * elapsedMs) / SAMPLE_MS);
  const average = (before: number, now: number): number => before + (now - before) * weight;
  return {
    runnableCount: average(load.runnableCount, runnableCount),
    busyShare: average(load.busyShare, Math.min(runnableCount, 1)),
  };
}

export function isBusy(load: QueryLoad): boolean {
  return load.busyShare >= BUSY_SHARE;
}

/**
 * Returns the number of runnable processes above which a host is overloaded. The number is smaller while some backends
 * have a lowered priority, because backends at normal priority would otherwise take nearly all of their CPU time.
 */
export function overloadCount(cpuCount: number, isAnyLowered: boolean): number {
  return cpuCount * (isAnyLowered ? 1 : OVERLOAD_PER_CPU);
}

/** Returns the amount to add to the nice value of each compute's queries, in the order of `loads`. */
export function niceIncrements(loads: readonly QueryLoad[], cpuCount: number, isAnyLowered: boolean): number[] {
  const runnableCount = loads.reduce((sum, load) => sum + load.runnableCount, 0);
  const isOverloaded = loads.length > 1 && runnableCount > overloadCount(cpuCount, isAnyLowered);
  const busyCount = loads.filter(isBusy).length;
  return loads.map((load) => {
    if (!isOverloaded || !isBusy(load)) return 0;
    const exact = Math.log((busyCount * load.runnableCount) / cpuCount) / Math.log(WEIGHT_FACTOR);
    return Math.max(0, Math.min(NICE_MAX, Math.round(exact / NICE_STEP) * NICE_STEP));
  });
}

/**
 * Returns the nice increments with which other busy computes yield to production while it is in use. That needs no
 * overload, because one backend that writes also keeps the safekeepers and the pageserver busy.
 */
export function yieldingIncrements(computes: readonly SampledCompute[]): number[] {
  const isInUse = isProductionInUse(computes);
  return computes.map((compute) => (isInUse && competes(compute) && !hasGrace(compute) ? YIELDING_INCREMENT : 0));
}

/**
 * Charges `elapsedMs` to the grace period of each compute that competes with production, and to the host's allowance.
 * Returns what is left of both. A grace period ends permanently when the allowance runs out during it.
 */
export function spendGrace(
  computes: readonly SampledCompute[],
  allowanceMs: number,
  elapsedMs: number,
): { allowanceMs: number; gracesMs: number[] } {
  const isInUse = isProductionInUse(computes);
  const isSpending = (compute: SampledCompute): boolean => isInUse && competes(compute) && hasGrace(compute);
  const leftMs = allowanceMs + elapsedMs * (GRACE_SHARE - computes.filter(isSpending).length);
  const gracesMs = computes.map((compute) => {
    const { graceMs = 0 } = compute;
    if (!isSpending(compute)) return graceMs;
    return leftMs > 0 ? Math.max(0, graceMs - elapsedMs) : 0;
  });
  return { allowanceMs: Math.max(0, Math.min(GRACE_MS, leftMs)), gracesMs };
}

function hasGrace({ graceMs = 0, isFillingCache = false }: SampledCompute): boolean {
  return graceMs > 0 && isFillingCache;
}

function competes({ load, isProduction }: SampledCompute): boolean {
  return !isProduction && load.busyShare >= YIELDING_SHARE;
}

/**
 * Returns true if the WAL of other branches should yield to production too. A nice value does not slow the storage
 * processes, which all branches share. `excess` samples the number of runnable threads beyond the host's CPUs.
 */
export function shouldLimitWal(computes: readonly SampledCompute[], excess: QueryLoad): boolean {
  return excess.busyShare >= YIELDING_SHARE && isProductionInUse(computes);
}

function isProductionInUse(computes: readonly SampledCompute[]): boolean {
  return computes.some(({ load, isProduction }) => isProduction && load.busyShare >= IN_USE_SHARE);
}
