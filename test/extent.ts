/** What takes long and is much like another test, or another round of one, is left out unless this is asked for. */
export const testsAll = (process.env['STRATA_TEST_ALL'] ?? '') !== '';

/** For `skip`. */
export const unlessAll = testsAll ? false : 'it takes long: set STRATA_TEST_ALL';

/** Of a random test: `few`, and `many` when all is tested. STRATA_TEST_RUNS says another number. */
export function rounds(few: number, many: number): number {
  return Number(process.env['STRATA_TEST_RUNS'] ?? (testsAll ? many : few));
}
