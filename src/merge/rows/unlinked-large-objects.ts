/**
 * Finds rows that would reference a large object that one side has unlinked. Postgres does not track such references.
 * Like vacuumlo, this module treats every value of an `oid` or `lo` column as one.
 */
import type { Client } from 'pg';
import { listLargeObjects } from '../../postgres/catalog/large-objects.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Doubt } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells, readJson } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import type { Oids } from '../diff/large-objects.ts';
import { writtenRows, type WrittenTable } from './constraints.ts';

interface OidColumn {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
  readonly column: string;
}

const OID_COLUMNS = `SELECT json_build_object(
    'schema', nspname, 'name', relname, 'isPartitioned', relkind = 'p', 'column', attname)::text
  FROM pg_attribute JOIN pg_class c ON c.oid = attrelid JOIN pg_namespace n ON n.oid = relnamespace
  WHERE atttypid IN (SELECT oid FROM pg_type WHERE 'oid'::regtype IN (oid, typbasetype))
    AND attnum > 0 AND attgenerated = ''
    AND relkind IN ('r', 'p') AND NOT relispartition AND relpersistence = 'p'
    AND nspname NOT IN ('pg_catalog', 'information_schema')
  ORDER BY nspname, relname, attnum`;

/**
 * Finds rows that reference a large object which one side has unlinked. Call it after the rows are merged
 * and before the large objects are. `changed` has the large objects that the source may have changed.
 */
export async function doubtsOnLostObjects(
  { base, theirs, ours }: MergedSides,
  changed: Oids,
  tables: readonly WrittenTable[],
  role: MergeRole | undefined,
): Promise<Doubt[]> {
  const doubts: Doubt[] = [];
  const doubt = ({ schema, name }: Pick<OidColumn, 'schema' | 'name'>, column: string, oid: string, side: string) =>
    doubts.push({
      ...{ schema, table: name, column },
      problem: `a row references large object ${oid}, which the ${side} branch unlinked`,
      advice: 'update or delete the rows that reference unlinked objects, or resolve with theirs to keep them',
    });
  const referenced = async (table: Omit<OidColumn, 'column'>, column: string, condition: string) => {
    await role?.actAsOwnerOf(table);
    const text = `SELECT DISTINCT ${quoteName(column)} FROM ${ownRows(table)} AS c
      WHERE ${quoteName(column)} IS NOT NULL AND (${condition})`;
    const rows = await readCells(ours, text);
    await role?.actAsMergeRole();
    return rows.map(([oid]) => oid!);
  };

  const unlinked: string[] = [];
  for (const some of changed) unlinked.push(...(await unlinkedIn(theirs, base, some)));
  for (const each of unlinked.length === 0 ? [] : await readJson<OidColumn>(ours, OID_COLUMNS)) {
    const [oid] = await referenced(
      each,
      each.column,
      `${quoteName(each.column)} = ANY (${arrayLiteral(unlinked)}::oid[])`,
    );
    if (oid !== undefined) doubt(each, each.column, oid, 'source');
  }
  for (const written of tables) {
    for (const { name } of written.table.columns.filter(({ bareType }) => bareType === 'oid')) {
      for (const condition of writtenRows(written)) {
        const [oid] = await unlinkedIn(ours, base, await referenced(written.table, name, condition));
        if (oid === undefined) continue;
        doubt(written.table, name, oid, 'target');
        break;
      }
    }
  }
  return doubts;
}

/** Returns the large objects among `oids` that `side` has unlinked since the merge base. */
async function unlinkedIn(side: Client, base: Client, oids: readonly string[]): Promise<string[]> {
  const [was, is] = await Promise.all([listLargeObjects(base, oids), listLargeObjects(side, oids)]);
  const present = new Set(is);
  return was.filter((oid) => !present.has(oid)).map(String);
}
