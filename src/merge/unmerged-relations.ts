/**
 * Finds the contents of a branch that a merge does not copy. Temporary tables belong to a session and are not listed.
 */
import type { Client } from 'pg';
import { IS_EXTENSION_HISTORY } from '../postgres/catalog/extension-history.ts';
import { not, pick, read, sql } from '../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../postgres/catalog/relations.ts';
import { ownRows, quoteName } from '../postgres/sql-text.ts';
import type { Conflicts } from './core/conflicts.ts';
import type { MergedSides } from './core/open-merge.ts';
import { inScope, scoped } from './core/scope.ts';
import { readCells } from './core/tables.ts';
import { asPlatformWith, type MergeRole, type UserPrivileges } from './core/user-privileges.ts';
import { isNamed } from './diff/compare-databases.ts';
import { afterScripts, REPEAT } from './extension-rows.ts';

/**
 * Selects a note for each unlogged or foreign relation, even if it is outside the merge's scope. Writes to them leave
 * no WAL, so the merge cannot tell whether they changed.
 */
const LEFT_OUT = `SELECT format('%I.%I: %s', nspname, relname, CASE
    WHEN relkind = 'S' THEN 'the value of an unlogged sequence is not merged'
    WHEN relpersistence = 'u' THEN 'rows of an unlogged table are not merged'
    ELSE 'rows of a foreign table are not merged' END) AS note
  FROM pg_catalog.pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind = 'f' OR relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_class t ON t.oid = refobjid
    WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid = classid
      AND t.relpersistence = 'u' OFFSET 0))
  ORDER BY 1`;

const HAS_COLUMNS = columns(COLUMN.name, { where: not(COLUMN.isGenerated) }).exists;
/** Strata's own tables belong to the extension plpgsql, and configuration tables are merged. */
const IS_EXTENSION_DATA = `c.oid IN (SELECT objid FROM pg_extension e
  JOIN pg_catalog.pg_depend ON refclassid = e.tableoid AND refobjid = e.oid
  WHERE classid = 'pg_class'::regclass AND deptype = 'e' AND extname <> 'plpgsql'
    AND objid <> ALL (coalesce(extconfig, '{}')))`;
const STORED = pick(RELATION, 'schema', 'name', 'file', 'isPartitioned');
const UNMERGED = relations(
  { ...STORED, hasColumns: sql<boolean>(HAS_COLUMNS) },
  {
    where: `c.relkind = 'r' AND ${RELATION.isLogged} AND NOT ${RELATION.isBuiltIn} AND NOT ${IS_EXTENSION_HISTORY}
      AND (${IS_EXTENSION_DATA} OR NOT ${HAS_COLUMNS})`,
  },
);
const NAMED = relations(STORED, { from: 'pg_catalog.pg_class', where: `c.oid = to_regclass($1) AND c.relkind = 'r'` });
const NO_ROWS = '0,';

export interface UnmergedRows {
  readonly sides: MergedSides;
  /** The files that were written since the base, if they are known. */
  readonly written: readonly string[] | undefined;
  /** The selected tables of a cherry-pick or revert. */
  readonly picked: readonly { readonly table: string }[] | undefined;
  readonly rights: UserPrivileges | undefined;
  /** The temporary role of the session to the base. */
  readonly role: MergeRole | undefined;
}

export async function notesOnLeftOut(theirs: Client): Promise<string[]> {
  return (await theirs.query<{ note: string }>(inScope(theirs, LEFT_OUT))).rows.map(({ note }) => note);
}

/**
 * Doubts each change of the source to the rows of an extension's own table, or of a table without columns. What an
 * extension's script wrote is no such change. The session to the base must be writable.
 */
export async function doubtUnmergedRows(asked: UnmergedRows, conflicts: Conflicts): Promise<void> {
  const { sides, written, picked, rights, role } = asked;
  const { base, theirs } = sides;
  const inBase = async (name: string) => (await asPlatformWith(rights, [base], () => read(base, NAMED, [name])))[0];
  const tables = [];
  for (const table of await read(theirs, scoped(theirs, UNMERGED))) {
    if (picked?.some((each) => isNamed(table, each.table)) === false) continue;
    const isUnwritten = written?.includes(String(table.file)) === false;
    if (!isUnwritten || (await inBase(quoteName(table.schema, table.name)))?.file !== table.file) tables.push(table);
  }
  await afterScripts(sides, role, tables, conflicts, async (table) => {
    // A cast to text could run a user's function, but `format` calls only output functions.
    const hash = table.hasColumns ? `sum(hashtextextended(format('%s', own.*) COLLATE "C", 0))` : 'NULL';
    const digest = `SELECT count(*), ${hash} FROM ${ownRows(table)} AS own`;
    const digestIn = async (client: Client): Promise<string> =>
      (await asPlatformWith(rights, [client], () => readCells(client, digest))).join();
    const before = (await inBase(quoteName(table.schema, table.name))) ? await digestIn(base) : NO_ROWS;
    if (before === (await digestIn(theirs))) return;
    const kind = table.hasColumns ? 'that belongs to an extension' : 'without columns';
    const problem = `the source changed rows of a table ${kind}, which cannot be merged`;
    conflicts.doubt({ schema: table.schema, table: table.name, problem, advice: REPEAT });
  });
}
