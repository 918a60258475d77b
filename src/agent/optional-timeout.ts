/**
 * Limits the time spent on queries whose result is optional. Such a query could otherwise block, because users can lock
 * a compute's catalogs.
 */
import { within } from '../base/time-limit.ts';

const TIMEOUT_MS = 2_000;

/**
 * Waits briefly for the result of an optional query. Resolves to undefined if the query times out or fails, for example
 * because its compute has just stopped.
 */
export function inTime<T>(work: Promise<T>): Promise<T | undefined> {
  return within(TIMEOUT_MS, work).catch(() => undefined);
}
