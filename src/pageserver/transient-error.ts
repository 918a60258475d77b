/**
 * Decides which errors are transient, and thus worth a retry. WAL ingest and layer repair must agree on this, because
 * ingest that needs a layer repaired keeps retrying until the repair succeeds.
 */

import { StrataError, toStrataError } from '../base/errors.ts';

/** Whether the same operation may succeed later: the disk or another server failed, or the operation was cancelled. */
export function isTransient(error: unknown): error is Error {
  if (!(error instanceof Error)) return false;
  if (error.name === 'AbortError') return true;
  const { code } = toStrataError(error);
  return code === 'unavailable' || code === 'timeout' || ('syscall' in error && !(error instanceof StrataError));
}
