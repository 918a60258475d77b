/**
 * Decides which settings of an allowed library a project may change. The library describes its settings to Postgres,
 * but not what it does with them. A text value that it opens as a file, runs as a command or assumes as a role would
 * give the project the server's privileges. So the rules go by a setting's name, type and description:
 *
 * - Numbers are open. So are switches and enums, unless their name suggests access to the server.
 * - An endpoint can have a text setting if its description suggests none either, and the value consists of plain words.
 * - SQL can set any value, so it gets only those text settings whose default is a plain word, and that name no role.
 *
 * The operator can open any other setting for endpoints, by allowing its name.
 */
import { literal } from '../../postgres/sql-text.ts';
import { RESERVED_SETTINGS } from './settable-names.ts';

/** A row of pg_settings. */
export interface LibrarySetting {
  readonly name: string;
  readonly vartype: string;
  readonly description: string;
}

/** Part of the error for a setting that is unknown on the host. */
export const NO_LIBRARY = 'no allowed library defines it';

/** These patterns must mean the same to Postgres and to JavaScript. */
const SERVER_WORDS =
  '(?<!pro)file|path|director(y|ies)|folder|command|program|(?<!de|sub)script|shell|executable|librar|superuser|' +
  'socket|conninfo|untrusted|unsafe';
const RISKY_NAME = `${SERVER_WORDS}|(dir|cmd|exec|lib|bin)([._]|$)`;
const RISKY_TEXT = `${SERVER_WORDS}|(^|[^a-z])(sql|quer(y|ies)|code|functions?|init|proc|ur[il]s?|host|dsn)([^a-z]|$)`;
const ROLE_NAME = 'role|user|owner|(^|_)as($|_)';
const PLAIN_WORDS = '^[A-Za-z0-9_, +-]+$';
const SERVER_ROLE = /strata_admin|pg_\w+_server_/i;
const NUMBERS = ['integer', 'real'];

/** Selects the GRANT that lets `group` set those superuser settings of loaded libraries that it still lacks. */
export function settingsGrantQuery(group: string): string {
  return `SELECT 'GRANT SET ON PARAMETER ' || string_agg(quote_ident(name), ', ') || ' TO ${group}' AS sql
    FROM pg_settings, substring(name FROM '[.](.*)') AS own_name
   WHERE own_name IS NOT NULL AND name !~* ${literal(RESERVED_SETTINGS)} AND context LIKE 'superuser%'
     AND NOT has_parameter_privilege('${group}', name, 'SET')
     AND (vartype IN (${NUMBERS.map(literal).join()}) OR own_name !~* ${literal(RISKY_NAME)} AND (vartype <> 'string'
       OR boot_val ~ ${literal(PLAIN_WORDS)} AND own_name !~* ${literal(ROLE_NAME)}
         AND concat_ws(' ', own_name, short_desc, extra_desc) !~* ${literal(RISKY_TEXT)}))`;
}

/** Returns whether the name can belong to a library that an operator adds. */
export function isLibrarySetting(name: string): boolean {
  return /^[a-z_]\w*(\.\w+)+$/.test(name) && !new RegExp(`${RESERVED_SETTINGS}|^pg_stat_statements[.]`).test(name);
}

/** Returns why an endpoint may not have this value, or undefined if it may. */
export function settingRisk({ name, vartype, description }: LibrarySetting, value: string): string | undefined {
  const ownName = name.slice(name.indexOf('.') + 1);
  const matches = (pattern: string, text: string): boolean => new RegExp(pattern, 'i').test(text);
  if (NUMBERS.includes(vartype)) return undefined;
  const isText = vartype === 'string';
  if (matches(RISKY_NAME, ownName) || (isText && matches(RISKY_TEXT, `${ownName} ${description}`)))
    return "it may give access to the server's files, programs or privileges";
  if (isText && !matches(PLAIN_WORDS, value))
    return 'the value may contain only letters, digits, spaces and the characters _ , + -';
  return isText && SERVER_ROLE.test(value) ? "the value names a role with the server's privileges" : undefined;
}
