/** Re-exports fast-check, configured with the seed of the test run (see preload.ts). */
import * as fc from 'fast-check';

fc.configureGlobal({ seed: Number(process.env['STRATA_TEST_SEED']) });

export * from 'fast-check';
