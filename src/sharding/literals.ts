/**
 * Lets statements that differ only in their literals share a routing plan. This module extracts the literals without
 * parsing the statement. Only unsigned decimal integers and plain strings count as literals. The remaining text, the
 * *shape*, has U+0001 in place of each integer and U+0002 in place of each string.
 *
 * To plan a shape, each literal is replaced by a unique constant, its *marker*. The parser folds a minus sign into the
 * constant after it, so for `-5` the planner sees the negated marker.
 */
import { isUtf8 } from 'node:buffer';
import { randomBytes, randomInt } from 'node:crypto';

export interface Literals {
  readonly shape: string;
  /** The literals' values. Integers have no leading zeros, and can exceed every integer type. */
  readonly values: readonly string[];
}

const TEXT_BYTES_MAX = 4096;
const INTEGER_PLACE = 1;
const STRING_PLACE = 2;
const FIRST_INTEGER_MARKER = randomInt(100_000_000, 1_000_000_000 - TEXT_BYTES_MAX);
const STRING_MARKER = `m${randomBytes(8).toString('hex')}_`;

const QUOTE = 0x27;
const DOUBLE_QUOTE = 0x22;
const BACKSLASH = 0x5c;
const PERIOD = 0x2e;
const ZERO = 0x30;

/** Classes of bytes in SQL text. A LETTER, DIGIT or DOLLAR can continue an identifier. */
const LETTER = 0;
const DIGIT = 1;
const DOLLAR = 2;
const SPACE = 3;
const PLAIN = 4;
const SPECIAL = 5;
const UNSAFE = 6;
const KINDS = Uint8Array.from({ length: 256 }, (_, byte) => {
  const character = String.fromCharCode(byte);
  if (byte >= 0x80 || /[a-z_]/i.test(character)) return LETTER;
  if (/\d/.test(character)) return DIGIT;
  if (character === '$') return DOLLAR;
  if (' \t\n\r\f'.includes(character)) return SPACE;
  if (`'"-/&.;`.includes(character)) return SPECIAL;
  return byte < 0x20 || byte === BACKSLASH ? UNSAFE : PLAIN;
});

const shape = Buffer.alloc(TEXT_BYTES_MAX);

/**
 * Extracts a statement's literals. Returns undefined if the text has anything that makes simple scanning unsafe:
 * comments, dollar quotes, backslashes, prefixed or adjacent strings, invalid UTF-8, more than one statement, or over 4
 * KB. `to` excludes the NUL of a Query message.
 */
export function findLiterals(bytes: Buffer, from: number, to: number): Literals | undefined {
  if (to - from > TEXT_BYTES_MAX) return undefined;
  const values: string[] = [];
  let length = 0;
  let allBits = 0;
  let inName = false;
  for (let at = from; at < to;) {
    const byte = bytes[at]!;
    const kind = KINDS[byte]!;
    if (kind === LETTER || kind === SPACE || kind === PLAIN || (inName && kind <= DOLLAR)) {
      inName = kind <= DOLLAR;
      allBits |= byte;
      shape[length++] = byte;
      at++;
      continue;
    }
    if (byte === QUOTE) {
      const end = inName ? -1 : stringEnd(bytes, at, to);
      if (end < 0) return undefined;
      const value = bytes.toString('utf8', at + 1, end - 1);
      if (value.includes('\uFFFD')) allBits |= 0x80;
      values.push(value.includes("'") ? value.replaceAll("''", "'") : value);
      shape[length++] = STRING_PLACE;
      at = end;
      continue;
    }
    inName = false;
    if (kind === DIGIT) {
      const end = skip(DIGIT, bytes, at, to);
      if (end === to || (KINDS[bytes[end]!]! > DOLLAR && bytes[end] !== PERIOD)) {
        values.push(integerText(bytes, at, end));
        shape[length++] = INTEGER_PLACE;
        at = end;
        continue;
      }
    }
    const end = tokenEnd(bytes, from, at, to);
    if (end < 0) return undefined;
    for (; at < end; at++) allBits |= shape[length++] = bytes[at]!;
  }
  if (allBits < 0x80) return { shape: shape.toString('latin1', 0, length), values };
  return isUtf8(bytes.subarray(from, to)) ? { shape: shape.toString('utf8', 0, length), values } : undefined;
}

/**
 * Turns a statement whose literals were extracted (its shape) back into parsable SQL, so that it can be planned. Each
 * literal is represented by a unique constant. `markers[i]` is the constant for the i-th literal, without quotes if it
 * is a string.
 */
export function withMarkers(shape: string): { readonly sql: string; readonly markers: readonly string[] } {
  const markers: string[] = [];
  let sql = '';
  for (const character of shape) {
    const code = character.charCodeAt(0);
    if (code === INTEGER_PLACE) {
      markers.push(String(FIRST_INTEGER_MARKER + markers.length));
      sql += markers.at(-1)!;
    } else if (code === STRING_PLACE) {
      markers.push(STRING_MARKER + markers.length);
      sql += `'${markers.at(-1)!}'`;
    } else {
      sql += character;
    }
  }
  return { sql, markers };
}

function skip(kind: number, bytes: Buffer, at: number, to: number): number {
  while (at < to && KINDS[bytes[at]!] === kind) at++;
  return at;
}

function integerText(bytes: Buffer, at: number, end: number): string {
  while (at < end - 1 && bytes[at] === ZERO) at++;
  if (end - at > 9) return bytes.toString('latin1', at, end);
  let value = 0;
  for (; at < end; at++) value = value * 10 + bytes[at]! - ZERO;
  return String(value);
}

/**
 * Returns the offset at which a string literal ends. Returns -1 if this simple scanner might read the string
 * differently from Postgres, for example because it contains a backslash.
 */
function stringEnd(bytes: Buffer, start: number, to: number): number {
  for (let at = start + 1; at < to; at++) {
    const byte = bytes[at];
    if (byte === BACKSLASH || byte === 0) return -1;
    if (byte !== QUOTE) continue;
    const next = skip(SPACE, bytes, at + 1, to);
    if (next === to || bytes[next] !== QUOTE) return at + 1;
    if (next !== ++at) return -1;
  }
  return -1;
}

/**
 * Returns the end offset of a token that is not a literal. Returns -1 if the token, such as the start of a comment,
 * could make this simple scanner read the text differently from Postgres.
 */
function tokenEnd(bytes: Buffer, from: number, at: number, to: number): number {
  const next = at + 1 < to ? bytes[at + 1]! : 0;
  switch (String.fromCharCode(bytes[at]!)) {
    case '"':
      return quotedNameEnd(bytes, at, to);
    case '-':
      return next === 0x2d ? -1 : at + 1;
    case '/':
      return next === 0x2a ? -1 : at + 1;
    case '&':
      return (next === QUOTE || next === DOUBLE_QUOTE) && at > from && (bytes[at - 1]! | 0x20) === 0x75 ? -1 : at + 1;
    case ';':
      return skip(SPACE, bytes, at + 1, to) === to ? to : -1;
    case '.':
      return KINDS[next] === DIGIT ? numberEnd(bytes, at, to) : at + 1;
    case '$':
      return KINDS[next] === DIGIT ? wordEnd(bytes, skip(DIGIT, bytes, at + 1, to), to) : -1;
    default:
      return KINDS[bytes[at]!] === DIGIT ? numberEnd(bytes, at, to) : -1;
  }
}

function quotedNameEnd(bytes: Buffer, start: number, to: number): number {
  for (let at = start + 1; at < to; at++) {
    if (bytes[at] === DOUBLE_QUOTE) return at + 1;
    if (KINDS[bytes[at]!] === UNSAFE) return -1;
  }
  return -1;
}

const NUMBER = /^(?:0[xob][\da-f_]+|[\d_]*\.?[\d_]*(?:e[+-]?[\d_]+)?)/i;
const NUMBER_BYTES_MAX = 64;

function numberEnd(bytes: Buffer, at: number, to: number): number {
  const { length } = NUMBER.exec(bytes.toString('latin1', at, Math.min(to, at + NUMBER_BYTES_MAX)))![0];
  return length === NUMBER_BYTES_MAX ? -1 : wordEnd(bytes, at + length, to);
}

/**
 * Checks that a number is properly terminated at offset `at`, and returns `at` if so. Returns -1 if a word or a period
 * directly follows the number, because Postgres versions differ in how they read such text.
 */
function wordEnd(bytes: Buffer, at: number, to: number): number {
  return at < to && (KINDS[bytes[at]!]! <= DOLLAR || bytes[at] === PERIOD) ? -1 : at;
}
