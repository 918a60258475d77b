import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nextReadAtMs } from './read-budget.ts';

const HOUR_MS = 3_600_000;

test('constant reads take less than 5 % of the time', () => {
  for (const readMs of [50, 500, 2_500]) {
    let [nowMs, allowedAtMs, totalMs] = [HOUR_MS, 0, 0];
    for (; nowMs < 2 * HOUR_MS; totalMs += readMs) {
      nowMs = Math.max(nowMs, allowedAtMs) + readMs;
      allowedAtMs = nextReadAtMs(allowedAtMs, readMs, nowMs);
    }
    assert(totalMs > 0.03 * HOUR_MS && totalMs < 0.05 * HOUR_MS, `${totalMs} ms in reads of ${readMs} ms`);
  }
});

test('an occasional read causes no pause, and a long one at most a minute', () => {
  assert(nextReadAtMs(0, 2_000, HOUR_MS) < HOUR_MS);
  assert.equal(nextReadAtMs(0, 600_000, HOUR_MS), HOUR_MS + 60_000);
});
