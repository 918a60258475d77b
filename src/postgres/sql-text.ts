/** Builds SQL text in which user-supplied names and values are safely quoted. */
import { hash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { escapeIdentifier, escapeLiteral } from 'pg';

const DIGEST_LENGTH = 32;

/** Quotes and joins the parts of a name, as in `"schema"."table"`. */
export function quoteName(...names: readonly string[]): string {
  return names.map((name) => escapeIdentifier(name)).join('.');
}

/**
 * Returns a table reference that excludes the rows of inheriting tables (`ONLY`). A partitioned table has no rows of
 * its own, so its reference includes its partitions.
 */
export function ownRows(table: {
  readonly schema: string;
  readonly name: string;
  readonly isPartitioned: boolean;
}): string {
  return `${table.isPartitioned ? '' : 'ONLY '}${quoteName(table.schema, table.name)}`;
}

export function literal(value: string | null): string {
  if (value === null) return 'NULL';
  if (!/['\\]/.test(value)) return `'${value}'`;
  // The result is that of escapeLiteral(), which appends one character at a time, and so needs 32 bytes for each.
  return `${value.includes('\\') ? ' E' : ''}'${value.replaceAll(/['\\]/g, '$&$&')}'`;
}

/** Returns an untyped array literal, which the caller can cast to any array type. */
export function arrayLiteral(values: readonly (string | null)[]): string {
  return literal(arrayText(values));
}

export function arrayText(values: readonly (string | null)[]): string {
  const quoted = (value: string): string => `"${/["\\]/.test(value) ? value.replaceAll(/["\\]/g, '\\$&') : value}"`;
  return `{${values.map((value) => (value === null ? 'NULL' : quoted(value))).join()}}`;
}

/**
 * Returns a statement that deletes one row with the given column values. Values are compared as text, because not every
 * type has an equality operator. `table` is the SQL that names the table, as returned by `ownRows`.
 */
export function deleteOneRow(
  table: string,
  cells: readonly (readonly [column: string, value: string | null])[],
): string {
  const isSame = cells.map(([name, value]) => {
    const cell = quoteName(name);
    if (value === null) return `${cell} IS NULL`;
    // The comparison uses format(), which turns NULL into an empty string. To match only an empty string, also require
    // that the column is not NULL.
    return `${value === '' ? `${cell} IS NOT NULL AND ` : ''}pg_catalog.format('%s', ${cell}) = ${literal(value)}`;
  });
  const one = `SELECT tableoid, ctid FROM ${table} WHERE ${isSame.join(' AND ')} LIMIT 1`;
  return `DELETE FROM ${table} WHERE (tableoid, ctid) IN (${one})`;
}

/**
 * Returns the ALTER … SET statement for a setting. `whose` is the target, such as `ROLE ann`. `config` is a
 * `name=value` entry of pg_db_role_setting.
 */
export function settingStatement(whose: string, config: string): { readonly name: string; readonly sql: string } {
  const [, name = '', value = ''] = /^([^=]*)=(.*)$/s.exec(config) ?? [];
  const setting = name.split('.').map(escapeIdentifier).join('.');
  return { name, sql: `ALTER ${whose} SET ${setting} TO ${settingValue(name, value)}` };
}

/**
 * Settings whose value is a list of individually quoted names (variable_is_guc_list_quote in
 * src/bin/pg_dump/dumputils.c).
 */
const LISTS_OF_NAMES =
  /^(?:(?:local|session|shared)_preload_libraries|search_path|temp_tablespaces|unix_socket_directories)$/i;

function settingValue(name: string, value: string): string {
  if (!LISTS_OF_NAMES.test(name)) return escapeLiteral(value);
  const names = value.match(/"(?:[^"]|"")*"|[^\s,"]+/g) ?? [''];
  return names.map((each) => escapeLiteral(each.replace(/^"(.*)"$/s, '$1').replaceAll('""', '"'))).join(', ');
}

/** Reads a file of SQL. As in psql, `:'name'` stands for the value of a variable, as a literal. */
export function readSqlFile(directory: string, name: string, variables: Readonly<Record<string, string>> = {}): string {
  const text = readFileSync(join(directory, name), 'utf8');
  return text.replaceAll(/:'(\w+)'/g, (found, key: string) =>
    key in variables ? escapeLiteral(variables[key]!) : found,
  );
}

/**
 * Returns the hash for checksums and comparisons: the first 128 bits of SHA-256, in hexadecimal. It replaces MD5, which
 * fails in FIPS mode. In a UTF8 database, `digestSql` has the same result.
 */
export function digestOf(text: string): string {
  return hash('sha256', text).slice(0, DIGEST_LENGTH);
}

/** Returns SQL for the digest of a text. The text need not be valid in the database's encoding. */
export function digestSql(text: string): string {
  const escaped = String.raw`pg_catalog.replace((${text}) COLLATE pg_catalog."C", E'\\', E'\\\\')`;
  return byteaDigestSql(`pg_catalog.decode(${escaped}, 'escape')`);
}

export function byteaDigestSql(bytes: string): string {
  return `pg_catalog.left(pg_catalog.encode(pg_catalog.sha256(${bytes}), 'hex'), ${DIGEST_LENGTH})`;
}

/** True for a row of pg_roles whose password has expired or is about to, on the server's own clock. */
export const IS_EXPIRED = `coalesce(rolvaliduntil < clock_timestamp() + interval '1 min', false)`;
