/**
 * Makes a long compaction yield the CPU to queries, by pausing it while its thread has to wait for a CPU.
 *
 * A nice value would not do. It ranks a thread only within the pageserver's autogroup or cgroup, and an unprivileged
 * process cannot restore its priority when the compaction becomes urgent.
 *
 * Invariant: a pause follows only after WINDOW_MS of work, so a compaction always progresses.
 */

import { readFileSync } from 'node:fs';

/** The time that a thread has spent on a CPU, and waiting for one. */
export interface ThreadTimes {
  readonly runMs: number;
  readonly waitMs: number;
}

/** A compaction that needs less CPU time than this never pauses. */
export const FREE_MS = 1_000;
export const WINDOW_MS = 20;
export const PAUSE_MS = 200;
/** The CPUs count as busy if the thread has waited for this fraction of the time that it has run. */
const BUSY_SHARE = 0.25;

export class MergePace {
  readonly #times: () => ThreadTimes;
  readonly #start: ThreadTimes;
  #last: ThreadTimes;

  constructor(times = threadTimes) {
    this.#times = times;
    this.#start = this.#last = times();
  }

  /** Returns how long to pause now. Call it every few milliseconds. */
  pauseMs(): number {
    const now = this.#times();
    const [runMs, waitMs] = [now.runMs - this.#last.runMs, now.waitMs - this.#last.waitMs];
    if (runMs < WINDOW_MS) return 0;
    this.#last = now;
    return now.runMs - this.#start.runMs >= FREE_MS && waitMs >= BUSY_SHARE * runMs ? PAUSE_MS : 0;
  }
}

/** Returns zeros if the kernel has no scheduler statistics. Compaction then never pauses. */
function threadTimes(): ThreadTimes {
  try {
    const [runNs, waitNs] = readFileSync('/proc/thread-self/schedstat', 'latin1').split(' ');
    return { runMs: Number(runNs) / 1e6, waitMs: Number(waitNs) / 1e6 };
  } catch {
    return { runMs: 0, waitMs: 0 };
  }
}
