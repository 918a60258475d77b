import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { recordBeforeLocks } from './record-ahead.ts';

test('a job waits for the store before each commit, until the store has been too slow', async () => {
  const results = [true, true, false, true];
  const beforeCommit = await recordBeforeLocks({ storeMetadata: () => turn().then(() => results.shift()!) });
  for (const remainingCount of [2, 1, 1]) {
    await beforeCommit();
    assert.equal(results.length, remainingCount);
  }
});
