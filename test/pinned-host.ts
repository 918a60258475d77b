/**
 * Environment variables that make a platform independent of the Postgres packages and locales of the machine. A test
 * of other builds names them, or overrides these variables.
 */
export const PINNED_HOST = { STRATA_PG_BUILDS: 'npm', STRATA_PROVIDE_LOCALE: 'off' };
