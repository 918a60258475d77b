/**
 * Sets how far the heap may grow after a full garbage collection, before V8 starts the next one.
 *
 * V8 rejects cached code if this flag differs from the one with which the code was compiled, and that includes the code
 * of Node's own modules. A process therefore sets the flag after it has loaded its modules.
 */
import { setFlagsFromString } from 'node:v8';

const GROWTH_PERCENT: Readonly<Record<string, number>> = {
  // Storage has a small heap, because WAL and pages are in external buffers. By default, V8 would run a full collection
  // for every few megabytes of such data.
  pageserver: 300,
  safekeeper: 300,
  // The same holds for the rows that these workers pass on.
  'follow worker': 300,
  'mask worker': 300,
  // By default, V8 lets garbage grow to several times the rows that a merge holds.
  'merge worker': 50,
};

/** Does nothing for a role that keeps V8's default. */
export function setHeapGrowth(role: string): void {
  const percent = GROWTH_PERCENT[role];
  if (percent !== undefined) setFlagsFromString(`--heap-growing-percent=${percent}`);
}
