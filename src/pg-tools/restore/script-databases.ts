/** Finds the database that a script fills, and the encoding and locale with which the script creates it. */
import type { DatabaseForm } from '../database-properties.ts';
import type { RestoreItem } from '../restore-item.ts';
import { NAME, unquote } from './ownership.ts';
import { beginningOf } from './sql-script.ts';

const CREATES_DATABASE = new RegExp(String.raw`^CREATE\s+DATABASE\s+${NAME}([^]*)`, 'i');
/** Matches what a script runs in another database, such as `postgres`, to prepare its own. */
const PREPARES = new RegExp(
  String.raw`^(?:(?:CREATE|DROP|ALTER)\s+(?:DATABASE|ROLE|GROUP|USER(?!\s+MAPPING))|(?:RE)?SET|` +
    String.raw`SELECT\s+(?:pg_catalog\.)?(?:pg_terminate_backend|set_config)|` +
    String.raw`(?:GRANT|REVOKE|COMMENT)\s[^']*?\bON\s+DATABASE)\b`,
  'i',
);
const OPTION = /\b(encoding|lc_collate|lc_ctype|locale(?:_provider)?|(?:icu|builtin)_locale|icu_rules)\b/;
const VALUE = /\s*=?\s*(?:'((?:[^']|'')*)'|"([^"]*)"|(\w+))/;
const BEGINNING_SIZE = 4096;

export class ScriptDatabases {
  readonly #forms = new Map<string, DatabaseForm | undefined>();
  readonly #filled = new Set<string>();
  #current: string | undefined;

  /** The databases that the script connects to and changes. */
  get filled(): string[] {
    return this.#filled.size === 0 && this.#current !== undefined ? [this.#current] : [...this.#filled];
  }

  formOf(database: string): DatabaseForm | undefined {
    return this.#forms.get(database);
  }

  note(item: RestoreItem): void {
    if (item.kind === 'connect') this.#current = item.database ?? this.#current;
    if (item.kind !== 'statement' && item.kind !== 'copy') return;
    const sql = beginningOf(item.sql.subarray(0, BEGINNING_SIZE));
    const created = createdDatabase(sql);
    if (created !== undefined) this.#forms.set(created.name, created.form);
    if (this.#current !== undefined && !PREPARES.test(sql)) this.#filled.add(this.#current);
  }
}

/** Reads a CREATE DATABASE statement. It has no form if it leaves the locale to the server. */
export function createdDatabase(sql: string): { name: string; form: DatabaseForm | undefined } | undefined {
  const [, name, text = ''] = CREATES_DATABASE.exec(sql) ?? [];
  if (name === undefined) return undefined;
  const options: Partial<Record<string, string>> = Object.fromEntries(
    Array.from(text.matchAll(new RegExp(`--.*|${OPTION.source}${VALUE.source}`, 'gi')), ([, key = '', ...values]) => [
      key.toLowerCase(),
      values.join('').replaceAll("''", "'"),
    ]).filter(([, value]) => !/^default$/i.test(value!)),
  );
  return { name: unquote(name), form: formOf(options) };
}

function formOf(options: Partial<Record<string, string>>): DatabaseForm | undefined {
  const { encoding = 'UTF8', locale: common, lc_collate: collate = common, lc_ctype: ctype = common } = options;
  const provider = (['icu', 'builtin'] as const).find((each) => each === options['locale_provider']?.toLowerCase());
  const locale = provider && (options[`${provider}_locale`] ?? common);
  if ((locale ?? collate ?? ctype) === undefined) return undefined;
  const icuRules = options['icu_rules'];
  return {
    encoding: encoding.toUpperCase().replace(/^(?:UTF-8|UNICODE)$/, 'UTF8'),
    collate: collate ?? ctype ?? 'C',
    ctype: ctype ?? collate ?? 'C',
    ...(provider === undefined || locale === undefined ? { provider: 'libc' } : { provider, locale }),
    ...(icuRules !== undefined && { icuRules }),
  };
}
