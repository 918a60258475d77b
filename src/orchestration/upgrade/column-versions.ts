/**
 * Preserves Postgres' column versions across a major upgrade. Since Postgres 15.20, 16.16, 17.12 and 18.7, each column
 * has a version, and a stored composite value can be read only with the versions that it was written with. The pg_dump
 * of those releases passes the versions to the new cluster. With an older pg_dump, the shim passes them instead
 * (compute/shim/privileges/upgrade.c). The shim reads one file per database from the work directory:
 *
 *   column-versions-<database OID>   a line per row type: the relation's OID, a tab, and a pg_lsn[] literal
 */
import { join } from 'node:path';
import { saveQuery } from './work-directory.ts';

/**
 * Lists each relation's column versions, including dropped columns. A column created before versions existed has
 * version 0.
 */
const VERSIONS = `SELECT c.oid, ARRAY(
    SELECT '0/0'::pg_lsn + coalesce(
        (SELECT option_value::numeric FROM pg_options_to_table(attoptions) WHERE option_name = 'pg_attver'), 0)
      FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum)
  FROM pg_class AS c WHERE c.oid >= 16384 AND reltype <> 0`;

/**
 * Returns the statement that saves the version number (`pg_attver`) of each column of the current database to a file,
 * for a major upgrade. Without that file, the new server rejects the schema.
 */
export function saveColumnVersions(workDir: string): string {
  return saveQuery(VERSIONS, join(workDir, 'column-versions-'));
}
