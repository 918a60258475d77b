import assert from 'node:assert/strict';
import { test } from 'node:test';
import { levelPoints, type Point, pathOf, UNITS, valueAt } from './plot.ts';

const points: readonly Point[] = [
  [0, 10],
  [10, 5],
  [20, null],
  [60, 0],
  [100, 10],
  [110, 10],
];
const span = { fromMs: 0, toMs: 100, stepMs: 10 };

test('a chart line has a gap where samples are missing', () => {
  assert.equal(pathOf(points, span, 10), 'M0.0 0.0h0L100.0 50.0M600.0 100.0h0M1000.0 0.0h0L1100.0 0.0');
  assert.equal(valueAt(points, 15, 10), 5);
  assert.equal(valueAt(points, 50, 10), undefined);
  assert.equal(valueAt(points, -1, 10), undefined);
});

test("a chart's scale ends at a round number", () => {
  assert.deepEqual([0, 0.3, 1, 1.1, 5, 7, 5001].map(UNITS.count.top), [1, 0.5, 1, 2, 5, 10, 10_000]);
  assert.deepEqual([0, 1025, 5e6].map(UNITS.bytes.top), [1024, 2048, 2 ** 23]);
});

test('a level line begins no earlier than its span', () => {
  assert.equal(levelPoints(points, { fromMs: 64, toMs: 67, stepMs: 10 }).join(' '), '64,0 67,0');
});
