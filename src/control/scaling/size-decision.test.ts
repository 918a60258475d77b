import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ComputeLoad } from '../../api/settings/compute-sizes.ts';
import { IDLE } from './idle-load.test-data.ts';
import { LOADS_MS } from './recent-loads.ts';
import { decideSize } from './size-decision.ts';

const STEP_MS = 5000;

/** Simulates a compute under a CPU demand that is sampled every 5 s, and returns the sizes that it goes through. */
function sizesUnder(sizeCu: number, wanted: (step: number) => number, steps: number): number[] {
  const sizes = [sizeCu];
  let loads: ComputeLoad[] = [IDLE];
  for (let step = 1; step <= steps; step++) {
    const last = loads.at(-1)!;
    const used = Math.min(wanted(step), sizes.at(-1)!);
    loads.push({
      ...last,
      atMs: last.atMs + STEP_MS,
      cpuSeconds: last.cpuSeconds + (used * STEP_MS) / 1000,
      cpuWaitSeconds: last.cpuWaitSeconds + ((wanted(step) - used) * STEP_MS) / 1000,
    });
    const decision = decideSize(loads, { leastCu: 0.25, greatestCu: 8 }, sizes.at(-1)!);
    if (decision !== undefined) sizes.push(decision.sizeCu);
    loads = loads.slice(decision === undefined ? -LOADS_MS / STEP_MS : -1);
  }
  return sizes;
}

/**
 * Load samples recorded every five seconds from Postgres 15, on a machine with two busy CPUs. The cgroup started at
 * 0.25 CU and then followed the autoscaling decisions. The columns are: seconds, CPU time, throttled time, memory in
 * MB, sessions.
 *
 * `READS` is `pgbench -S -c 8` for 35 seconds, followed by no load. `WRITES` is `pgbench -c 8` for 40 seconds, which is
 * disk-bound.
 */
type Recorded = readonly (readonly [number, number, number, number, number])[];

const READS: Recorded = [
  [0.1, 0.73, 0, 25, 0],
  [5.4, 1.84, 2.25, 67, 8],
  [10.7, 2.96, 3.57, 72, 8],
  [16.1, 4.48, 3.76, 73, 8],
  [21.4, 6.05, 3.78, 74, 8],
  [26.8, 7.57, 3.8, 74, 8],
  [32, 9, 3.82, 74, 8],
  [37.3, 10.12, 3.9, 25, 0],
  [42.5, 10.15, 3.9, 25, 0],
  [47.6, 10.16, 3.9, 25, 0],
  [52.9, 10.18, 3.9, 25, 0],
  [58.2, 10.2, 3.9, 25, 0],
  [63.5, 10.22, 3.9, 25, 0],
  [68.8, 10.24, 3.9, 25, 0],
  [74, 10.25, 3.9, 25, 0],
  [79.1, 10.26, 3.9, 25, 0],
  [84.2, 10.28, 3.9, 25, 0],
  [89.3, 10.33, 3.9, 25, 0],
  [94.4, 10.35, 3.9, 25, 0],
  [99.5, 10.37, 3.9, 25, 0],
  [104.6, 10.38, 3.9, 25, 0],
  [109.7, 10.39, 3.9, 25, 0],
  [114.8, 10.4, 3.9, 25, 0],
  [119.9, 10.42, 3.9, 25, 0],
  [125, 10.43, 3.9, 25, 0],
  [130.1, 10.46, 3.9, 25, 0],
  [135.2, 10.47, 3.9, 25, 0],
  [140.2, 10.49, 3.9, 25, 0],
  [145.3, 10.5, 3.9, 25, 0],
  [150.4, 10.52, 3.9, 25, 0],
  [155.5, 10.54, 3.9, 25, 0],
  [160.7, 10.54, 3.9, 25, 0],
  [165.8, 10.56, 3.9, 25, 0],
  [170.9, 10.59, 3.9, 25, 0],
];
const WRITES: Recorded = [
  [0.2, 0.12, 0, 25, 0],
  [5.5, 1.81, 0.65, 51, 8],
  [10.9, 2.62, 0.88, 54, 8],
  [16.3, 3.44, 0.98, 57, 8],
  [22.6, 4.16, 1.18, 59, 8],
  [28.5, 4.69, 1.26, 61, 8],
  [34.4, 5.12, 1.32, 62, 8],
  [40.3, 5.68, 1.38, 64, 8],
  [45.9, 5.91, 1.41, 25, 0],
  [51.7, 5.91, 1.41, 25, 0],
  [57.3, 5.94, 1.41, 25, 0],
  [62.8, 5.99, 1.41, 25, 0],
  [68, 6, 1.41, 25, 0],
  [73.3, 6.01, 1.42, 25, 0],
  [78.4, 6.03, 1.42, 25, 0],
];

/** Replays recorded samples, and returns each decision with the second in which it was made. */
function decisionsOf(recorded: Recorded): [number, number, string][] {
  const decisions: [number, number, string][] = [];
  let sizeCu = 0.25;
  let loads: ComputeLoad[] = [];
  for (const [second, cpuSeconds, cpuWaitSeconds, workingSetMb, sessionCount] of recorded) {
    const workingSetBytes = workingSetMb * 2 ** 20;
    loads.push({
      atMs: second * 1000,
      cpuSeconds,
      cpuWaitSeconds,
      memoryWaitSeconds: 0,
      workingSetBytes,
      sessionCount,
    });
    const decision = decideSize(loads, { leastCu: 0.25, greatestCu: 0.5 }, sizeCu);
    if (decision === undefined) continue;
    ({ sizeCu } = decision);
    decisions.push([second, sizeCu, decision.reason]);
    loads = loads.slice(-1);
  }
  return decisions;
}

test('autoscaling grows a compute for reads, shrinks it when idle, and ignores disk-bound writes', () => {
  assert.deepEqual(decisionsOf(READS), [
    [10.7, 0.5, 'its processes waited for CPU 34% of the time'],
    [160.7, 0.25, 'it needed at most 0.01 CPUs and 25 MB in the last two minutes'],
  ]);
  assert.deepEqual(decisionsOf(WRITES), []);
});

test('under a constant load, autoscaling converges to one compute size in a few steps', () => {
  for (let wanted = 0; wanted <= 10; wanted += 0.05) {
    for (const first of [0.25, 1, 8]) {
      const sizes = sizesUnder(first, () => wanted, 300);
      const directions = sizes.slice(1).map((size, index) => Math.sign(size - sizes[index]!));
      const turns = directions.filter((direction, index) => index > 0 && direction !== directions[index - 1]);
      assert(turns.length <= 1 && sizes.length <= 7, `${wanted} processors wanted: ${sizes.join(', ')}`);
      assert(sizes.at(-1)! >= Math.min(8, wanted - 0.2), `${wanted} processors wanted: ${sizes.at(-1)}`);
    }
  }
});

test('under a load that alternates every minute, a compute keeps the size that the peaks need', () => {
  const sizes = sizesUnder(0.25, (step) => (step % 24 < 12 ? 2 : 0), 1000);
  assert.deepEqual(sizes, [0.25, 0.5, 1, 2]);
});

test('memory pressure grows a compute, and memory in use prevents it from shrinking', () => {
  const limits = { leastCu: 0.25, greatestCu: 8 };
  const waits = { ...IDLE, atMs: 10_000, memoryWaitSeconds: 1 };
  assert.deepEqual(decideSize([IDLE, waits], limits, 1), {
    sizeCu: 2,
    cause: 'memory',
    reason: 'its processes waited for memory 10% of the time',
  });
  const later = { ...IDLE, atMs: 120_000 };
  assert.equal(decideSize([IDLE, later], limits, 1)?.sizeCu, 0.5);
  assert.equal(decideSize([IDLE, { ...later, workingSetBytes: 3 * 2 ** 30 }], limits, 1), undefined);
  assert.equal(decideSize([IDLE, { ...later, sessionCount: 250 }], limits, 1), undefined);
  assert.equal(decideSize([IDLE, later], { leastCu: 1, greatestCu: 2 }, 1), undefined);
});
