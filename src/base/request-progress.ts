/** The latest progress message of recent requests (request-id.ts), which a waiting client reads through the API. */
import { LRUCache } from 'lru-cache';
import { currentRequestId } from './request-id.ts';

const REQUESTS_MAX = 100;

/** The latest progress message of each API request, by request ID. */
const latest = new LRUCache<string, string>({ max: REQUESTS_MAX });

/**
 * Prints a progress message to standard error. Also stores it under the current API request's ID, so that the waiting
 * client can fetch it.
 */
export function reportProgress(text: string): void {
  console.error(`${text} …`);
  const id = currentRequestId();
  if (id !== undefined) latest.set(id, text);
}

export function progressOf(requestId: string): string | undefined {
  return latest.get(requestId);
}
