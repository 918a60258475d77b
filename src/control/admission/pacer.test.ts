import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { GAP_MS_MAX, Pacer } from './pacer.ts';

test('a busy event loop spaces tasks out, but does not starve them', async () => {
  const pacer = new Pacer();
  const sinceMs = performance.now();
  const begun: number[] = [];
  for (const index of [0, 1]) void pacer.next().then(() => begun.push(index));
  while (begun.length < 2) await turn();
  assert.deepEqual(begun, [0, 1]);
  assert(performance.now() - sinceMs >= 2 * GAP_MS_MAX);
});

test('an idle event loop lets a task begin before its deadline', async (context) => {
  context.mock.method(performance, 'now', () => 0);
  await new Pacer().next();
});

test('a task that is no longer wanted does not wait', async () => {
  assert.equal(await Promise.race([new Pacer().next(AbortSignal.abort()), turn('waited')]), undefined);
});
