import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decideReplicas, type ReadersLoad } from './replica-decision.ts';

const STEP_MS = 5000;
const LIMITS = { least: 1, greatest: 3 };

/** Returns the replica decision after `seconds` of constant load. */
function after(seconds: number, count: number, load: { sessionCount: number; waits?: number }, limits = LIMITS) {
  const loads = Array.from({ length: seconds / 5 + 1 }, (_, n): ReadersLoad => {
    const { sessionCount, waits } = load;
    return { atMs: n * STEP_MS, sessionCount, waitSeconds: waits === undefined ? undefined : waits * n * 5 };
  });
  const decision = decideReplicas(loads, limits, count, 100);
  return decision && `${decision.count} ${decision.cause}`;
}

test('a read replica is added after ten seconds of high load, up to the maximum count', () => {
  assert.equal(after(5, 1, { sessionCount: 60 }), undefined);
  assert.equal(after(10, 1, { sessionCount: 60 }), '2 connections');
  assert.equal(after(10, 2, { sessionCount: 60 }), undefined);
  assert.equal(after(10, 2, { sessionCount: 90 }), '3 connections');
  assert.equal(after(10, 3, { sessionCount: 300 }), undefined);
  assert.equal(after(10, 1, { sessionCount: 3, waits: 0.3 }), '2 processor');
});

test('a replica is removed after two minutes of spare capacity, down to the minimum', () => {
  assert.equal(after(115, 3, { sessionCount: 5 }), undefined);
  assert.equal(after(120, 3, { sessionCount: 5 }), '2 idle');
  assert.equal(after(120, 2, { sessionCount: 30 }), undefined);
  assert.equal(after(120, 2, { sessionCount: 5, waits: 0.05 }), undefined);
  assert.equal(after(120, 2, { sessionCount: 0 }, { least: 2, greatest: 3 }), undefined);
});

test('no constant connection count makes the replica count oscillate', () => {
  for (let sessionCount = 0; sessionCount <= 300; sessionCount++) {
    for (const count of [1, 2]) {
      if (after(120, count, { sessionCount }) !== `${count + 1} connections`) continue;
      assert.notEqual(after(120, count + 1, { sessionCount }), `${count} idle`, `${sessionCount} connections`);
    }
  }
});
