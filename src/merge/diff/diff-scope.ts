/** Restricts a comparison of large schemas to the objects that were written, and their relatives (scope/). */
import type { Client } from 'pg';
import type { LazyPages } from '../../api/row-comparison.ts';
import { readCells } from '../core/tables.ts';
import { findScope } from '../scope/find-scope.ts';

/** Reading this many tables takes as long as finding the scope. */
const WHOLE_TABLES_MAX = 30;
/** A diff has a note on each table with a foreign partition, even if the table is unchanged. */
const IS_LARGE = `SELECT
  EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') OFFSET ${WHOLE_TABLES_MAX})
  AND NOT EXISTS (SELECT FROM pg_foreign_table WHERE EXISTS (SELECT FROM pg_inherits WHERE inhrelid = ftrelid))`;

/**
 * Returns false if the whole schema will be read. Both sessions must be superuser sessions that have changed no
 * catalog. `tables` names the tables that are read even if they are unchanged.
 */
export async function restrictToChanged(
  [base, client]: readonly [Client, Client],
  databaseOids: readonly [number, number],
  pages: LazyPages,
  tables: readonly string[] = [],
): Promise<boolean> {
  const areLarge = await Promise.all([base, client].map(async (each) => (await readCells(each, IS_LARGE))[0]![0]));
  const files = areLarge.includes('f') ? undefined : await pages.files();
  if (files === undefined) return false;
  const changed = { files: new Set(files), rows: pages.rows };
  // If the two sides have diverged, equal OIDs can belong to unrelated objects. That only makes the scope larger.
  return (await findScope({ base, sides: [{ client, known: 'past' }], changed, databaseOids, tables })) !== undefined;
}
