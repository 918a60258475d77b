import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { hasChanged, timeLimitSignal, withTimeLimit } from './time-limit.ts';

const LIMIT = { step: 'counting', limitMs: 20, outcome: 'it was cancelled' };
const forever = (signal: AbortSignal): Promise<void> => sleep(2 ** 30, undefined, { signal });

test('a timeout error names the step that timed out, its duration and what happens next', async () => {
  const expected = { code: 'timeout', message: 'counting timed out after 0.02 s: it was cancelled' };
  await assert.rejects(withTimeLimit(LIMIT, forever), expected);
  const signal = timeLimitSignal(LIMIT);
  await assert.rejects(forever(signal));
  assert.throws(() => signal.throwIfAborted(), expected);
});

for (const [kind, answer] of [
  ['synchronously', (value: boolean) => value],
  ['asynchronously', (value: boolean) => Promise.resolve(value)],
] as const) {
  test(`withTimeLimit does not time out while the work reports progress ${kind}`, async () => {
    let checkCount = 0;
    const isProgressing = () => answer(++checkCount <= 20);
    const message = 'counting made no progress for 0.02 s: it was cancelled';
    await assert.rejects(withTimeLimit({ ...LIMIT, isProgressing }, forever), { code: 'timeout', message });
    assert.equal(checkCount, 24);
  });
}

test('a time limit still expires if its progress check hangs or fails', async () => {
  for (const isProgressing of [() => new Promise<boolean>(() => {}), () => Promise.reject(new Error('refused'))]) {
    await assert.rejects(withTimeLimit({ ...LIMIT, isProgressing }, forever), { code: 'timeout' });
  }
});

test("a pause of the waiting process does not count towards a step's time limit", async () => {
  await withTimeLimit(LIMIT, async (signal) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5 * LIMIT.limitMs);
    await sleep(0);
    signal.throwIfAborted();
  });
});

test('withTimeLimit rethrows an error from the wrapped function unchanged', async () => {
  const work = () => Promise.reject(new Error('its own'));
  await assert.rejects(withTimeLimit(LIMIT, work), { message: 'its own' });
});

test('hasChanged reports whether a value differs from its value at the previous call', () => {
  const values = [1, 1, 2, 2];
  const isProgressing = hasChanged(() => values.shift());
  assert.deepEqual([isProgressing(), isProgressing(), isProgressing()], [false, true, false]);
});
