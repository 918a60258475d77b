/**
 * Simulates consensus under faults for a range of seeds. `npm run simulate` runs any number of seeds, and can trace a
 * single one.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isSlowRun, scaled } from '../extent.ts';
import { simulate } from './cluster.ts';
import { Violation } from './invariants.ts';
import { type Bug, BUGS } from './simulated-acceptor.ts';

const START_SEED = Number(process.env['STRATA_TEST_SEED'] ?? 1);
const SEED_COUNT = isSlowRun ? 2_000 : 200;
const MAX_SEEDS_FOR_BUG = 2_000;
/**
 * The planted bugs that can appear only if acceptors remove old WAL and prune their term histories. The tests of all
 * other planted bugs turn WAL removal off, because the seeds that reveal those bugs were found without it.
 */
const BUGS_OF_REMOVAL: readonly Bug[] = ['remove-unsaved', 'begin-past-commit', 'prune-at-commit'];
/**
 * Speeds up the tests of planted bugs that only one seed in hundreds reveals. For each such bug, the test tries seeds
 * starting from the number given here.
 */
const FIRST_SEED: Partial<Record<Bug, number>> = {
  'count-old-term-acks': 730,
  'vote-before-caught-up': 1_770,
  'accept-older-configuration': 140,
  'settle-unconfirmed': 5_980,
  'give-without-renewing': 1_681,
  'remove-unsaved': 210,
  'prune-at-commit': 480,
  'forget-lease-at-restart': 190,
};

test('committed WAL is never lost or changed under faults, and commits resume afterwards', scaled(), (context) => {
  let committedBytes = 0;
  let crashCount = 0;
  let proposerCount = 0;
  let wipeCount = 0;
  let configurationCount = 0;
  let lateLogCount = 0;
  let unfinishedLogCount = 0;
  for (let seed = START_SEED; seed < START_SEED + SEED_COUNT; seed++) {
    const result = simulate(seed);
    committedBytes += result.committedBytes;
    crashCount += result.crashCount;
    proposerCount += result.proposerCount;
    wipeCount += result.wipeCount;
    configurationCount += result.configurationCount;
    lateLogCount += result.lateLogCount;
    unfinishedLogCount += result.unfinishedLogCount;
  }
  assert(lateLogCount > 20 && unfinishedLogCount > 20, `${lateLogCount} and ${unfinishedLogCount}`);
  context.diagnostic(
    `${SEED_COUNT} seeds: ${committedBytes} bytes, ${proposerCount} proposers, ${crashCount} crashes, ` +
      `${wipeCount} disks lost, ${configurationCount} configurations, ${lateLogCount} logs given without their ` +
      `beginning, ${unfinishedLogCount} members replaced before they had everything`,
  );
});

test('with leases, no deposed primary answers reads, and commits resume after faults', () => {
  for (let seed = START_SEED; seed < START_SEED + SEED_COUNT / 2; seed++) simulate(seed, { isCluster: true });
});

/** Regression seeds. Each once revealed a real bug. */
const REGRESSION_SEEDS = [
  // With this seed, the message that announced a new configuration was lost.
  11_243,
  // With this seed, a proposer requested WAL from a safekeeper, and the reply arrived only after the proposer's next
  // election.
  90_043,
];

test('a refilled safekeeper can still vote after the leader prunes its term history', () => {
  for (const seed of [15_077, 72_582, 78_896]) simulate(seed);
});

for (const seed of REGRESSION_SEEDS) {
  test(`regression seed ${seed} violates no invariant`, () => {
    simulate(seed, { removesWal: false });
  });
}

test('a seed reproduces a simulation run exactly', () => {
  const runs = [0, 1].map(() => {
    const events: string[] = [];
    simulate(7, { onEvent: (nowMs, who, what) => events.push(`${nowMs} ${who}: ${what}`) });
    return events;
  });
  assert(runs[0]!.length > 100);
  assert.deepEqual(runs[0], runs[1]);
});

for (const bug of BUGS) {
  test(`the simulation finds the planted bug "${bug}"`, (context) => {
    const first = FIRST_SEED[bug] ?? 1;
    for (let seed = first; seed < first + MAX_SEEDS_FOR_BUG; seed++) {
      try {
        simulate(seed, { bug, removesWal: BUGS_OF_REMOVAL.includes(bug) });
      } catch (error) {
        assert(error instanceof Violation || error instanceof assert.AssertionError, String(error));
        context.diagnostic(`found by seed ${seed}: ${error.message}`);
        return;
      }
    }
    assert.fail(`${MAX_SEEDS_FOR_BUG} seeds did not find it`);
  });
}
