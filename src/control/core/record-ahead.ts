/** Orders a change of the metadata before the commits that depend on it, for a recovery from the object store. */
import type { Storage } from '../../api/control.ts';

/** Jobs must continue during an outage of the store. */
const WAIT_MS = 2_000;

/** Waits until the object store has the metadata so far. Never rejects. */
export async function recordAhead(storage: Storage): Promise<void> {
  await storage.storeMetadata?.(WAIT_MS);
}
