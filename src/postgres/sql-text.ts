/** SQL with names and values of users in it, which stay what they are. */
import { escapeIdentifier, escapeLiteral } from 'pg';

/** `"schema"."table"` */
export function quoteName(...names: readonly string[]): string {
  return names.map((name) => escapeIdentifier(name)).join('.');
}

/** `shop."Order"` is `shop.Order`. */
export function unquoted(name: string): string {
  return name.replaceAll(/"((?:[^"]|"")+)"/g, (_, inner: string) => inner.replaceAll('""', '"'));
}

/** Where its own rows are read, changed or deleted, not those of tables that inherit from it. A partitioned table has none of its own. */
export function ownRows(table: {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
}): string {
  return `${table.isPartitioned ? '' : 'ONLY '}${quoteName(table.schema, table.name)}`;
}

export function literal(value: string | null): string {
  if (value === null) return 'NULL';
  // escapeLiteral() goes letter by letter.
  return /['\\]/.test(value) ? escapeLiteral(value) : `'${value}'`;
}

/** Of any type that a cast says. */
export function arrayLiteral(values: readonly (string | null)[]): string {
  return literal(arrayText(values));
}

export function arrayText(values: readonly (string | null)[]): string {
  const quoted = (value: string): string => `"${/["\\]/.test(value) ? value.replaceAll(/["\\]/g, '\\$&') : value}"`;
  return `{${values.map((value) => (value === null ? 'NULL' : quoted(value))).join()}}`;
}

/** Deletes one of the rows whose columns are written so: not every type can be compared. `table`: as ownRows() has it. */
export function deleteOneRow(
  table: string,
  cells: readonly (readonly [column: string, value: string | null])[],
): string {
  const isSame = cells.map(([name, value]) => {
    const cell = quoteName(name);
    if (value === null) return `${cell} IS NULL`;
    // format() makes an empty text of NULL.
    return `${value === '' ? `${cell} IS NOT NULL AND ` : ''}pg_catalog.format('%s', ${cell}) = ${literal(value)}`;
  });
  const one = `SELECT tableoid, ctid FROM ${table} WHERE ${isSame.join(' AND ')} LIMIT 1`;
  return `DELETE FROM ${table} WHERE (tableoid, ctid) IN (${one})`;
}

/** `whose`: `ROLE ann`, for example. `config` as pg_db_role_setting has it. */
export function settingStatement(whose: string, config: string): { readonly name: string; readonly sql: string } {
  const [, name = '', value = ''] = /^([^=]*)=(.*)$/s.exec(config) ?? [];
  const setting = name.split('.').map(escapeIdentifier).join('.');
  return { name, sql: `ALTER ${whose} SET ${setting} TO ${settingValue(name, value)}` };
}

/** Those that hold a list of names have it in quotes already, each name by itself (variable_is_guc_list_quote in src/bin/pg_dump/dumputils.c). */
const LISTS_OF_NAMES =
  /^(?:local_preload_libraries|search_path|session_preload_libraries|shared_preload_libraries|temp_tablespaces|unix_socket_directories)$/i;

function settingValue(name: string, value: string): string {
  if (!LISTS_OF_NAMES.test(name)) return escapeLiteral(value);
  const names = value.match(/"(?:[^"]|"")*"|[^\s,"]+/g) ?? [''];
  return names.map((each) => escapeLiteral(each.replace(/^"(.*)"$/s, '$1').replaceAll('""', '"'))).join(', ');
}
