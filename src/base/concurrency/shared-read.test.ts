import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { sharedRead } from './shared-read.ts';

test('callers that arrive during a read share the next one, even if the first fails', async () => {
  const reads: PromiseWithResolvers<number>[] = [];
  const read = sharedRead(() => {
    reads.push(Promise.withResolvers());
    return reads.at(-1)!.promise;
  });
  const first = read();
  await nextTurn();
  const later = Array.from({ length: 1000 }, read);
  await nextTurn();
  assert.equal(reads.length, 1);
  reads[0]!.reject(new Error('lost'));
  await assert.rejects(first, /lost/);
  await nextTurn();
  reads[1]!.resolve(2);
  assert.deepEqual(new Set(await Promise.all(later)), new Set([2]));
  assert.equal(reads.length, 2);
});
