/** Reads a database's tables and columns, for SQL autocompletion. */
import type { SQLNamespace } from '@codemirror/lang-sql';
import { pick } from '../../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../../postgres/catalog/relations.ts';
import { readCatalog } from './run-sql.ts';

const RELATIONS = relations(
  { ...pick(RELATION, 'schema', 'name'), names: columns(COLUMN.name).all },
  { where: `c.relkind IN ('r', 'v', 'm', 'f', 'p') AND n.nspname !~ '^pg_toast|^pg_temp'`, limit: 5000 },
);

export async function readSchema(connectionString: string, signal: AbortSignal): Promise<SQLNamespace> {
  const schemas: Record<string, Record<string, string[]>> = {};
  for (const { schema, name, names } of await readCatalog(connectionString, RELATIONS, signal)) {
    if (names.length > 0) (schemas[schema] ??= {})[name] = names;
  }
  return schemas;
}
