/** Orders a change of the metadata before the commits that depend on it, for a recovery from the object store. */
import type { Storage } from '../../api/control.ts';

/** Jobs must continue during an outage of the store. */
const WAIT_MS = 2_000;
/** Clients may be waiting for the job's locks. */
const LOCKED_WAIT_MS = 1_000;

/** Waits until the object store has the metadata so far. Never rejects. */
export async function recordAhead(storage: Storage): Promise<void> {
  await storage.storeMetadata?.(WAIT_MS);
}

/**
 * Like `recordAhead`, for a job that is about to take locks. Returns the function to call before each of its commits.
 * That function stops waiting once the store has been too slow, so that an outage blocks no client.
 */
export async function recordBeforeLocks(storage: Pick<Storage, 'storeMetadata'>): Promise<() => Promise<void>> {
  let isPrompt = await storage.storeMetadata?.(WAIT_MS);
  return async () => {
    const stored = storage.storeMetadata?.(LOCKED_WAIT_MS);
    if (isPrompt) isPrompt = await stored;
  };
}
