import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { restWhenIdle } from './resting.ts';

const CACHE_BYTES = 256 * 1024 * 1024;
const LOOK_MS = 100;

test('what a process lets go of at rest goes back to the system, and it rests again only when it has grown again', async () => {
  let cache: Buffer | undefined;
  let restCount = 0;
  restWhenIdle(async () => {
    cache = undefined;
    restCount++;
  }, LOOK_MS);
  for (let round = 0; round < 2; round++) {
    cache = Buffer.alloc(CACHE_BYTES, 1);
    const grownBytes = process.memoryUsage.rss();
    while (process.memoryUsage.rss() > grownBytes - CACHE_BYTES / 2) await sleep(LOOK_MS);
    assert.equal(cache, undefined);
    const count = restCount;
    await sleep(5 * LOOK_MS);
    assert.equal(restCount, count);
  }
});
