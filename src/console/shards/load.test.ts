import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Loads, nextLoads } from './load.ts';

function ratesOf(...readings: (readonly [atMs: number, transactions?: number])[]): (number | undefined)[] {
  let loads: Loads = {};
  return readings.map(([atMs, transactions]) => {
    loads = nextLoads(loads, [{ name: 's1', transactions }], atMs);
    return loads['s1']?.perSecond;
  });
}

test("a shard's transaction rate is computed only from readings far enough apart in time", () => {
  assert.deepEqual(ratesOf([0, 100], [5000, 150], [5100, 190], [10_000, 250]), [undefined, 10, 10, 20]);
});

test("a counter reset or a suspended compute restarts a shard's transaction rate measurement", () => {
  assert.deepEqual(ratesOf([0, 100], [5000, 5], [10_000, 10]), [undefined, undefined, 1]);
  assert.deepEqual(ratesOf([0, 100], [5000], [10_000, 200]), [undefined, undefined, undefined]);
});
