import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { LsnWaiters } from './lsn-waiters.ts';

test('a wait for an LSN times out only if ingest stops making progress', async () => {
  const waiters = new LsnWaiters('timeline 1');
  const near = waiters.wait(2 ** 40, 20, undefined);
  const far = assert.rejects(waiters.wait(2 ** 41, 20, undefined), {
    code: 'timeout',
    message: /^ingesting WAL up to 200\/0+ of timeline 1 made no progress for 0.02 s: the request was cancelled/,
  });
  for (let lsn = 1, endMs = performance.now() + 100; performance.now() < endMs; await nextTurn())
    waiters.reached(lsn++);
  waiters.reached(2 ** 40);
  await Promise.all([near, far]);
});
