import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { trimHeap } from '../heap/trim.ts';
import { freeMemoryWhenIdle } from './idle-memory.ts';

const CACHE_BYTES = 256 * 1024 * 1024;
const LOOK_MS = 100;

test('an idle process drops its caches once, and again only after its memory use has grown', async () => {
  let cache: Buffer | undefined;
  let restCount = 0;
  const letGo = async (): Promise<void> => {
    cache = undefined;
    restCount++;
  };
  freeMemoryWhenIdle({ dropCaches: letGo }, LOOK_MS);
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

test('trimHeap returns free memory even from a fragmented heap', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-trim-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const pieceBytes = 64 * 1024;
  const pieces = Array.from({ length: CACHE_BYTES / pieceBytes }, () => Buffer.allocUnsafeSlow(pieceBytes).fill(1));
  for (const [index, { buffer }] of pieces.entries()) if (index % 16 !== 0) buffer.transfer(0);
  const grownBytes = process.memoryUsage.rss();
  await trimHeap([directory]);
  assert(process.memoryUsage.rss() < grownBytes - CACHE_BYTES / 2);
  assert.equal(pieces[16]![0], 1);
});
