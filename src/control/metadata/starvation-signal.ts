/**
 * Shows standby control planes that the leader is alive while its main thread lacks CPU time for a heartbeat
 * (leadership.ts). This code runs in a worker thread, which uses so little CPU that the kernel schedules it much
 * sooner. It sends no signal if the main thread is blocked, or is stuck in a loop.
 */
import { readProcessState } from '../../base/busy-process.ts';

const CHECK_MS = 250;
/** How old the main thread's last request must be to count as late. It exceeds the leader's heartbeat interval. */
const LATE_MS = 1_250;
const LOOP_CPU_MS = 1_000;

/**
 * Calls `signal` repeatedly while the main thread's next metadata request is overdue because that thread is waiting for
 * a CPU. Returns a function that stops the monitoring.
 */
export function signalWhileStarved(lastRequestAtMs: () => number, signal: () => Promise<unknown>): () => void {
  let late: { readonly sinceMs: number; readonly usedMs: number } | undefined;
  let isSignalling = false;
  const timer = setInterval(() => {
    const sinceMs = lastRequestAtMs();
    if (isSignalling || performance.now() - sinceMs < LATE_MS) return;
    const { state, usedMs } = readProcessState(process.pid);
    if (late?.sinceMs !== sinceMs) late = { sinceMs, usedMs };
    if (state !== 'R' || usedMs - late.usedMs >= LOOP_CPU_MS) return;
    isSignalling = true;
    void signal().finally(() => (isSignalling = false));
  }, CHECK_MS).unref();
  return () => clearInterval(timer);
}
