/**
 * Decides how many test files run at once. Most files spend part of their time waiting, so any fixed number either
 * leaves CPUs idle or overloads them. The runner therefore adds a file whenever the CPUs have been idle.
 */
import { statfsSync } from 'node:fs';
import { availableParallelism, cpus } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';

/** preload.ts has ten ranges of ports. */
const FILES_MAX = 8;
const FIXED = process.env['STRATA_TEST_CONCURRENCY'];
/** This many files run however busy the CPUs are. */
const LEAST = Number(FIXED ?? Math.min(availableParallelism() + 2, FILES_MAX));
/** Under a CPU quota, an idle CPU may be one that the tests cannot use. */
const MOST = FIXED !== undefined || cpus().length > availableParallelism() ? LEAST : Math.min(LEAST + 3, FILES_MAX);
const CHECK_MS = 1000;
/** A further file starts if the CPUs together were idle for this long since the last check. */
const IDLE_MS_MIN = 250;
/** A further file needs this much free memory, and this much space for temporary files. */
const FREE_BYTES_MIN = 3 * 2 ** 30;

/** Runs `work` for each job, in order. */
export async function schedule<T>(jobs: readonly T[], scratch: string, work: (job: T) => Promise<void>): Promise<void> {
  const running = new Set<Promise<void>>();
  for (const job of jobs) {
    while (running.size >= LEAST) {
      const idleBeforeMs = idleMs();
      await Promise.race([...running, sleep(CHECK_MS)]);
      if (running.size < MOST && idleMs() - idleBeforeMs >= IDLE_MS_MIN && hasRoom(scratch)) break;
    }
    const started: Promise<void> = work(job).then(() => void running.delete(started));
    running.add(started);
  }
  await Promise.all(running);
}

function idleMs(): number {
  return cpus().reduce((sum, { times }) => sum + times.idle, 0);
}

function hasRoom(scratch: string): boolean {
  const { bavail, bsize } = statfsSync(scratch);
  return Math.min(process.availableMemory(), bavail * bsize) >= FREE_BYTES_MIN;
}
