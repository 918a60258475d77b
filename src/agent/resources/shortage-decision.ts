/**
 * Pure functions that decide what to stop when a host runs out of memory. Only non-production computes are considered.
 *
 * A compute's *excess* is its memory beyond what its wake reserved. The compute with the largest excess causes a
 * shortage if that excess is larger than the memory that is left. A host that is full because of production or of other
 * programs therefore loses no session, unless ending it makes a difference.
 */
import type { MemoryReading } from './system-memory.ts';

export interface GuardedProcess {
  readonly pid: number;
  readonly privateBytes: number;
  /** False for the postmaster, Postgres' server processes and Strata's own sessions, which cannot be ended alone. */
  readonly isSession: boolean;
  /** Set if the process was already told to end. */
  readonly ending?: { readonly sinceMs: number; readonly isFreeing: boolean } | undefined;
}

export interface GuardedCompute {
  readonly excessBytes: number;
  /** The shared buffers in use beyond the base amount. Only a kill frees them, so they count in a critical shortage. */
  readonly extraBuffersBytes?: number;
  readonly processes: readonly GuardedProcess[];
}

export interface Stop<Compute> {
  /** `sessions`: send SIGTERM to `pids`. `compute`: send SIGKILL to `pids`, which ends the whole compute. */
  readonly kind: 'sessions' | 'compute';
  readonly compute: Compute;
  readonly pids: readonly number[];
}

const MB = 1024 ** 2;
const RESERVE_SHARE = 0.1;
const RESERVE_BYTES_MIN = 256 * MB;
const RESERVE_BYTES_MAX = 2048 * MB;
/** A shortage is critical below this fraction of the reserve. */
const CRITICAL_SHARE = 0.25;
/** How long a session may take to end before its compute is killed. */
export const GRACE_MS = 2_000;
const CRITICAL_GRACE_MS = 100;
/** The fastest growth that the samples must keep up with: 4 GB per second. */
const GROWTH_BYTES_PER_MS = 4 * MB;
const SAMPLE_MS_MIN = 20;
const SAMPLE_MS_MAX = 1_000;

/** Whether the host has less memory available than its reserve. Nothing is stopped otherwise. */
export function isShort({ totalBytes, availableBytes }: MemoryReading): boolean {
  return availableBytes < reserveBytesOf(totalBytes);
}

/** Returns the time until the next sample, which shrinks as the available memory approaches the reserve. */
export function sampleDelayMs({ totalBytes, availableBytes }: MemoryReading): number {
  const delayMs = (availableBytes - reserveBytesOf(totalBytes)) / GROWTH_BYTES_PER_MS;
  return Math.min(SAMPLE_MS_MAX, Math.max(SAMPLE_MS_MIN, delayMs));
}

/** Ends the largest sessions of the compute that causes a shortage. Kills the compute if that does not help. */
export function decideStop<Compute extends GuardedCompute>(
  memory: MemoryReading,
  computes: readonly Compute[],
  nowMs: number,
): Stop<Compute> | undefined {
  const isCritical = memory.availableBytes < reserveBytesOf(memory.totalBytes) * CRITICAL_SHARE;
  const excessOf = ({ excessBytes, extraBuffersBytes = 0 }: Compute): number =>
    excessBytes + (isCritical ? extraBuffersBytes : 0);
  const [compute] = computes.toSorted((a, b) => excessOf(b) - excessOf(a));
  if (compute === undefined || !isShort(memory)) return undefined;
  // Many computes can fill a host together, so the excess of all counts in a critical shortage.
  const causeBytes = (isCritical ? computes : [compute]).reduce((sum, each) => sum + excessOf(each), 0);
  if (causeBytes <= Math.max(0, memory.availableBytes)) return undefined;

  const bySize = compute.processes.toSorted((a, b) => b.privateBytes - a.privateBytes);
  const sessions: GuardedProcess[] = [];
  let missingBytes = excessOf(compute) / 2;
  for (const each of bySize) {
    if (!each.isSession || missingBytes <= 0) continue;
    sessions.push(each);
    missingBytes -= each.privateBytes;
  }
  const graceMs = isCritical ? CRITICAL_GRACE_MS : GRACE_MS;
  const isStuck = sessions.some(({ ending }) => ending?.isFreeing === false && nowMs - ending.sinceMs >= graceMs);
  if (isStuck || (missingBytes > 0 && isCritical)) {
    return { kind: 'compute', compute, pids: bySize.map(({ pid }) => pid) };
  }
  const pids = sessions.flatMap(({ pid, ending }) => (ending === undefined ? pid : []));
  return missingBytes > 0 || pids.length === 0 ? undefined : { kind: 'sessions', compute, pids };
}

function reserveBytesOf(totalBytes: number): number {
  return Math.min(RESERVE_BYTES_MAX, Math.max(RESERVE_BYTES_MIN, totalBytes * RESERVE_SHARE));
}
