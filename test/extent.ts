/** True if STRATA_TEST_ALL is set. Otherwise, slow tests and rounds that resemble others are skipped. */
export const testsAll = (process.env['STRATA_TEST_ALL'] ?? '') !== '';

/** The `skip` option of a test that runs only with STRATA_TEST_ALL. */
export const unlessAll = testsAll ? false : 'it takes long: set STRATA_TEST_ALL';

/**
 * Returns the number of rounds of a random test: `few`, or `many` with STRATA_TEST_ALL. STRATA_TEST_RUNS overrides
 * both.
 */
export function rounds(few: number, many: number): number {
  return Number(process.env['STRATA_TEST_RUNS'] ?? (testsAll ? many : few));
}
