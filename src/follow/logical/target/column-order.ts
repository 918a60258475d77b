/**
 * Keeps the column order of a table that inherits. Postgres puts inherited columns first when it creates the table, but
 * in the source, a column that the parent got later follows the table's own columns.
 */
import type { Table } from '../../../pg-tools/schema/catalog.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { TargetSession } from './session.ts';

/** Matches pg_dump's CREATE TABLE up to the first parent, and never ends inside quotes. */
const UNTIL_PARENTS = /^(?:"[^"]*"|'[^']*'|[^"'])*?\nINHERITS \(/;

/**
 * Returns a definition that creates the columns in the source's order. The table first inherits from a template that
 * has this order.
 */
export async function withColumnOrder(
  target: TargetSession,
  definition: string,
  table: Table,
  parents: readonly Table[],
): Promise<string> {
  if (table.root !== null) return definition;
  const inherited = parents.flatMap(({ columns }) => columns);
  const created = [...new Set([...inherited, ...table.columns].map(({ name }) => name))];
  if (table.columns.every(({ name }, i) => name === created[i])) return definition;
  const template = quoteName(table.schema, `strata_follow_columns_${table.oid}`);
  // All parents of a column must agree on its generation. From Postgres 16 on, the table must agree with them too.
  // Before, it can have its own expression only if they have none (MergeAttributes in tablecmds.c).
  const isStrict =
    (await target.client.query(`SELECT WHERE current_setting('server_version_num')::int >= 160000`)).rowCount === 1;
  const columns = table.columns.map((own) => {
    const model = inherited.find(({ name }) => name === own.name) ?? (isStrict ? own : undefined);
    const generation = model?.isGenerated
      ? ` GENERATED ALWAYS AS (${model.default!.sql}) ${model.isVirtual ? 'VIRTUAL' : 'STORED'}`
      : '';
    return `${quoteName(own.name)} ${own.type}${own.collation}${generation}`;
  });
  // All parents of a column must agree on its storage.
  const storages = inherited.flatMap(({ name, settings }) =>
    settings.filter((each) => each.startsWith('SET STORAGE')).map((clause) => `ALTER ${quoteName(name)} ${clause}`),
  );
  return [
    `CREATE TABLE ${template} (${columns.join(', ')})`,
    `ALTER TABLE ${template} ${storages.join(', ')}`,
    definition.replace(UNTIL_PARENTS, (start) => `${start}${template}, `),
    `ALTER TABLE ${table.name} NO INHERIT ${template}`,
    `DROP TABLE ${template}`,
  ].join('\n;');
}

/** Returns the keys of the inheriting tables whose columns have another order in the target. */
export async function findMisordered(target: TargetSession, objects: readonly SchemaObject[]): Promise<Set<string>> {
  const found = new Set<string>();
  const sql = `SELECT FROM pg_catalog.pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped
    HAVING pg_catalog.array_agg(attname ORDER BY attnum) OPERATOR(pg_catalog.<>) $2`;
  for (const { key, table } of objects) {
    if (table?.root !== null || table.parents.length === 0) continue;
    if ((await target.client.query(sql, [table.name, table.columns.map(({ name }) => name)])).rowCount) found.add(key);
  }
  return found;
}
