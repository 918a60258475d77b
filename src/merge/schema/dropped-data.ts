/**
 * Finds the tables and columns that the source dropped and that have new values in the target, which the merge would
 * lose.
 */
import type { StableId } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { withoutOthers } from '../core/column-changes.ts';
import { DroppedValues } from '../core/dropped-values.ts';
import { compareRows } from '../diff/compare-rows.ts';
import { lockTables } from '../core/lock-tables.ts';
import type { Core, Sides } from './merge-facts.ts';
import { isGenerated } from './generated-columns.ts';
import { pairTables, type TablePair, WHOLE } from '../diff/table-pairs.ts';
import { readNamed, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';

type Name = Pick<Table, 'schema' | 'name'>;

/**
 * Resolves to true if a table of the merge base, or its column, counts as having new values that the merge cannot
 * read: on other shards, or in the real target of a stand-in.
 */
export type AssumesValues = (table: Table | undefined, column?: string) => Promise<boolean>;

export interface Compared {
  readonly base: Client;
  readonly ours: Client;
  readonly role: MergeRole | undefined;
  readonly assumesValues?: AssumesValues;
}

/** Selects a table and all tables that inherit from it. */
const INHERITING_TABLES = `WITH RECURSIVE heirs (heir) AS (
    SELECT to_regclass($1)::oid UNION SELECT inhrelid FROM heirs JOIN pg_inherits ON inhparent = heir)
  SELECT nspname AS schema, relname AS name
  FROM heirs JOIN pg_class c ON c.oid = heir JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind = 'r'`;

/** Selects the stored columns whose type is `$1`, or contains it at any depth. */
const COLUMNS_OF_TYPE = `WITH RECURSIVE containing (type) AS (
    SELECT to_regtype($1)::oid
    UNION SELECT CASE WHEN classid = 'pg_type'::regclass THEN objid
        ELSE (SELECT reltype FROM pg_class WHERE oid = objid) END
      FROM containing JOIN pg_depend ON refclassid = 'pg_type'::regclass AND refobjid = type
      WHERE classid IN ('pg_type'::regclass, 'pg_class'::regclass))
  SELECT nspname AS schema, relname AS name, attname AS column
  FROM containing JOIN pg_attribute ON atttypid = type AND attnum > 0
    JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind = 'r'`;

/**
 * Returns the encoded IDs of the tables, columns and attributes that the source dropped and the target has written to.
 * The target's tables are read as their owners. `theirTables` must have their post-merge names.
 */
export async function droppedWithNewValues(
  core: Core,
  clients: Compared,
  { base, theirs, ours }: Sides,
  theirTables: readonly Table[],
): Promise<ReadonlySet<string>> {
  const isPartitioned = (id: StableId): boolean => base.get(id)!.payload['partitionKey'] !== null;
  const isRetained = (heir: Name, column: string): boolean =>
    theirTables.some(
      ({ schema, name, columns }) =>
        schema === heir.schema && name === heir.name && columns.some((each) => each.name === column),
    );
  const found = new Set<string>();
  for (const { id, parent } of base.facts()) {
    // Treat a column that the source made generated like a dropped column, because the target's values in it would be
    // lost too.
    const becomesGenerated = isGenerated(theirs.get(id)) && !isGenerated(base.get(id));
    if ((theirs.has(id) && !becomesGenerated) || !ours.has(id)) continue;
    let isNew = false;
    if (id.kind === 'table') {
      // Skip a partitioned table, because its rows are in its partitions, which this loop checks separately.
      isNew = !isPartitioned(id) && (await hasNewValues(clients, id));
    } else if (id.kind === 'column' && theirs.has(parent!)) {
      const table = { schema: id.schema, name: id.table };
      const losing = isPartitioned(parent!) ? [table] : await heirsOf(clients.ours, table);
      for (const each of losing) {
        isNew ||= !isRetained(each, id.name) && (await hasNewValues(clients, each, id.name));
      }
    } else if (id.kind === 'typeAttribute' && theirs.has(parent!)) {
      await clients.role?.actAsMergeRole();
      const users = await clients.ours.query<Name & { column: string }>(COLUMNS_OF_TYPE, [
        quoteName(id.schema, id.type),
      ]);
      for (const each of users.rows) isNew ||= await hasNewValues(clients, each, each.column);
    }
    if (isNew) found.add(core.encodeId(id));
  }
  await clients.role?.actAsMergeRole();
  return found;
}

/** Returns true if the target has changed the table's rows or columns. The table stays locked against writes. */
export async function hasChangedTable({ base, ours, role }: Compared, of: Name): Promise<boolean> {
  await role?.actAsOwnerOf(of);
  const [before, now] = await Promise.all([readNamed(base, [of]), readNamed(ours, [of])]);
  await lockTables(ours, [ownRows(now[0]!)], 'SHARE');
  const pair = pairTables(before, now, WHOLE).pairs[0]!;
  const changes = compareRows(base, ours, pair);
  const hasChanged = pair.table.notes.length > 0 || (await changes.next()).done !== true;
  await changes.return(undefined);
  await role?.actAsMergeRole();
  return hasChanged;
}

/** Returns true if the target has deleted rows of the table, and has written no others. The table stays locked. */
export async function hasOnlyDeletes({ base, ours, role }: Compared, of: Name): Promise<boolean> {
  await role?.actAsOwnerOf(of);
  const [before, now] = await Promise.all([readNamed(base, [of]), readNamed(ours, [of])]);
  await lockTables(ours, [ownRows(now[0]!)], 'SHARE');
  let isOnly = false;
  for await (const changes of compareRows(base, ours, pairTables(before, now, WHOLE).pairs[0]!)) {
    isOnly = changes.every(({ kind }) => kind === 'delete');
    if (!isOnly) break;
  }
  await role?.actAsMergeRole();
  return isOnly;
}

/** Returns a table that is not partitioned, and all tables that inherit from it. */
export async function heirsOf(client: Client, { schema, name }: Name): Promise<Name[]> {
  return (await client.query<Name>(INHERITING_TABLES, [quoteName(schema, name)])).rows;
}

/**
 * Returns true if the target has inserted or updated values in the column since the merge base, or in any column of the
 * table if `column` is omitted.
 */
export async function hasNewValues(clients: Compared, of: Name, column?: string): Promise<boolean> {
  const { base, ours, role, assumesValues } = clients;
  await role?.actAsOwnerOf(of);
  const [[before], [now]] = await Promise.all([readNamed(base, [of]), readNamed(ours, [of])]);
  if (now === undefined || (column !== undefined && withoutOthers(now, column) === undefined)) return false;
  if (await assumesValues?.(before, column)) return true;
  // Lock the table, so that no client writes to it between the check for new values and the merge's DROP.
  await lockTables(ours, [ownRows(now)], 'SHARE');
  const pairOf = (was: Table | undefined, is: Table) =>
    pairTables(was === undefined ? [] : [was], [is], WHOLE).pairs[0]!;
  if (column === undefined) {
    for await (const changes of compareRows(base, ours, pairOf(before, now))) {
      if (changes.some(({ kind }) => kind !== 'delete')) return true;
    }
    return false;
  }
  const old = before?.columns.find(({ name }) => name === column);
  const valuesIn = async (pair: TablePair): Promise<DroppedValues> => {
    const values = await DroppedValues.of(base, pair.table, column, old);
    for await (const changes of compareRows(base, ours, pair)) {
      values.see(changes);
      if (values.isCertain) break;
    }
    return values;
  };
  const narrow = pairOf(before && withoutOthers(before, column), withoutOthers(now, column)!);
  const { isAnyNew, isAnyInserted } = await valuesIn(narrow);
  if (isAnyNew || !isAnyInserted || narrow.table.key.length === 0) return isAnyNew;
  // Some inserted rows have values in the dropped column. Those values are not new if the rows are old ones whose key
  // changed, which appear as a delete and an insert. To find out, compare the inserted and deleted rows in all columns.
  // This check comes last, because the other columns can be large.
  return (await valuesIn(pairOf(before, now))).isAnyNew;
}
