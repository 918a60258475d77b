/**
 * Lists the indexes that the user should rebuild after a major upgrade. Since Postgres 15.20, 16.16, 17.12 and 18.7,
 * B-tree indexes on bpchar do not use deduplication, and amcheck rejects those that were built earlier. An upgrade
 * reuses all index pages, and rebuilding indexes would slow it down, so it only names them in a note.
 *
 * The old server writes one file per database to the work directory:
 *
 *   outdated-indexes-<database OID>   a line per index: its database, schema and name
 */
import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { deduplicatesBpchar } from '../../api/settings/pg-builds.ts';
import { listed } from '../../api/settings/upgrade-notes.ts';
import type { PostgresInstallation } from '../../compute/process/installation.ts';
import { saveQuery } from './work-directory.ts';

const PREFIX = 'outdated-indexes-';

/**
 * Lists the B-tree indexes on bpchar. Indexes with INCLUDE columns are skipped, because they never use deduplication.
 */
const INDEXES = `SELECT format('%I.%s', current_database(), indexrelid::regclass)
  FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_am AS am ON am.oid = relam
  WHERE amname = 'btree' AND relkind = 'i' AND relpersistence <> 't' AND indnatts = indnkeyatts
    AND EXISTS (SELECT FROM pg_opclass WHERE oid = ANY (indclass) AND opcintype = 'bpchar'::regtype)`;

/**
 * The statements to run in each database of the old cluster before a major upgrade, to list the indexes that need
 * rebuilding.
 */
export function saveOutdatedIndexes(
  workDir: string,
  old: PostgresInstallation,
  target: PostgresInstallation,
): string[] {
  return deduplicatesBpchar(old) && !deduplicatesBpchar(target) ? [saveQuery(INDEXES, join(workDir, PREFIX))] : [];
}

export async function outdatedIndexNotes(workDir: string): Promise<string[]> {
  const files = (await readdir(workDir)).filter((name) => name.startsWith(PREFIX));
  const texts = await Promise.all(files.map((name) => readFile(join(workDir, name), 'utf8')));
  const names = texts.flatMap((text) => text.split('\n').slice(0, -1)).sort();
  if (names.length === 0) return [];
  const list = listed(names);
  return [`Postgres no longer deduplicates B-tree indexes on char(n) and bpchar columns: REINDEX them (${list})`];
}
