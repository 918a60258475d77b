/**
 * Decides a compute's next size, as a pure function of the load samples since its last resize.
 *
 * A compute grows after it was throttled for ten seconds. It shrinks if a smaller size would have covered its peak
 * usage plus 50% for two minutes. Short bursts have low average usage but are still throttled. To prevent oscillation,
 * a compute does not return for an hour to a size that was too small (autoscaler.ts).
 */
import { BYTES_PER_CU, type ComputeLoad, MIN_CU } from '../../api/settings/compute-sizes.ts';
import { lastOf } from './recent-loads.ts';

export interface SizeDecision {
  readonly sizeCu: number;
  readonly cause: 'processor' | 'memory' | 'idle';
  /** A human-readable explanation of why the compute is resized. */
  readonly reason: string;
}

const GROW_AFTER_MS = 10_000;
const SHRINK_AFTER_MS = 120_000;
/**
 * The fraction of time spent waiting for CPU at which a compute grows. One session that saturates a 1-CPU compute stays
 * below it.
 */
const CPU_WAIT_SHARE = 0.2;
const MEMORY_WAIT_SHARE = 0.05;
const ROOM = 1.5;
/** The memory to reserve for each session, which it may need when it becomes active. */
const BYTES_PER_SESSION = 10 * 2 ** 20;

/**
 * Returns the size to which autoscaling should change a compute, or undefined for no change. `loads` are the samples
 * since the last resize, oldest first. `tooSmallCu` is a size that has proved too small, so the compute only shrinks to
 * sizes above it.
 */
export function decideSize(
  loads: readonly ComputeLoad[],
  limits: { readonly leastCu: number; readonly greatestCu: number },
  sizeCu: number,
  tooSmallCu = 0,
): SizeDecision | undefined {
  const within = (wantedCu: number): number =>
    Math.min(limits.greatestCu, Math.max(limits.leastCu, Math.ceil(wantedCu / MIN_CU) * MIN_CU));
  const largerCu = within(2 * sizeCu);
  const recent = lastOf(loads, GROW_AFTER_MS);
  if (recent !== undefined && largerCu > sizeCu) {
    const waited = (what: string, share: number): string =>
      `its processes waited for ${what} ${Math.round(100 * Math.min(1, share))}% of the time`;
    const cpu = rate(recent, 'cpuWaitSeconds');
    if (cpu >= CPU_WAIT_SHARE) return { sizeCu: largerCu, cause: 'processor', reason: waited('CPU', cpu) };
    const memory = rate(recent, 'memoryWaitSeconds');
    if (memory >= MEMORY_WAIT_SHARE) return { sizeCu: largerCu, cause: 'memory', reason: waited('memory', memory) };
  }

  const long = lastOf(loads, SHRINK_AFTER_MS);
  if (long === undefined) return undefined;
  const cpus = Math.max(...long.slice(1).map((load, index) => rate([long[index]!, load], 'cpuSeconds')));
  const bytes = Math.max(
    ...long.map((load) => Math.max(load.workingSetBytes, (load.sessionCount ?? 0) * BYTES_PER_SESSION)),
  );
  const neededCu = Math.max(ROOM * cpus, (ROOM * bytes) / BYTES_PER_CU);
  const smallerCu = within(Math.max(neededCu, sizeCu / 2, tooSmallCu + MIN_CU));
  if (smallerCu >= sizeCu) return undefined;
  const needed = `${cpus.toFixed(2)} CPUs and ${Math.round(bytes / 2 ** 20)} MB`;
  return { sizeCu: smallerCu, cause: 'idle', reason: `it needed at most ${needed} in the last two minutes` };
}

/** Returns the counter's increase per second, between the first and the last sample. */
function rate(loads: readonly ComputeLoad[], name: 'cpuSeconds' | 'cpuWaitSeconds' | 'memoryWaitSeconds'): number {
  const [first, last] = [loads[0]!, loads.at(-1)!];
  return (last[name] - first[name]) / ((last.atMs - first.atMs) / 1000);
}
