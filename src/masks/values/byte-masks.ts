/**
 * Shortcuts for the most common masks, which read and write bytes. Strings would take most of a copy's CPU time.
 *
 * Invariant: a shortcut either writes exactly the result of `valueMask`, or declines the value.
 */
import { FIRST_OF_CLASS, LIMITS, NEGATIVE_LIMITS, SIZE_OF_CLASS } from './formats.ts';
import { hashBytes, type Key, keyFor } from './keyed-hash.ts';
import { permuteSymbols } from './permutation.ts';
import { MAIL_DOMAIN, TOKEN_CHARACTERS, WORDS } from './plausible.ts';
import { type ComputedRule, type ValueMask, valueMask, type ValueShape } from './value-mask.ts';

/**
 * Masks `input[start, end)`, which has 1 to `VALUE_BYTES_MAX` printable ASCII characters. Writes at most that many to
 * `output` from `at`, and returns their end, or `DECLINED`.
 */
export type ByteMask = (input: Uint8Array, start: number, end: number, output: Uint8Array, at: number) => number;

export const VALUE_BYTES_MAX = 128;
export const DECLINED = -1;

const [SPACE, HYPHEN, ZERO, CAPITAL_A, CAPITAL_C] = [0x20, 0x2d, 0x30, 0x41, 0x43];
const [COMMA, SEMICOLON] = [0x2c, 0x3b];
/** Up to these lengths, `permuteSymbols` never needs the value as a text. */
const [PERMUTED_LENGTH_MAX, DIGITS_MAX] = [17, 24];
const DATE_LENGTH = 'YYYY-MM-DD'.length;
/** Enough for 176 years. */
const DAY_SLOTS = 2 ** 16;

const symbols = new Uint8Array(DIGITS_MAX);
const radixes = new Uint16Array(DIGITS_MAX);

/** Returns undefined if the rule has no shortcut in such a column. */
export function byteMask(rule: ComputedRule, shape: ValueShape, secret: string): ByteMask | undefined {
  const { kind } = rule;
  const { baseType, isArray, isCaseInsensitive } = shape;
  if (isArray) return undefined;
  if (kind === 'shift') return dateMask(valueMask(rule, shape, secret));
  const key = keyFor(secret, kind);
  if (kind === 'hash' && ['int2', 'int4', 'int8', 'numeric'].includes(baseType)) return integerMask(key);
  if (!['text', 'varchar', 'citext'].includes(baseType)) return undefined;
  if (kind === 'email' || kind === 'username') return wordsMask(kind, key, shape);
  if (isCaseInsensitive) return undefined;
  if (kind === 'hash') return (input, start, end, output, at) => permuted(key, input, start, end, output, at);
  return kind in WORDS ? wordsMask(kind as keyof typeof WORDS, key, shape) : undefined;
}

function permuted(key: Key, input: Uint8Array, start: number, end: number, output: Uint8Array, at: number): number {
  const length = end - start;
  if (length > PERMUTED_LENGTH_MAX) return DECLINED;
  for (let i = 0; i < length; i++) {
    const code = input[start + i]!;
    symbols[i] = code - FIRST_OF_CLASS[code]!;
    radixes[i] = SIZE_OF_CLASS[code]!;
  }
  permuteSymbols(key, symbols, radixes, length, '');
  for (let i = 0; i < length; i++) output[at + i] = symbols[i]! + FIRST_OF_CLASS[input[start + i]!]!;
  return at + length;
}

function integerMask(key: Key): ByteMask {
  return (input, start, end, output, at) => {
    const isNegative = input[start] === HYPHEN;
    if (isNegative) output[at++] = input[start++]!;
    const length = end - start;
    if (length === 0 || length > DIGITS_MAX || input[start] === ZERO) return DECLINED;
    for (let i = 0; i < length; i++) {
      if (!isDigit(input[start + i]!)) return DECLINED;
      symbols[i] = input[start + i]! - (i === 0 ? ZERO + 1 : ZERO);
      radixes[i] = i === 0 ? 9 : 10;
    }
    const limit = (isNegative ? NEGATIVE_LIMITS : LIMITS).find((each) => each.length === length) ?? '';
    do {
      permuteSymbols(key, symbols, radixes, length, '');
      for (let i = 0; i < length; i++) output[at + i] = symbols[i]! + (i === 0 ? ZERO + 1 : ZERO);
    } while (isAbove(output, at, limit) !== isAbove(input, start, limit));
    return at + length;
  };
}

function isAbove(digits: Uint8Array, start: number, limit: string): boolean {
  for (let i = 0; i < limit.length; i++) {
    if (digits[start + i] !== limit.charCodeAt(i)) return digits[start + i]! > limit.charCodeAt(i);
  }
  return false;
}

/** Declines a list, and a value whose mask would be cut, would get the value's capitals, or may spell the value. */
function wordsMask(kind: keyof typeof WORDS, key: Key, { isUnique, lengthMax }: ValueShape): ByteMask {
  const [hash, wordsOf, isHandle] = [new Int32Array(4), WORDS[kind], kind === 'email' || kind === 'username'];
  const [separator, ending] = [isHandle ? '' : ' ', kind === 'email' ? MAIL_DOMAIN : ''];
  const room = lengthMax ?? VALUE_BYTES_MAX;
  return (input, start, end, output, at) => {
    for (let i = start; isHandle && i < end; i++) {
      const code = input[i]!;
      if (FIRST_OF_CLASS[code] === CAPITAL_A || code === COMMA || code === SEMICOLON) return DECLINED;
    }
    hashBytes(key, input, start, end, hash);
    let to = at;
    for (const word of wordsOf(hash[0]!, hash[1]!)) to = put(word, output, to);
    if (isHandle || isUnique) {
      to = putToken(hash[3]!, output, putToken(hash[2]!, output, put(separator, output, to)));
      to = put(ending, output, to);
    } else if (to - at === end - start && ((output[at]! ^ input[start]!) & ~SPACE) === 0) return DECLINED;
    return to - at > room ? DECLINED : to;
  };
}

function putToken(bits: number, output: Uint8Array, at: number): number {
  for (let shift = 0; shift < 30; shift += 10) {
    output[at++] = TOKEN_CHARACTERS.charCodeAt((bits >> (shift + 5)) & 31);
    output[at++] = TOKEN_CHARACTERS.charCodeAt((bits >> shift) & 31);
  }
  return at;
}

/** Remembers what `mask` does to each day, as numbers of the form YYYYMMDD. The time of day is kept. */
function dateMask(mask: ValueMask): ByteMask {
  /** Pairs of a day and its mask. The first date allocates them. */
  let shifted: Int32Array | undefined;
  return (input, start, end, output, at) => {
    const day = end - start < DATE_LENGTH || input[end - 1] === CAPITAL_C ? DECLINED : dayAt(input, start);
    if (day === DECLINED) return DECLINED;
    shifted ??= new Int32Array(2 * DAY_SLOTS);
    const slot = 2 * ((((day / 10_000) | 0) * 372 + (((day / 100) | 0) % 100) * 31 + (day % 100)) % DAY_SLOTS);
    if (shifted[slot] !== day) {
      const text = mask(String.fromCharCode(...input.subarray(start, start + DATE_LENGTH)));
      shifted[slot + 1] = text.length === DATE_LENGTH ? dayAt(output, put(text, output, at) - DATE_LENGTH) : DECLINED;
      shifted[slot] = day;
    }
    let masked = shifted[slot + 1]!;
    if (masked === DECLINED) return DECLINED;
    for (let i = DATE_LENGTH - 1; i >= 0; i--) {
      output[at + i] = i === 4 || i === 7 ? HYPHEN : ZERO + (masked % 10);
      if (i !== 4 && i !== 7) masked = (masked / 10) | 0;
    }
    for (let i = DATE_LENGTH; i < end - start; i++) output[at + i] = input[start + i]!;
    return at + end - start;
  };
}

/** Reads a date in the years 1000 to 9999. */
function dayAt(bytes: Uint8Array, start: number): number {
  let day = 0;
  for (let i = 0; i < DATE_LENGTH; i++) {
    const code = bytes[start + i]!;
    if (i === 4 || i === 7 ? code !== HYPHEN : !isDigit(code)) return DECLINED;
    if (code !== HYPHEN) day = day * 10 + code - ZERO;
  }
  return bytes[start] === ZERO ? DECLINED : day;
}

function put(text: string, output: Uint8Array, at: number): number {
  for (let i = 0; i < text.length; i++) output[at++] = text.charCodeAt(i);
  return at;
}

function isDigit(code: number): boolean {
  return code >= ZERO && code <= ZERO + 9;
}
