/** Handles the tables for which a merge of the states around reverted commits would give a wrong result. */
import type { Client } from 'pg';
import type { CherryPickedRows, RowMerge } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Conflicts } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { inScope } from '../core/scope.ts';
import { readCells, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { isNamed } from '../diff/compare-databases.ts';
import type { Side, TablePair } from '../diff/table-pairs.ts';
import { ruleOf } from './rules.ts';

type Name = Pick<Table, 'schema' | 'name'>;

const UNLOGGED = `SELECT oid FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'`;
const LOGGED = `SELECT nspname AS schema, relname AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE c.oid = ANY ($1::oid[]) AND relpersistence = 'p'`;
const ROWS_KEPT = 'the table was unlogged before or after the change, so its current rows are kept as they are';

const nameOf = ({ schema, name }: Name): string => quoteName(schema, name);

/**
 * Leaves out the tables and partitions that are unlogged in only one of the two states. They are empty there, so all
 * their rows would count as inserted or deleted. One that is empty in the target too stays in, to get its rows back.
 */
export async function withoutUnlogged(
  { base, theirs, ours }: MergedSides,
  pairs: readonly TablePair[],
  targets: readonly Table[],
  role: MergeRole | undefined,
  conflicts: Conflicts,
): Promise<TablePair[]> {
  const kept = new Set<string>();
  for (const table of [...(await unloggedOnlyIn(base, theirs)), ...(await unloggedOnlyIn(theirs, base))]) {
    if (!targets.some(({ parts }) => parts.some((part) => nameOf(part) === nameOf(table)))) continue;
    await role?.actAsOwnerOf(table);
    const { rowCount } = await ours.query(`SELECT FROM ${ownRows({ ...table, isPartitioned: false })} LIMIT 1`);
    await role?.actAsMergeRole();
    if (rowCount === 0) continue;
    kept.add(nameOf(table));
    conflicts.notes.push(`${table.schema}.${table.name}: ${ROWS_KEPT}`);
  }
  if (kept.size === 0) return [...pairs];
  const narrow = (side: Side): Side => ({ ...side, parts: side.parts.filter(({ part }) => !kept.has(nameOf(part))) });
  return pairs.map((pair) => ({ ...pair, before: narrow(pair.before), after: narrow(pair.after) }));
}

async function unloggedOnlyIn(client: Client, other: Client): Promise<Name[]> {
  const oids = (await readCells(client, inScope(client, UNLOGGED))).flat();
  return oids.length === 0 ? [] : (await other.query<Name>(LOGGED, [oids])).rows;
}

/** Returns true if an earlier revert of the same commits has written the table. */
export function mayHaveReverted({ earlierReverts = [] }: RowMerge, { oid }: Table): boolean {
  return earlierReverts.some(({ tableOids }) => tableOids?.includes(oid) !== false);
}

/** Rejects the rules that change a row each time, if an earlier revert may have written the same rows. */
export function rejectRepeatedRules({ rules, earlierReverts }: RowMerge, table: Table): void {
  const earlier = earlierReverts?.find(({ tableOids }) => tableOids?.includes(table.oid) !== false);
  if (earlier === undefined) return;
  const rule = table.columns
    .map(({ name }) => ruleOf(rules, table, name))
    .find((each) => each === 'sum' || each === 'renumber');
  if (rule === undefined) return;
  throw new StrataError(
    'conflict',
    `the ${rule} rule could repeat the changes of the revert ${earlier.id} in ${table.schema}.${table.name}: ` +
      'omit the rule, or undo that revert and then revert all rows at once',
  );
}

/**
 * Rejects a revert of some tables if a partition was attached to or detached from one of them. Such a revert leaves the
 * partition where it is, and would delete or copy its rows instead.
 */
export function rejectMovedPartitions(
  before: readonly Table[],
  after: readonly Table[],
  pick: readonly CherryPickedRows[],
): void {
  const roots = new Map(before.flatMap((table) => table.parts.map((part) => [nameOf(part), table] as const)));
  for (const table of after) {
    for (const part of table.parts) {
      const other = roots.get(nameOf(part));
      if (other === undefined || nameOf(other) === nameOf(table)) continue;
      if (!pick.some((each) => isNamed(table, each.table) || isNamed(other, each.table))) continue;
      throw new StrataError(
        'conflict',
        `cannot revert only some tables, because partition ${part.schema}.${part.name} was attached or detached: ` +
          'omit --table (tables), or revert only the commits before or after that',
      );
    }
  }
}
