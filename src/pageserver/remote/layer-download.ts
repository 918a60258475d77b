/**
 * Downloads a layer from the object store. The download has no overall time limit, and times out only if its bytes stop
 * arriving.
 */
import { hasChanged, startTimeLimit } from '../../base/time-limit.ts';
import { type Downloaded, type ObjectStore, ObjectStoreError } from '../../object-store/object-store.ts';
import { noteRepairProgress } from '../timeline/repair-progress.ts';

const STALL_MS = 120_000;

export async function downloadLayer(
  store: Pick<ObjectStore, 'getToFile'>,
  name: string,
  path: string,
  stop: AbortSignal,
  limitMs = STALL_MS,
): Promise<Downloaded> {
  const stalled = new AbortController();
  let chunkCount = 0;
  const onProgress = (): void => {
    chunkCount++;
    noteRepairProgress();
  };
  const limit = {
    step: `downloading layer ${name}`,
    limitMs,
    outcome: 'it was cancelled, and the next read tries again; check the object store',
    isProgressing: hasChanged(() => chunkCount),
  };
  const endLimit = startTimeLimit(limit, ({ message }) =>
    stalled.abort(new ObjectStoreError('transient', message, { code: 'timeout' })),
  );
  const signal = AbortSignal.any([stop, stalled.signal]);
  return store.getToFile(name, path, { signal, share: true, timeoutMs: Infinity, onProgress }).finally(endLimit);
}
