/**
 * Finds effects that may occur twice: a migration that ran on both branches, and triggers or rules that
 * fire again for the merged rows.
 */
import type { Client } from 'pg';
import { quoteName } from '../../postgres/sql-text.ts';
import type { Conflicts } from '../core/conflicts.ts';
import { readCells, type Table } from '../core/tables.ts';
import type { ChangeMerge } from '../rows/merge-changes.ts';
import { SHARED_MIGRATION } from '../rows/tool-tables.ts';

/**
 * Selects the triggers and rules that fire even though the merge sets `session_replication_role = replica`. A trigger
 * of a partitioned table is listed only once, because its copies on the partitions have the same name.
 */
const FIRING = `SELECT DISTINCT root, format('%s %I', kind, name), enabled
  FROM unnest($1::oid[]) AS root, LATERAL (SELECT root UNION SELECT relid FROM pg_partition_tree(root)) AS parts (part),
    LATERAL (
      SELECT 'trigger', tgname, tgenabled FROM pg_trigger
      WHERE tgrelid = part AND tgenabled IN ('A', 'R') AND NOT tgisinternal
      UNION ALL
      SELECT 'rule', rulename, ev_enabled FROM pg_rewrite WHERE ev_class = part AND ev_enabled IN ('A', 'R')
    ) AS found (kind, name, enabled)
  ORDER BY 1, 2`;

export async function checkFiredTriggers(
  ours: Client,
  rows: Pick<ChangeMerge, 'tables' | 'written'>,
  conflicts: Conflicts,
): Promise<void> {
  const changed = rows.tables.filter(({ inserted, updated, deleted }) => inserted + updated + deleted > 0);
  const names = new Set(changed.map(({ schema, name }) => quoteName(schema, name)));
  const tables = new Map(
    rows.written.flatMap(({ table }) =>
      names.has(quoteName(table.schema, table.name)) ? [[String(table.oid), table]] : [],
    ),
  );
  const found = tables.size === 0 ? [] : await readCells(ours, FIRING, [[...tables.keys()]]);
  for (const [oid, trigger, enabled] of found) {
    const { schema, name: table } = tables.get(oid!)!;
    if (enabled === 'R') {
      conflicts.notes.push(`${schema}.${table}: ${trigger} is enabled for replicas, so it applies to merged rows`);
      continue;
    }
    conflicts.doubt({
      ...{ schema, table },
      problem: `${trigger} is always enabled, so it can repeat effects that the merged rows already include`,
      advice: 'disable it for the merge, or resolve with theirs if it may fire again',
    });
  }
}

/**
 * Returns notes if both sides seem to have run the same migration, and no migration tool recorded it. The sign is that
 * both added the same table or column. `own` has the target's tables from before the merge, and `notes` has the merge's
 * notes so far.
 */
export function notesOnSharedMigration(
  base: readonly Table[],
  theirs: readonly Table[],
  own: ReadonlyMap<string, Table>,
  notes: readonly string[],
): string[] {
  if (notes.some((note) => note.endsWith(SHARED_MIGRATION))) return [];
  const before = new Map(base.map((table) => [quoteName(table.schema, table.name), table]));
  const [first, ...others] = theirs.flatMap(({ schema, name, columns }) => {
    const [was, here] = [before, own].map((tables) => tables.get(quoteName(schema, name)));
    if (here === undefined) return [];
    if (was === undefined) return [`table ${schema}.${name}`];
    const has = (table: Table, column: string): boolean => table.columns.some((each) => each.name === column);
    const added = columns.filter((column) => !has(was, column.name) && has(here, column.name));
    return added.map((column) => `column ${schema}.${name}.${column.name}`);
  });
  if (first === undefined) return [];
  const more = others.length === 0 ? '' : ` and ${others.length} more`;
  return [`both branches ran a migration that created ${first}${more}: ${SHARED_MIGRATION}`];
}
