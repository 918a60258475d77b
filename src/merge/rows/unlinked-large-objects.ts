/**
 * Finds rows that would reference a large object that one side has unlinked. Postgres does not track such references.
 * Like vacuumlo, this module treats every value of an `oid` or `lo` column as one.
 */
import type { Client } from 'pg';
import { pick, read } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { listLargeObjects } from '../../postgres/catalog/large-objects.ts';
import { arrayLiteral, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Doubt } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import type { Oids } from '../diff/large-objects.ts';
import { writtenRows, type WrittenTable } from './constraints.ts';

type Named = Pick<Table, 'schema' | 'name' | 'isPartitioned'>;

const OID_COLUMNS = relations(
  {
    ...pick(RELATION, 'schema', 'name', 'isPartitioned'),
    names: columns(COLUMN.name, { where: `'oid'::regtype IN (t.oid, t.typbasetype) AND NOT ${COLUMN.isGenerated}` })
      .all,
  },
  {
    where: `${RELATION.isTable} AND NOT ${RELATION.isPartition} AND ${RELATION.isLogged}
      AND n.nspname NOT IN ('pg_catalog', 'information_schema')`,
  },
);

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
  const doubt = ({ schema, name }: Named, column: string, oid: string, side: string) =>
    doubts.push({
      ...{ schema, table: name, column },
      problem: `a row references large object ${oid}, which the ${side} branch unlinked`,
      advice: 'update or delete the rows that reference unlinked objects, or resolve with theirs to keep them',
    });
  const referenced = async (table: Named, column: string, condition: string) => {
    await role?.actAsOwnerOf(table);
    const text = `SELECT DISTINCT ${quoteName(column)} FROM ${ownRows(table)} AS c
      WHERE ${quoteName(column)} IS NOT NULL AND (${condition})`;
    const rows = await readCells(ours, text);
    await role?.actAsMergeRole();
    return rows.map(([oid]) => oid!);
  };

  const unlinked: string[] = [];
  for (const some of changed) unlinked.push(...(await unlinkedIn(theirs, base, some)));
  for (const table of unlinked.length === 0 ? [] : await read(ours, OID_COLUMNS)) {
    for (const name of table.names) {
      const [oid] = await referenced(table, name, `${quoteName(name)} = ANY (${arrayLiteral(unlinked)}::oid[])`);
      if (oid !== undefined) doubt(table, name, oid, 'source');
    }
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
