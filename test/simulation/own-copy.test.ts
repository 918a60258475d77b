/**
 * Simulates faults with one safekeeper, where a commit is at first durable only in the compute's local WAL. Runs a
 * fixed range of seeds. To run more, use `npm run simulate -- --own-copy`.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isSlowRun, scaled } from '../extent.ts';
import { Violation } from './invariants.ts';
import { OWN_COPY_BUGS, simulateOwnCopy } from './own-copy-host.ts';

const START_SEED = Number(process.env['STRATA_TEST_SEED'] ?? 1);
const SEED_COUNT = isSlowRun ? 500 : 50;
const MAX_SEEDS_FOR_BUG = 400;

test("WAL acknowledged after only Postgres' local flush survives every simulated crash", scaled(), (context) => {
  const results = Array.from({ length: SEED_COUNT }, (_, index) => simulateOwnCopy(START_SEED + index));
  const sum = (count: (result: (typeof results)[number]) => number): number =>
    results.reduce((total, result) => total + count(result), 0);
  const [broughtCount, outdatedCount] = [sum((each) => each.broughtCount), sum((each) => each.outdatedCount)];
  assert(broughtCount > 100 && outdatedCount > 5, `${broughtCount} and ${outdatedCount}`);
  context.diagnostic(
    `${SEED_COUNT} seeds: ${sum((each) => each.computeCount)} computes, ${sum((each) => each.crashCount)} crashes, ` +
      `${broughtCount} copies that had more than the log, ${outdatedCount} of an older term`,
  );
});

for (const bug of OWN_COPY_BUGS) {
  test(`the simulation finds the planted bug "${bug}"`, (context) => {
    for (let seed = 1; seed <= MAX_SEEDS_FOR_BUG; seed++) {
      try {
        simulateOwnCopy(seed, { bug });
      } catch (error) {
        assert(error instanceof Violation, String(error));
        context.diagnostic(`found by seed ${seed}: ${error.message}`);
        return;
      }
    }
    assert.fail(`${MAX_SEEDS_FOR_BUG} seeds did not find it`);
  });
}
