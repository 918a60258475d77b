/**
 * Divides the tests between the default suite and `npm run test:slow`. The slow run passes `--test-only` to Node, so it
 * runs only the tests that have the options of `slow` or `scaled`. If both a suite and one of its tests have them, Node
 * omits the suite's other tests: give that test `{ skip: slow().skip }` instead. If a slow test needs the state that a
 * default test leaves, give the default test the options of `scaled`.
 */
import type { TestOptions } from 'node:test';

export const isSlowRun = (process.env['STRATA_TEST_SLOW'] ?? '') !== '';
export const SLOW_REASON = 'it is left to "npm run test:slow"';

/** The options of a test or suite that only the slow run has. `obstacle` is any other reason to skip it. */
export function slow(obstacle: string | boolean = false): TestOptions {
  return { only: isSlowRun, skip: isSlowRun ? obstacle : SLOW_REASON };
}

/** The options of a test or suite that the slow run repeats with more rounds, more versions or more data. */
export function scaled(obstacle: string | boolean = false): TestOptions {
  return { only: isSlowRun, skip: obstacle };
}

/** Returns the options of `slow` if `isSlow`, and otherwise those of an ordinary test. For tables of cases. */
export function slowIf(isSlow: boolean, obstacle: string | boolean = false): TestOptions {
  return isSlow ? slow(obstacle) : { skip: obstacle };
}

/** Returns the number of rounds of a `scaled` random test. STRATA_TEST_RUNS overrides both numbers. */
export function rounds(few: number, many: number): number {
  return Number(process.env['STRATA_TEST_RUNS'] ?? (isSlowRun ? many : few));
}
