/**
 * Begins tasks no faster than this thread finishes their work. A turn (own-turn.ts) limits only a task's first step.
 * The later steps follow I/O, and those of many tasks would fall into one long iteration of the event loop.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import pLimit from 'p-limit';

/** The time that the event loop must spend waiting for I/O. It never waits while connections are left to accept. */
const IDLE_MS = 0.5;
/** Tasks begin at this interval if other work keeps the event loop busy. */
export const GAP_MS_MAX = 100;

export class Pacer {
  readonly #inTurn = pLimit(1);

  /** Resolves once the event loop has been idle since the previous caller resumed, or the signal has aborted. */
  next(signal?: AbortSignal): Promise<void> {
    return this.#inTurn(async () => {
      const idleMs = performance.nodeTiming.idleTime + IDLE_MS;
      const deadlineMs = performance.now() + GAP_MS_MAX;
      while (performance.nodeTiming.idleTime < idleMs && performance.now() < deadlineMs) {
        if (signal?.aborted === true) return;
        await sleep(1);
      }
    });
  }
}
