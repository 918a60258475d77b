/** Reads a database's tables and columns, for SQL autocompletion. */
import type { SQLNamespace } from '@codemirror/lang-sql';
import { runSql } from './run-sql.ts';

const COLUMNS = `
  SELECT nspname, relname, array_to_json(array_agg(attname ORDER BY attnum))
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace JOIN pg_attribute ON attrelid = pg_class.oid
    WHERE relkind IN ('r', 'v', 'm', 'f', 'p') AND attnum > 0 AND NOT attisdropped AND nspname !~ '^pg_toast|^pg_temp'
    GROUP BY 1, 2 LIMIT 5000`;

export async function readSchema(connectionString: string, signal: AbortSignal): Promise<SQLNamespace> {
  const [result] = await runSql(connectionString, [{ query: COLUMNS }], { signal, isReadOnly: true });
  const schemas: Record<string, Record<string, string[]>> = {};
  for (const [schema, table, columns] of result!.rows) {
    (schemas[schema!] ??= {})[table!] = JSON.parse(columns!) as string[];
  }
  return schemas;
}
