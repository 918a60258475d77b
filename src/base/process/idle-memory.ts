/**
 * Returns memory to the operating system when a process becomes idle. V8 collects garbage only when new objects are
 * allocated, and caches evict entries only to make room for new ones. An idle process would therefore stay at its peak
 * size.
 */
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

const LOOK_MS = 10_000;
/** A process is idle if it uses less than this fraction of one CPU between two checks. */
const IDLE_SHARE = 0.02;
/**
 * An idle process drops its caches and collects garbage only if its memory use has grown by this much since it last did
 * so. Freeing less is not worth the cost of refilling the caches.
 */
const GROWN_BYTES = 16 * 1024 * 1024;

/** Hooks that run around the garbage collection of an idle process. Neither may reject. */
export interface IdleHooks {
  /** Drops caches that can be rebuilt. */
  dropCaches(): Promise<void>;
  collected?(): Promise<void>;
}

/**
 * Starts a periodic check that runs for the life of the process. Whenever the process is idle and its memory use has
 * grown, the check drops caches and collects garbage.
 */
export function freeMemoryWhenIdle(resting?: IdleHooks, lookMs = LOOK_MS): void {
  let restedBytes = 0;
  let usage = process.cpuUsage();
  const look = async (): Promise<void> => {
    const { user, system } = process.cpuUsage(usage);
    if ((user + system) / 1000 < lookMs * IDLE_SHARE && process.memoryUsage.rss() > restedBytes + GROWN_BYTES) {
      await resting?.dropCaches();
      collectGarbage();
      await resting?.collected?.();
      restedBytes = process.memoryUsage.rss();
    }
    // `restedBytes` is the baseline from which the process's memory growth is measured. Keep lowering it, because
    // garbage-collected memory returns to the operating system only after a delay.
    restedBytes = Math.min(restedBytes, process.memoryUsage.rss());
    usage = process.cpuUsage();
    timer.refresh();
  };
  const timer = setTimeout(() => void look(), lookMs).unref();
}

let collect: ((options: { type: 'major'; flavor: 'last-resort' }) => void) | undefined;

/** Runs V8's most thorough garbage collection (`last-resort`), which also shrinks the heap's young generation. */
function collectGarbage(): void {
  if (collect === undefined) {
    setFlagsFromString('--expose-gc');
    collect = runInNewContext('gc') as NonNullable<typeof collect>;
    // With the flag, V8 would reject the cached code of each module that is loaded later.
    setFlagsFromString('--no-expose-gc');
  }
  collect({ type: 'major', flavor: 'last-resort' });
}
