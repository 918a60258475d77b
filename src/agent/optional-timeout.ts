/** A short timeout for optional queries, because users may have locked a compute's catalogs. */
import { within } from '../base/time-limit.ts';

const TIMEOUT_MS = 2_000;

/** Resolves to undefined if `work` times out or fails, as it does on a compute that has just stopped. */
export function inTime<T>(work: Promise<T>): Promise<T | undefined> {
  return within(TIMEOUT_MS, work).catch(() => undefined);
}
