/** Finds rows by their keys, in the source or in the target. A key is a JSON array with the text of each column. */
import type { Client } from 'pg';
import { type Table } from '../../../pg-tools/schema/catalog.ts';
import { list } from '../../../postgres/catalog/query.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { ask } from '../source/sessions.ts';
import { COLUMNS, type TargetColumn } from '../target/written-tables.ts';

export function keyColumns({ columns, key }: Table): string[] {
  return columns.flatMap(({ number, name }) => (key?.columns.includes(number) ? [name] : []));
}

/** Returns the condition that the row `t` has the key `k.value`. */
export async function keyCondition(source: Client, table: Table): Promise<string> {
  const sql = `SELECT ${list(COLUMNS)} AS columns FROM pg_class c WHERE oid = '${table.oid}'`;
  const [row] = await ask<{ columns: TargetColumn[] }>(source, sql);
  const conditions = keyColumns(table).map((name, i) => {
    const { baseType, equals } = row!.columns.find((each) => each.name === name)!;
    return `t.${quoteName(name)}::${baseType} ${equals} (k.value ->> ${i})::${baseType}`;
  });
  return conditions.join(' AND ');
}

/**
 * Returns the condition that the row `t` has one of the keys. OFFSET makes the planner look up each key, whatever its
 * statistics are.
 */
export function withKeys({ name }: Table, hasKey: string, keys: readonly string[]): string {
  return `t.ctid = ANY (ARRAY(SELECT found.ctid FROM json_array_elements(${literal(`[${keys.join()}]`)}) AS k,
    LATERAL (SELECT t.ctid FROM ONLY ${name} AS t WHERE ${hasKey} OFFSET 0) AS found))`;
}
