import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Completeness } from '../safekeeper/batches/batch-format.ts';
import { completeTimes } from './complete-times.ts';

function batch(completeAtMs: number, offsetsMs?: Record<string, number>, nodeId = 1): Completeness {
  return { members: [1, 2, 3], completeAtMs, behind: {}, ...(offsetsMs && { clocks: { nodeId, offsetsMs } }) };
}

function timeOf(batches: readonly Completeness[], lastCommitsMs: Record<string, number>, layoutAtMs = 0): number {
  return Math.max(...completeTimes(batches, { timelineIds: ['a', 'b'], layoutAtMs }, (id) => lastCommitsMs[id]));
}

test("a branch is complete up to a time on its computes' clocks, whatever the safekeeper's clock shows", () => {
  for (const skewMs of [-450, 0, 450]) {
    const batches = [batch(1_000 + skewMs, { a: -skewMs, b: -skewMs })];
    for (const a of [990, 1_010]) assert.equal(timeOf(batches, { a, b: 100 }), 1_000);
    assert.equal(timeOf([{ ...batches[0]!, behind: { b: 900 + skewMs } }], { a: 990, b: 100 }), 900);
  }
});

test('an earlier batch of a safekeeper that is ahead does not count as later', () => {
  const batches = [batch(1_300, {}, 2), batch(1_350, { a: -450 }, 2), batch(1_000, { a: 0, b: 0 })];
  assert.equal(timeOf(batches, { a: 1_010, b: 100 }), 1_000);
});

test('a shard without a known clock takes that of the others', () => {
  assert.equal(timeOf([batch(550, { a: 450 })], { a: 990, b: 900 }), 1_000);
});

test('a shard whose clock is behind holds the others back only if it has a later commit', () => {
  const batches = [batch(1_000, { a: 0, b: -450 })];
  assert.equal(timeOf(batches, { a: 990, b: 540 }), 1_000);
  assert.equal(timeOf(batches, { a: 1_010, b: 540 }), 1_000);
  assert.equal(timeOf(batches, { a: 990, b: 560 }), 550);
});

test('computes that are behind do not undo a layout for which a batch vouches', () => {
  const batches = [batch(1_000, { a: -450, b: -450 })];
  assert.equal(timeOf(batches, { a: 540, b: 540 }, 900), 900);
  assert.equal(timeOf(batches, { a: 540, b: 540 }, 1_100), 1_000);
});

test('the time of a batch without clocks counts as it is', () => {
  assert.equal(timeOf([batch(500, { a: 0, b: 0 }), batch(1_000)], { a: 990, b: 100 }), 1_000);
});
