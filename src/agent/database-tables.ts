/**
 * Describes a database's tables in the format of Neon's API: columns, keys and foreign keys. Like pg_dump, it omits
 * members of extensions.
 */
import type { DescribedTable } from '../api/v2/diffs.ts';
import type { Compute } from '../compute/compute.ts';
import { not, pick, read } from '../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  related,
  RELATION,
  relations,
} from '../postgres/catalog/relations.ts';

const TYPES: Readonly<Record<string, string>> = { p: 'primary_key', u: 'unique', f: 'foreign_key' };

const TABLES = relations(
  {
    ...pick(RELATION, 'schema', 'name'),
    columns: columns({
      ...pick(COLUMN, 'name', 'type'),
      nullable: not(COLUMN.isNotNull),
      generated: COLUMN.isGenerated,
    }).all,
    constraints: constraints(
      {
        ...pick(CONSTRAINT, 'kind', 'name', 'columns'),
        target: related('ARRAY[k.confrelid]', {
          schema: RELATION.schema,
          table: RELATION.name,
          columns: CONSTRAINT.targetColumns,
        }).first,
      },
      { where: `k.contype IN ('p', 'u', 'f')`, orderBy: `k.contype <> 'p', k.contype = 'f', k.conname` },
    ).all,
  },
  {
    where: `${RELATION.isTable} AND NOT ${RELATION.isTemporary} AND NOT ${RELATION.isOfExtension}
      AND n.nspname NOT IN ('pg_catalog', 'information_schema')`,
  },
);

export async function readTables(compute: Compute, database: string): Promise<DescribedTable[]> {
  const client = await compute.openSession(database);
  try {
    return (await read(client, TABLES)).map((table) => ({
      ...table,
      constraints: table.constraints.map(({ kind, target, ...constraint }) => ({
        type: TYPES[kind],
        ...constraint,
        ...(target !== null && { referenced_table: target }),
      })),
    }));
  } finally {
    await client.end();
  }
}
