/** Lets an undo or a revert bring back a NOT NULL column for which newer rows have no value. */
import type { Client } from 'pg';
import { quoteName } from '../../postgres/sql-text.ts';
import { attempt } from '../core/attempt.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { compareRows } from '../diff/compare-rows.ts';
import { pairTables, WHOLE } from '../diff/table-pairs.ts';

type Tables = readonly Table[];

/**
 * Drops the constraint of each such column in the source, which is a private copy, and returns notes for the user.
 * Call it before the schema changes are planned.
 */
export async function allowMissingValues(
  { base, theirs, ours }: MergedSides,
  role: MergeRole | undefined,
  [baseTables, theirTables, ourTables]: readonly [Tables, Tables, Tables],
): Promise<string[]> {
  const notes: string[] = [];
  for (const { schema, name, columns } of theirTables) {
    const required = columns.filter((each) => each.isBack === true && each.isNotNull && each.default === null);
    if (required.length === 0) continue;
    const [was, is] = [baseTables, ourTables].map((all) => all.find((t) => t.schema === schema && t.name === name));
    if (was === undefined || is === undefined) continue;
    await role?.actAsOwnerOf(is);
    const isAnyNew = await hasNewRows(base, ours, was, is);
    await role?.actAsMergeRole();
    for (const column of isAnyNew ? required : []) {
      if (is.columns.some((each) => each.name === column.name)) continue;
      const alter = `ALTER TABLE ${quoteName(schema, name)} ALTER COLUMN ${quoteName(column.name)}`;
      // Postgres rejects this for a column of a primary key. The merge then reports the newer rows as a conflict.
      if ((await attempt(theirs, () => theirs.query(`${alter} DROP NOT NULL`))) !== undefined) continue;
      notes.push(
        `${schema}.${name}.${column.name}: the column returns without its NOT NULL constraint, because newer rows ` +
          `have no value: fill them, and then run ${alter} SET NOT NULL`,
      );
    }
  }
  return notes;
}

async function hasNewRows(base: Client, ours: Client, was: Table, is: Table): Promise<boolean> {
  const { key } = pairTables([was], [is], WHOLE).pairs[0]!.table;
  const narrow = (table: Table): Table[] => [
    { ...table, columns: table.columns.filter(({ name }) => key.length === 0 || key.includes(name)) },
  ];
  for await (const changes of compareRows(base, ours, pairTables(narrow(was), narrow(is), WHOLE).pairs[0]!)) {
    if (changes.some(({ kind }) => kind === 'insert')) return true;
  }
  return false;
}
