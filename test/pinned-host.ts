/**
 * Environment variables that make a platform independent of the Postgres packages and locales of the machine. A test
 * of other builds names them, or overrides these variables. A stop does not flush the file system, which has the files
 * of all other tests too.
 */
export const PINNED_HOST = { STRATA_PG_BUILDS: 'npm', STRATA_PROVIDE_LOCALE: 'off', STRATA_TEST_CACHE_FLUSH_MS: '0' };
