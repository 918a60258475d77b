import assert from 'node:assert/strict';
import { test } from 'node:test';
import { interval, timeMs } from './client/numbers.ts';

test('an interval has a unit and a maximum, and can be in seconds', () => {
  assert.deepEqual(['1s', '300s', '5m'].map(interval('5m')), [1000, 300_000, 300_000]);
  for (const text of ['', '5', '0s', '301s', '1h', '5ms']) assert.throws(() => interval('5m')(text), /from 1s to 5m/);
  assert.deepEqual(['2d', '0.5d', '6.5h', '0.11m'].map(timeMs), [172_800_000, 43_200_000, 23_400_000, 7000]);
  for (const text of ['0h', '0.001m', '1.h', '1e3h']) assert.throws(() => timeMs(text), /in minutes/);
  assert.throws(() => timeMs('30s'), /in minutes/);
});
