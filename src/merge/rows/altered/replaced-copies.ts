/** Finds the writes that would end up in a table or column that the other side has replaced with a copy. */
import type { MergeSide } from '../../../api/row-comparison.ts';
import type { Conflicts, Doubt } from '../../core/conflicts.ts';
import type { Table } from '../../core/tables.ts';
import type { Replaced } from '../../diff/replaced-objects.ts';
import { type Compared, hasChangedTable, hasNewValues, hasOnlyDeletes } from '../../schema/dropped-data.ts';
import type { WrittenTable } from '../constraints.ts';

/** Checks the target's writes to what the source has replaced. Those tables stay locked against writes. */
export async function doubtReplacedInSource(
  replaced: readonly Replaced[],
  clients: Compared,
  conflicts: Conflicts,
): Promise<void> {
  for (const each of replaced.filter(({ side }) => side === 'theirs')) {
    const { kind, table, name } = each;
    const isWritten = await (kind === 'table' ? hasChangedTable(clients, table) : hasNewValues(clients, table, name));
    await clients.role?.actAsMergeRole();
    if (isWritten) conflicts.doubt(doubtOn(each));
  }
}

/**
 * Checks the target's deletions from the tables that the source has dropped, if the source has a new table that may be
 * their copy. Other writes to those tables are schema conflicts.
 */
export async function doubtDroppedInSource(
  { base, theirs, ours }: Readonly<Record<'base' | 'theirs' | 'ours', readonly Table[]>>,
  clients: Compared,
  conflicts: Conflicts,
): Promise<void> {
  const isIn = (tables: readonly Table[], { schema, name }: Table): boolean =>
    tables.some((each) => each.schema === schema && each.name === name);
  const created = theirs.filter((table) => !isIn(base, table));
  for (const table of created.length === 0 ? [] : base.filter((each) => !isIn(theirs, each) && isIn(ours, each))) {
    if (created.some(({ schema }) => schema === table.schema) && (await hasOnlyDeletes(clients, table)))
      conflicts.doubt(missedDeletes('theirs', table));
  }
}

/** `side` has dropped the table. */
export function missedDeletes(side: MergeSide, { schema, name }: Pick<Table, 'schema' | 'name'>): Doubt {
  const [dropping, other] = side === 'ours' ? ['target', 'source'] : ['source', 'target'];
  return {
    ...{ schema, table: name },
    problem: `the ${dropping} branch dropped this table, and may have copied the rows that the ${other} branch deleted`,
    advice: `delete any such copies in the ${dropping} branch, and resolve with theirs`,
  };
}

/** Checks the merged rows against what the target has replaced. */
export function doubtReplacedInTarget(
  replaced: readonly Replaced[],
  merged: { readonly written: readonly WrittenTable[] },
  conflicts: Conflicts,
): void {
  for (const each of replaced.filter(({ side }) => side === 'ours')) {
    const rows = merged.written.find(
      ({ table }) => table.schema === each.table.schema && table.name === each.table.name,
    );
    if (rows !== undefined && (each.kind === 'table' || writesColumn(rows, each.name))) conflicts.doubt(doubtOn(each));
  }
}

function writesColumn({ table, key, written }: WrittenTable, column: string): boolean {
  const place = table.columns.findIndex(({ name }) => name === column);
  for (const [, places] of written) if (places?.includes(place) !== false) return true;
  return key.length === 0;
}

function doubtOn({ side, table, kind, formerName, name }: Replaced): Doubt {
  const [renaming, other] = side === 'ours' ? ['target', 'source'] : ['source', 'target'];
  return {
    ...{ schema: table.schema, table: table.name, ...(kind === 'column' && { column: name }) },
    problem:
      `the ${renaming} branch renamed this ${kind} and created a new ${formerName}, which would lack the changes of ` +
      `the ${other} branch`,
    advice: `run the migration on the ${other} branch too, or resolve with theirs to leave those changes in ${name}`,
  };
}
