/** The tests use a sparse file, because the kernel has cached none of its holes, on a disk or in memory. */

import assert from 'node:assert/strict';
import { closeSync, ftruncateSync, mkdtempSync, openSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test, type TestContext } from 'node:test';
import { ABORTS_MAX, assertCached, enableBackgroundReads, mapFile, unmapFile, whenCached } from './kernel-cache.ts';

/** The distance between the parts that the tests read, which exceeds the kernel's read-ahead. */
const PART_BYTES = 64 * 1024 * 1024;
const SIZE_BYTES = (ABORTS_MAX + 2) * PART_BYTES;
const directory = mkdtempSync(join(tmpdir(), 'strata-kernel-cache-'));
before(() => enableBackgroundReads([directory]));
after(() => rmSync(directory, { recursive: true }));

/** Creates a sparse file, and returns a function that checks whether a numbered part of it can be read at once. */
function sparseFile(context: TestContext, path: string): (part: number) => void {
  const file = openSync(path, 'w+');
  ftruncateSync(file, SIZE_BYTES);
  const mapping = mapFile(file, SIZE_BYTES);
  closeSync(file);
  context.after(() => unmapFile(mapping));
  return (part) => assertCached(path, mapping, (part + 1) * PART_BYTES, 100);
}

test('a read is repeated only once if its file was deleted before the background load', async (context) => {
  const path = join(directory, 'deleted');
  const check = sparseFile(context, path);
  rmSync(path);
  let attemptCount = 0;
  await whenCached(() => {
    attemptCount++;
    check(0);
  });
  assert.equal(attemptCount, 2);
});

test('a read that finds uncached data in every attempt finally waits for the disk', async (context) => {
  const check = sparseFile(context, join(directory, 'endless'));
  let attemptCount = 0;
  await whenCached(() => check(attemptCount++));
  assert.equal(attemptCount, ABORTS_MAX + 1);
});
