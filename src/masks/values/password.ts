/**
 * The rule `password`, which replaces a password hash with the hash of a known password, in the same format. Only the
 * name of the format survives. The salt derives from the secret, and in a unique column also from the original value.
 */
import { createHmac } from 'node:crypto';
import { PASSWORD_FORMATS, type PasswordFormat, SALT_BYTES } from './password-formats.ts';

interface PasswordColumn {
  readonly baseType: string;
  readonly lengthMax: number | null;
  readonly isUnique: boolean;
}

/** No format accepts this as a hash, and Django reads it as "has no password". */
const UNUSABLE = '!';
const TOKEN_LENGTH = 19;
/** The length of an unusable value in a unique column. */
export const PASSWORD_LENGTH_MIN = UNUSABLE.length + TOKEN_LENGTH;
/** Longer values are not matched against the patterns. */
const HASH_LENGTH_MAX = 1000;

/** Returns true if the rule can set a password in the format of this text. */
export function isPasswordHash(text: string): boolean {
  return formatOf(text) !== undefined;
}

/** Masks values in Postgres' text format. A value in no known format becomes unusable, and an empty one stays empty. */
export function passwordMask(password: string, column: PasswordColumn, secret: string): (value: string) => string {
  const { baseType, lengthMax, isUnique } = column;
  const hashes = new Map<string, string>();
  const saltOf = (text: string): Buffer =>
    createHmac('sha256', secret).update(`password:${text}`).digest().subarray(0, SALT_BYTES);
  const hashOf = (text: string): string | undefined => {
    const [format, groups] = formatOf(text) ?? [];
    if (format === undefined || groups === undefined) return undefined;
    if (isUnique) return format.isSlow === true ? undefined : format.encode(password, saltOf(text), groups);
    const key = [format.pattern.source, ...groups].join(' ');
    if (!hashes.has(key)) hashes.set(key, format.encode(password, saltOf(''), groups));
    return hashes.get(key);
  };
  const mask = (text: string): string => {
    if (text === '') return '';
    const hash = hashOf(text);
    if (hash !== undefined && hash.length <= (lengthMax ?? Infinity)) return hash;
    return isUnique ? UNUSABLE + saltOf(text).toString('hex').slice(0, TOKEN_LENGTH) : UNUSABLE;
  };
  if (baseType === 'bpchar') return (value) => mask(value.replace(/(?<! ) +$/, ''));
  if (baseType !== 'bytea') return mask;
  return (value) => `\\x${Buffer.from(mask(Buffer.from(value.slice(2), 'hex').toString('latin1'))).toString('hex')}`;
}

function formatOf(text: string): [format: PasswordFormat, groups: string[]] | undefined {
  for (const format of text.length > HASH_LENGTH_MAX ? [] : PASSWORD_FORMATS) {
    const match = format.pattern.exec(text);
    if (match !== null) return [format, match.slice(1)];
  }
  return undefined;
}
