/** The relations that an extension marks as its configuration, although they only record what it did on one server. */

/**
 * SQL for the condition that the relation `c` in the schema `n` is such history. pg_cron writes it all the time, so no
 * cutover could find a pause, and the runs of two branches would conflict in a merge.
 */
export const IS_EXTENSION_HISTORY = `(n.nspname = 'cron' AND c.relname IN ('job_run_details', 'runid_seq')
  AND EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron'))`;
