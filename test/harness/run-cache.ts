/** Directories that are expensive to create and that the files of one test run share (test/runner/main.ts). */
import { createHash } from 'node:crypto';
import { join } from 'node:path';

/** Returns the path of the cached directory for `key`, or undefined if the file runs without the test runner. */
export function cachePath(key: readonly unknown[]): string | undefined {
  const scratch = process.env['STRATA_TEST_SCRATCH'];
  const name = createHash('sha256').update(JSON.stringify(key)).digest('hex').slice(0, 12);
  return scratch === undefined ? undefined : join(scratch, name);
}
