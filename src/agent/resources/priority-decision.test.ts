import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  GRACE_MS,
  isBusy,
  niceIncrements,
  NO_LOAD,
  type QueryLoad,
  SAMPLE_MS,
  shouldLimitWal,
  spendGrace,
  withSample,
  yieldingIncrements,
} from './priority-decision.ts';

const busy = (runnableCount: number): QueryLoad => ({ runnableCount, busyShare: 1 });
const times = <T>(count: number, item: T): T[] => Array.from({ length: count }, () => item);
const isBusyAfter = (counts: readonly number[], elapsedMs = SAMPLE_MS): boolean =>
  isBusy(counts.reduce((load, count) => withSample(load, count, elapsedMs), NO_LOAD));

test('queries keep their CPU priority with up to four runnable backends per CPU', () => {
  assert.deepEqual(niceIncrements(times(8, busy(1)), 2, false), times(8, 0));
  assert.deepEqual(niceIncrements(times(60, busy(1)), 16, false), times(60, 0));
});

test('a busy branch yields to production only while production is in use', () => {
  const others = [busy(1), NO_LOAD].map((load) => ({ load, isProduction: false }));
  const beside = (load: QueryLoad) => yieldingIncrements([{ load, isProduction: true }, ...others]);
  assert.deepEqual(beside({ runnableCount: 0.2, busyShare: 0.2 }), [0, 15, 0]);
  assert.deepEqual(beside(busy(4)), [0, 15, 0]);
  assert.deepEqual(beside(NO_LOAD), [0, 0, 0]);
});

/** Returns for how long a busy branch that fills its cache keeps its priority, and the host's allowance afterwards. */
function graceBeside(production: QueryLoad, allowanceMs: number, limitMs = 60_000): [number, number] {
  const branch = { load: busy(1), isProduction: false, graceMs: GRACE_MS, isFillingCache: true };
  const computes = [{ load: production, isProduction: true }, branch];
  let keptMs = 0;
  for (; keptMs < limitMs && yieldingIncrements(computes)[1] === 0; keptMs += SAMPLE_MS) {
    const spent = spendGrace(computes, allowanceMs, SAMPLE_MS);
    [allowanceMs, branch.graceMs] = [spent.allowanceMs, spent.gracesMs[1]!];
  }
  return [keptMs, allowanceMs];
}

test('a branch yields to production after its grace period, or as soon as it has filled its cache', () => {
  const filled = { load: busy(1), isProduction: false, graceMs: GRACE_MS, isFillingCache: false };
  assert.deepEqual(yieldingIncrements([{ load: busy(4), isProduction: true }, filled]), [0, 15]);
  assert.equal(graceBeside(busy(4), GRACE_MS)[0], GRACE_MS);
  assert.deepEqual(graceBeside(NO_LOAD, 0), [60_000, GRACE_MS]);
});

test('branches that start one after another compete with production for a small part of the time', () => {
  let [allowanceMs, competingMs] = [GRACE_MS, 0];
  for (let start = 0; start < 100; start++) {
    const [keptMs, leftMs] = graceBeside(busy(4), allowanceMs);
    competingMs += keptMs;
    allowanceMs = spendGrace([], leftMs, 12_000 - keptMs).allowanceMs;
  }
  assert(competingMs < 0.25 * 100 * 12_000, `${competingMs} ms`);
});

test('the only compute of a host keeps its CPU priority under any load', () => {
  assert.deepEqual(niceIncrements([busy(90)], 2, false), [0]);
});

test('the more computes are busy, the further their CPU priority is lowered', () => {
  assert.deepEqual(niceIncrements(times(9, busy(1)), 2, false), times(9, 5));
  assert.deepEqual(niceIncrements(times(60, busy(1)), 2, false), times(60, 15));
  assert.deepEqual(niceIncrements(times(500, busy(3)), 2, false), times(500, 19));
});

test('a compute with 50 busy backends is lowered, but a compute with one and an idle compute are not', () => {
  assert.deepEqual(niceIncrements([busy(50), busy(1), NO_LOAD], 2, false), [19, 0, 0]);
});

test('queries with a lowered CPU priority stay lowered until they no longer compete for the CPUs', () => {
  assert.deepEqual(niceIncrements(times(6, busy(1)), 2, true), times(6, 5));
  assert.deepEqual(niceIncrements(times(2, busy(1)), 2, true), [0, 0]);
});

test('a compute counts as busy after four samples with runnable backends, but not after a burst of queries', () => {
  assert.equal(isBusyAfter([1, 1, 1, 1]), true);
  assert.equal(isBusyAfter([50, 50, 50]), false);
  assert.equal(isBusyAfter(times(20, [1, 0, 0]).flat()), false);
});

test('when a starved agent samples late, a compute counts as busy after two samples, but never after one', () => {
  assert.equal(isBusyAfter([1, 1], 1000), true);
  assert.equal(isBusyAfter([50], 60_000), false);
});

test('the WAL of other branches yields only while production is in use and the CPUs are short', () => {
  const beside = (load: QueryLoad) => [
    { load, isProduction: true },
    { load: busy(1), isProduction: false },
  ];
  assert.equal(shouldLimitWal(beside(busy(1)), busy(1)), true);
  assert.equal(shouldLimitWal(beside(NO_LOAD), busy(1)), false);
  assert.equal(shouldLimitWal(beside(busy(1)), withSample(NO_LOAD, 5, SAMPLE_MS)), false);
});
