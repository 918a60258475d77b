import assert from 'node:assert/strict';
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { allocateSharedMemory, makeSharedMemoryDir, removeSharedMemoryDir } from './shared-memory.ts';

test('removeSharedMemoryDir removes everything despite a concurrent release of its files', async () => {
  const secret = Buffer.from('test');
  const left: string[] = [];
  for (let round = 0; round < 3_000; round++) {
    const directory = makeSharedMemoryDir(`/test/${process.pid}`, secret);
    const { env, release } = allocateSharedMemory(directory, undefined);
    for (const name of ['a', 'b', 'c', 'd']) writeFileSync(join(env['STRATA_SHARED_MEMORY']!, name), name);
    const released = release();
    for (let turns = round % 5; turns > 0; turns--) await turn();
    await removeSharedMemoryDir(directory);
    await released;
    if (existsSync(directory)) left.push(directory);
  }
  assert.deepEqual(left, []);
});
