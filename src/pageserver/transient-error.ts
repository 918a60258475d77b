/**
 * Decides which errors are transient. Ingest and layer repair must use the same definition, because ingest keeps
 * retrying until the repair that it needs succeeds.
 */

import { StrataError, toStrataError } from '../base/errors.ts';

/** Whether the same operation may succeed later: the disk or another server failed, or the operation was cancelled. */
export function isTransient(error: unknown): error is Error {
  if (!(error instanceof Error)) return false;
  if (error.name === 'AbortError') return true;
  const { code } = toStrataError(error);
  return code === 'unavailable' || code === 'timeout' || ('syscall' in error && !(error instanceof StrataError));
}
