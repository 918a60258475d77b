/**
 * Separates the long synchronous steps of concurrent jobs, so that a client waits for one of them instead of their sum.
 */
import { setImmediate as yieldToOthers } from 'node:timers/promises';

let last: Promise<void> = Promise.resolve();

/** Resolves after the event loop has polled for I/O, in an iteration in which no other caller resumes. */
export function ownTurn(): Promise<void> {
  // Yield twice, because the first `setImmediate` can still run in the current event loop iteration.
  last = last.then(() => yieldToOthers()).then(() => yieldToOthers());
  return last;
}
