/**
 * Finds the cells of a row that may hold a credential. Production often still has the password or key that a seed
 * gave it, so a reference never keeps these. A false alarm only leaves a cell to its rule.
 */
import type { SeedColumn, SeedTable } from '../../api/masks/seeds.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { embedsPassword } from '../../postgres/auth/stored-secrets.ts';
import { CODE, PEOPLE, refersToPerson, SETTINGS, wordsOf } from '../core/column-names.ts';
import { snakeCase } from '../core/seed-digests.ts';
import { overwritten } from '../schema/credentials.ts';

/** Matches the result of `snakeCase` for the name of a table, a column or a setting. */
const SECRET = new RegExp(
  'passw|passphrase|passcode|(pass|pwd?)s?(_|$)|secret|token|credential|(api|access|private|auth|app|license)key|' +
    '(^|_)(pin|basic_auth|security_answer|salt|pepper|key|t?otp|nonce|digest|hash|hashed|crypt|' +
    'crypted|encrypted|signature|cookie|jwt|hmac|dsn|bearer|' +
    '(backup|recovery|access|invite|invitation|activation|reset|verification|confirmation|auth)_code)s?(_|$)',
);
/** Matches the columns that say what a row is, as in a table of settings. */
export const LABEL = new RegExp(
  '^((setting|option|meta|config|configuration|conf|cfg|property|prop|param|parameter|pref|preference|feature|' +
    'permission|attribute|variable|var|plugin|module)_?)?' +
    '(name|key|var|variable|setting|option|param|parameter|property)$',
);
/** Matches the columns that hold the value of a setting. */
export const VALUE = /(^|_)(val|value|data|content)s?(_|$)|value$/;
/** Matches the columns that hold the credential in a table such as `api_tokens`. */
const TOKEN = /(^|_)(key|val|value|data|code|uid|uuid)$/;
const PASSWORD_HASH = /^(?:\{[\w-]+\}|[\w-]*\$[\w-]+\$|(?:pbkdf2|scrypt|argon2|sha\d+|md5)[\w-]*[:$])\S{8}/i;
/** Matches a password as people choose it: a word with a year or a counter, and a symbol or a capital. */
const CHOSEN_PASSWORD = /^(?=.{8,40}$)(?:\p{Lu}\p{Ll}+\d{2,}|(?=.*\d)\p{L}[\p{L}\d]*[!?#$%*]+\d*)$/u;
const ACCOUNT_NAME = /^(?:admin\w*|root|super_?user|[^\s@]+@[^\s@]+)$/i;
const HEX = /[\da-f]{20}|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/i;
const RUN = /[A-Za-z\d+/]{16,}/g;
const CHANGE_OF_CLASS = /\d(?=[A-Za-z])|[A-Za-z](?=\d)|[a-z](?=[A-Z])/g;
/** Matches a name that is given a value, in JSON, YAML, XML, a URL, `hstore` or PHP's serialization. */
const ASSIGNED = /(?<![\w.-])([\w.-]{2,80})\\?["']?\s*(?:=>?|[:>]|;s:\d+:)\s*(?!["']{2}|null\b|true\b|false\b)\S/g;
const SWITCH = /^(?:|\d{1,3}|true|false|t|f|on|off|yes|no)$/i;
const SETTING_NAME = /^[\w.:/-]{1,100}$/;

/** Returns a function that tells, for each cell of a row, whether it may be a credential. */
export function credentialCells(table: Omit<SeedTable, 'rows'>): (row: Cells) => boolean[] {
  const isOfSecrets = SECRET.test(snakeCase(table.name));
  const labelCount = table.columns.filter(({ name }) => LABEL.test(snakeCase(name))).length;
  const columns = table.columns.map(({ name, kind }) => {
    const words = snakeCase(name);
    const isKey = table.keys.some((key) => key.includes(name));
    // Beside a name, `setting` is the value, as in `pg_settings`.
    const isValue = VALUE.test(words) || (words === 'setting' && labelCount > 1 && !isKey);
    const isLabel = !isValue && (LABEL.test(words) || isKey);
    const isNamed = (SECRET.test(words) && !LABEL.test(words)) || (isOfSecrets && TOKEN.test(words));
    return { kind, isValue, isLabel, isSecret: kind === 'binary' || (isNamed && !/_id$/.test(words)) };
  });
  return (row) => {
    const namesSecret = columns.some(({ isValue, isLabel, isSecret }, at) => {
      const value = row[at] ?? '';
      return !isSecret && !isValue && (isLabel || SETTING_NAME.test(value)) && SECRET.test(snakeCase(value));
    });
    return columns.map(({ kind, isValue, isLabel, isSecret }, at) => {
      const value = row[at] ?? '';
      if (value === '' || kind === 'time') return false;
      if (isSecret || looksSecret(kind, value)) return true;
      return namesSecret && !isLabel && (isValue || kind !== 'id') && !SWITCH.test(value);
    });
  };
}

/**
 * Returns a function that tells whether a row may belong to an account, although its table is not known to have people:
 * it refers to a person, or has the name of an administrator or an e-mail address.
 */
export function accountRows({ name, columns }: Omit<SeedTable, 'rows'>): (row: Cells) => boolean {
  if ([CODE, SETTINGS].some((pattern) => pattern.test(wordsOf(name)))) return () => false;
  const owners = columns.map(
    ({ name, kind, parent }) =>
      kind === 'id' && (refersToPerson(wordsOf(name)) || PEOPLE.test(wordsOf(parent?.table ?? ''))),
  );
  return (row) => row.some((value, at) => value !== null && (owners[at]! ? value !== '0' : ACCOUNT_NAME.test(value)));
}

function looksSecret(kind: SeedColumn['kind'], value: string): boolean {
  if (kind === 'id') return false;
  if (CHOSEN_PASSWORD.test(value)) return true;
  if (PASSWORD_HASH.test(value) || HEX.test(value) || embedsPassword(value) || overwritten(value) !== value)
    return true;
  if (value.match(RUN)?.some((run) => (run.match(CHANGE_OF_CLASS)?.length ?? 0) >= run.length / 4)) return true;
  return [...value.matchAll(ASSIGNED)].some(([all, name]) => !all.endsWith('::') && SECRET.test(snakeCase(name!)));
}
