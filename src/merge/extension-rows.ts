/**
 * Merges the edits that users made to rows that an extension's install or update script wrote, if that script ran in
 * the source since the merge base.
 *
 * The normal row comparison skips such rows, because the base does not show what the script wrote. This module runs the
 * script in the base, reads the rows, and rolls back. A source row that differs from that result was edited by a user.
 */
import type { Client } from 'pg';
import type { MergedTable } from '../api/row-comparison.ts';
import { literal, ownRows, quoteName } from '../postgres/sql-text.ts';
import { attempt, VIOLATIONS } from './core/attempt.ts';
import { BOTH_SIDES, type Conflicts, type FoundConflict } from './core/conflicts.ts';
import { lockTables } from './core/lock-tables.ts';
import type { MergedSides } from './core/open-merge.ts';
import { readCells, type Table } from './core/tables.ts';
import type { MergeRole } from './core/user-privileges.ts';
import { filterFor } from './diff/table-pairs.ts';

export interface EditedTable {
  readonly table: Table;
  readonly edits: readonly Edit[];
}

/** A change to a row of an extension's table. Each version of the row is JSON, or null if the row does not exist. */
interface Edit {
  readonly key: string;
  readonly script: string | null;
  readonly theirs: string | null;
}

/** The rows of an extension's table, keyed by the JSON of their key values. */
type Rows = ReadonlyMap<string, { readonly place: string; readonly json: string }>;

const EXTENSIONS = `SELECT extname, extversion, nspname FROM pg_extension e
  JOIN pg_namespace n ON n.oid = extnamespace ORDER BY e.oid`;
const NOT_COMPARED = "changes to the extension's own rows cannot be merged";
export const REPEAT = 'resolve with theirs, and repeat any such changes in the target branch';

/**
 * Finds the rows of an extension's tables that a user edited in the merge's source. The session to the merge base must
 * be writable, and `role` is the temporary Postgres role of that session. `before` and `after` are the tables of the
 * base and of the source.
 */
export async function findEditedRows(
  sides: MergedSides,
  [before, after]: readonly [readonly Table[], readonly Table[]],
  role: MergeRole | undefined,
  conflicts: Conflicts,
): Promise<EditedTable[]> {
  const inBase = ({ schema, name }: Table) => before.find((each) => each.schema === schema && each.name === name);
  const tables = after.filter((table) => table.extension !== null && filterFor(inBase(table), table) !== undefined);
  const edited: EditedTable[] = [];
  await afterScripts(sides, role, tables, conflicts, async (table) => {
    edited.push({ table, edits: await editsBetween(sides.base, sides.theirs, table) });
  });
  return edited.filter(({ edits }) => edits.length > 0);
}

/**
 * Calls `compare` for each table while the base has the extensions of the source. A table that cannot be compared
 * becomes a doubt.
 */
export async function afterScripts<T extends Pick<Table, 'schema' | 'name'>>(
  { base, theirs }: MergedSides,
  role: MergeRole | undefined,
  tables: readonly T[],
  conflicts: Conflicts,
  compare: (table: T) => Promise<void>,
): Promise<void> {
  if (tables.length === 0) return;
  const scripts = await scriptsBetween(base, theirs);
  await base.query('SAVEPOINT scripts');
  await role?.actAsMergeRoleWithoutFunctions();
  const failure = await attempt(base, () => base.query(scripts.join('; ')));
  await role?.actAsMergeRole();
  for (const table of tables) {
    const error = failure ?? (await attempt(base, () => compare(table)));
    if (error === undefined) continue;
    const problem = `${NOT_COMPARED} (${error.message})`;
    conflicts.doubt({ schema: table.schema, table: table.name, problem, advice: REPEAT });
  }
  await base.query('ROLLBACK TO scripts; RELEASE scripts');
}

/**
 * Merges the edits that users made to rows which an extension's install or update script wrote. Call it after those
 * scripts have run in the target.
 */
export async function mergeEditedRows(
  ours: Client,
  edited: readonly EditedTable[],
  role: MergeRole | undefined,
  conflicts: Conflicts,
): Promise<MergedTable[]> {
  const merged: MergedTable[] = [];
  for (const { table, edits } of edited) {
    const error = await attempt(ours, async () => {
      await lockTables(ours, [ownRows(table)], 'SHARE');
      merged.push(await applyEdits(ours, table, edits, conflicts));
    });
    if (error === undefined) continue;
    const kind = VIOLATIONS[error.code ?? ''] ?? 'schema';
    conflicts.add({ kind, schema: table.schema, table: table.name, message: error.message });
  }
  // Record that the merge has used these extension tables. For such a table, `actAsOwnerOf` only records the use. It
  // does not switch roles, because the table's owner is a superuser.
  for (const table of merged) await role?.actAsOwnerOf(table);
  if (merged.length > 0) await role?.actAsMergeRole();
  return merged;
}

/** Adds the per-table counts of merged rows in `more` to the existing counts for the same tables. */
export function addCounts(tables: MergedTable[], more: readonly MergedTable[]): void {
  for (const counts of more) {
    const at = tables.findIndex(({ schema, name }) => schema === counts.schema && name === counts.name);
    const sum = (kind: 'inserted' | 'updated' | 'deleted'): number => counts[kind] + tables[at]![kind];
    if (at < 0) tables.push(counts);
    else tables[at] = { ...tables[at]!, inserted: sum('inserted'), updated: sum('updated'), deleted: sum('deleted') };
  }
}

async function scriptsBetween(base: Client, theirs: Client): Promise<string[]> {
  const versions = new Map((await readCells(base, EXTENSIONS)).map(([name, version]) => [name, version]));
  const schemas = new Set((await readCells(base, 'SELECT nspname FROM pg_namespace')).flat());
  return (await readCells(theirs, EXTENSIONS)).flatMap(([name, version, schema]) => {
    const extension = `EXTENSION ${quoteName(name!)}`;
    if (versions.get(name) === version) return [];
    if (versions.has(name)) return `ALTER ${extension} UPDATE TO ${literal(version!)}`;
    return [
      ...(schemas.has(schema!) ? [] : [`CREATE SCHEMA IF NOT EXISTS ${quoteName(schema!)}`]),
      `CREATE ${extension} SCHEMA ${quoteName(schema!)} VERSION ${literal(version!)}`,
    ];
  });
}

async function editsBetween(base: Client, theirs: Client, table: Table): Promise<Edit[]> {
  const [written, found] = await Promise.all([readOwnRows(base, table), readOwnRows(theirs, table)]);
  return [...new Set([...written.keys(), ...found.keys()])]
    .map((key) => ({ key, script: written.get(key)?.json ?? null, theirs: found.get(key)?.json ?? null }))
    .filter(({ script, theirs }) => script !== theirs);
}

/**
 * Reads the rows that an extension itself wrote to one of its configuration tables. These are the rows that the table's
 * pg_dump filter excludes. They are keyed by the table's key, or by all columns if it has none.
 */
async function readOwnRows(client: Client, table: Table): Promise<Rows> {
  const names = table.key ?? table.columns.map(({ name }) => name);
  const key = `json_build_object(${names.map((name) => `${literal(name)}, ${quoteName(name)}::text`).join(', ')})`;
  const rows = await readCells(
    client,
    `SELECT ${key}, ctid, to_jsonb(own.*) FROM ${ownRows(table)} AS own
      WHERE ctid NOT IN (SELECT ctid FROM ${ownRows(table)} ${table.extension!.filter}\n)`,
  );
  return new Map(rows.map(([key, place, json]) => [key!, { place: place!, json: json! }]));
}

async function applyEdits(
  ours: Client,
  table: Table,
  edits: readonly Edit[],
  conflicts: Conflicts,
): Promise<MergedTable> {
  const { schema, name } = table;
  const current = await readOwnRows(ours, table);
  const counts = { schema, name, inserted: 0, updated: 0, deleted: 0 };
  const [places, rows]: [string[], string[]] = [[], []];
  for (const edit of edits) {
    const row = current.get(edit.key);
    const json = row?.json ?? null;
    if (json === edit.theirs) continue;
    if (json !== edit.script) {
      const conflict = conflictOf(table, edit, json);
      const side = conflicts.sideOf(conflict);
      if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
      if (side !== 'theirs') continue;
    }
    if (row !== undefined) places.push(row.place);
    if (edit.theirs !== null) rows.push(edit.theirs);
    counts[row === undefined ? 'inserted' : edit.theirs === null ? 'deleted' : 'updated']++;
  }
  const columns = table.columns.map((column) => quoteName(column.name)).join(', ');
  await ours.query(`DELETE FROM ${ownRows(table)} WHERE ctid = ANY ($1::tid[])`, [places]);
  await ours.query(
    `INSERT INTO ${quoteName(schema, name)} (${columns}) OVERRIDING SYSTEM VALUE
     SELECT ${columns} FROM jsonb_populate_recordset(NULL::${quoteName(schema, name)}, $1)`,
    [`[${rows.join()}]`],
  );
  return counts;
}

function conflictOf({ schema, name }: Table, { key, script, theirs }: Edit, ours: string | null): FoundConflict {
  const changed = ours === null ? 'update_missing' : theirs === null ? 'delete_update' : 'update_update';
  return {
    ...{ kind: script === null ? 'insert_exists' : changed, schema, table: name },
    ...{ key: JSON.parse(key) as Record<string, string | null>, base: script, ours, theirs },
  };
}
