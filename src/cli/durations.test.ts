import assert from 'node:assert/strict';
import { test } from 'node:test';
import { interval, timeMs } from './client/numbers.ts';

test('an interval has a unit and a maximum, and can be in seconds', () => {
  assert.deepEqual(['1s', '300s', '5m'].map(interval('5m')), [1000, 300_000, 300_000]);
  for (const text of ['', '5', '0s', '301s', '1h', '5ms']) assert.throws(() => interval('5m')(text), /from 1s to 5m/);
  assert.equal(timeMs('2d'), 172_800_000);
  assert.throws(() => timeMs('30s'), /in minutes/);
});
