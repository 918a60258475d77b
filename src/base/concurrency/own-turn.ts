/**
 * Lets the event loop handle I/O between the long synchronous steps of concurrent jobs. A client's request is then
 * delayed by at most one such step, instead of one step of every job.
 */
import { setImmediate as yieldToOthers } from 'node:timers/promises';

let last: Promise<void> = Promise.resolve();

/**
 * Resolves after the event loop has polled for I/O. Concurrent callers resume one at a time, each in a separate
 * iteration of the event loop.
 */
export function ownTurn(): Promise<void> {
  // Yield twice, because the first `setImmediate` can still run in the current event loop iteration.
  last = last.then(() => yieldToOthers()).then(() => yieldToOthers());
  return last;
}
