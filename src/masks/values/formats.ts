/** The masks that keep a value's format. All are one to one. Values are in Postgres' text format. */
import { LRUCache } from 'lru-cache';
import { Draws, hashNumber, hashText, type Key } from './keyed-hash.ts';
import { permuteBelow, permuteSymbols } from './permutation.ts';

const ZERO = 0x30;
const NON_ASCII = /[\u0080-\uffff]/;
const UUID = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;
const NUMBER = /^(-?)(\d+)(?:\.(\d+))?(e[+-]?\d+)?$/i;
const DATE = /^(\d{4,7})-(\d\d)-(\d\d)(.*?)( BC)?$/s;
/** Matches a date that no shift moves before the year 1. */
const COMMON_DATE = /^[1-9]\d{3}-\d\d-\d\d/;
const DATE_LENGTH = 'YYYY-MM-DD'.length;
/**
 * The largest values of smallint, integer and bigint. A masked number stays on the same side of each limit as the
 * original, whatever the column's type.
 */
export const LIMITS = ['32767', '2147483647', '9223372036854775807'];
export const NEGATIVE_LIMITS = ['32768', '2147483648', '9223372036854775808'];
/** The number of random letters among which a collision is improbable. */
const DISTINCT_LETTERS = 16;
const DAY_MS = 86_400_000;
/** The Gregorian calendar repeats after 400 years. */
const [ERA_YEARS, ERA_DAYS] = [400, 146_097];
const SHIFTED_DAYS_MAX = 100_000;

/** For each ASCII code, the first character and the size of its class: digits, upper case or lower case. */
export const FIRST_OF_CLASS = Uint8Array.from({ length: 128 }, (_, code) => code);
export const SIZE_OF_CLASS = new Uint8Array(128).fill(1);
for (const [first, size] of [
  [ZERO, 10],
  [0x41, 26],
  [0x61, 26],
] as const) {
  FIRST_OF_CLASS.fill(first, first, first + size);
  SIZE_OF_CLASS.fill(size, first, first + size);
}

/** Texts that differ only in case get masks that differ only in case, so an index on `lower()` stays unique. */
export function maskText(key: Key, text: string, lengthMax: number): string {
  if (text.length === 36 && UUID.test(text)) return maskUuid(key, text);
  if (NON_ASCII.test(text)) return maskUnicode(key, text, lengthMax);
  const { length } = text;
  const { symbols, radixes } = roomFor(length);
  for (let at = 0; at < length; at++) {
    const code = text.charCodeAt(at);
    symbols[at] = code - FIRST_OF_CLASS[code]!;
    radixes[at] = SIZE_OF_CLASS[code]!;
  }
  permuteSymbols(key, symbols, radixes, length, text);
  for (let at = 0; at < length; at++) symbols[at]! += FIRST_OF_CLASS[text.charCodeAt(at)]!;
  return symbols.toString('latin1', 0, length);
}

/** Other characters become ASCII letters, which every encoding has. A short text grows, to avoid collisions. */
function maskUnicode(key: Key, text: string, lengthMax: number): string {
  const draws = new Draws(key, text.toLowerCase());
  // Appending to a string would take 32 bytes for each character of a long text.
  const { symbols } = roomFor(text.length);
  let [length, letterCount] = [0, 0];
  for (const character of text) {
    const code = character.charCodeAt(0);
    const like = code < 0x80 ? code : character === character.toLowerCase() ? 0x61 : 0x41;
    symbols[length++] = FIRST_OF_CLASS[like]! + draws.below(SIZE_OF_CLASS[like]!);
    if (SIZE_OF_CLASS[like] === 26) letterCount++;
  }
  let masked = symbols.toString('latin1', 0, length);
  while (letterCount++ < DISTINCT_LETTERS && masked.length < lengthMax) {
    masked += String.fromCharCode(0x61 + draws.below(26));
  }
  return masked;
}

/** Keeps the sign and the number of digits. Zero, NaN and the infinities are unchanged. */
export function maskNumber(key: Key, text: string): string {
  const match = NUMBER.exec(text);
  if (match === null) return text;
  const { 1: sign, 2: whole = '', 3: fraction = '', 4: exponent = '' } = match;
  const limit = (sign === '' ? LIMITS : NEGATIVE_LIMITS).find(({ length }) => length === whole.length) ?? '';
  let masked = whole;
  if (whole !== '0') {
    do masked = maskDigits(key, masked, 0);
    while (masked <= limit !== whole <= limit);
  }
  // Do not mask trailing zeros, so that equal numbers such as 1.5 and 1.50 get equal masks.
  let end = fraction.length;
  while (fraction[end - 1] === '0') end--;
  const decimals = end === 0 ? fraction : maskDigits(key, fraction.slice(0, end), end - 1) + fraction.slice(end);
  return `${sign}${masked}${decimals === '' ? '' : '.'}${decimals}${exponent}`;
}

/** Masks again while the result would overflow or underflow. `round` rounds a number to the column's type. */
export function maskFloat(key: Key, text: string, round: (value: number) => number): string {
  const isInRange = (number: string): boolean => Number.isFinite(round(Number(number))) && round(Number(number)) !== 0;
  let masked = text;
  do masked = maskNumber(key, masked);
  while (!isInRange(masked) && isInRange(text));
  return masked;
}

/** Masks an amount in the format of the C locale, such as `-$1,234.50`, like the number that it stands for. */
export function maskMoney(key: Key, text: string): string {
  let masked = (text.startsWith('-') ? '-' : '') + text.replace(/[^\d.]/g, '');
  const cents = (): bigint => BigInt(masked.replace('.', ''));
  do masked = maskNumber(key, masked);
  while (BigInt.asIntN(64, cents()) !== cents());
  const digits = masked.replace(/\D/g, '');
  let at = 0;
  return text.replace(/\d/g, () => digits[at++]!);
}

/** Masks a string of digits. The digit at index `nonZeroAt` must not be zero, and is not zero in the result. */
function maskDigits(key: Key, digits: string, nonZeroAt: number): string {
  const { length } = digits;
  const { symbols, radixes } = roomFor(length);
  for (let at = 0; at < length; at++) {
    symbols[at] = digits.charCodeAt(at) - (at === nonZeroAt ? ZERO + 1 : ZERO);
    radixes[at] = at === nonZeroAt ? 9 : 10;
  }
  permuteSymbols(key, symbols, radixes, length, digits);
  for (let at = 0; at < length; at++) symbols[at]! += at === nonZeroAt ? ZERO + 1 : ZERO;
  return symbols.toString('latin1', 0, length);
}

let room = { symbols: Buffer.alloc(0), radixes: new Uint16Array(0) };

/** Returns arrays that all calls share, because allocating them costs as much as the mask. */
function roomFor(length: number): typeof room {
  if (length > room.symbols.length) room = { symbols: Buffer.alloc(2 * length), radixes: new Uint16Array(2 * length) };
  return room;
}

const uuidWords = new Int32Array(4);
const uuidBytes = Buffer.from(uuidWords.buffer);

/** Returns a UUID of version 4. */
export function maskUuid(key: Key, text: string): string {
  hashText(key, text, uuidWords);
  uuidBytes[6] = (uuidBytes[6]! & 0x0f) | 0x40;
  uuidBytes[8] = (uuidBytes[8]! & 0x3f) | 0x80;
  const hex = uuidBytes.toString('hex');
  return `${hex.slice(0, 8)}-${hex.slice(8, 12)}-${hex.slice(12, 16)}-${hex.slice(16, 20)}-${hex.slice(20)}`;
}

export function maskBytes(key: Key, text: string): string {
  const bytes = Buffer.from(text.slice('\\x'.length), 'hex');
  permuteSymbols(key, bytes, roomFor(bytes.length).radixes.fill(256, 0, bytes.length), bytes.length, text);
  return `\\x${bytes.toString('hex')}`;
}

/** Keeps the address family and the prefix length. Other text is masked like any text. */
export function maskAddress(key: Key, text: string, lengthMax: number): string {
  const [, address, prefix = ''] = /^([\d.]+|[\da-f.]*:[\da-f:.]*)(\/\d{1,3})?$/i.exec(text) ?? [];
  if (address?.includes(':') === true) {
    const draws = new Draws(key, address);
    const groups = Array.from({ length: 6 }, () => draws.below(2 ** 16).toString(16));
    return `2001:db8:${groups.join(':')}${prefix}`;
  }
  const numbers = address?.split('.').map(Number);
  const bytes = Uint8Array.from(numbers ?? []);
  if (bytes.length !== 4 || bytes.join('.') !== address) return maskText(key, text, lengthMax);
  permuteSymbols(key, bytes, roomFor(bytes.length).radixes.fill(256, 0, bytes.length), bytes.length, text);
  return bytes.join('.') + prefix;
}

/**
 * Returns a mask that changes the day of an ISO date or timestamp, and keeps the time. Days are permuted within blocks
 * of `days + 1` days. The mask returns undefined for a text that does not begin with a date.
 */
export function dateShift(key: Key, days: number, keepsOrder: boolean): (text: string) => string | undefined {
  const drawn = Math.floor(hashNumber(key, days, 0, 0xff) * 2 * days) - days;
  const offset = drawn < 0 ? drawn : drawn + 1;
  const shiftDay = (day: number): number => {
    if (keepsOrder) return day + offset;
    const block = Math.floor((day + offset) / (days + 1));
    const start = block * (days + 1) - offset;
    return start + permuteBelow(key, block, day - start, days + 1);
  };
  const shiftText = (text: string): string | undefined => {
    const match = DATE.exec(text);
    if (match === null) return text === 'infinity' || text === '-infinity' ? text : undefined;
    const year = match[5] === undefined ? Number(match[1]) : 1 - Number(match[1]);
    // Compute in the era that begins in 2000, because Date covers fewer years than Postgres.
    const era = Math.floor((year - 2000) / ERA_YEARS);
    const dayOfEra = Date.UTC(year - era * ERA_YEARS, Number(match[2]) - 1, Number(match[3])) / DAY_MS;
    const date = new Date((shiftDay(dayOfEra + era * ERA_DAYS) - era * ERA_DAYS) * DAY_MS);
    const newYear = date.getUTCFullYear() + era * ERA_YEARS;
    const monthAndDay = `${padded(date.getUTCMonth() + 1, 2)}-${padded(date.getUTCDate(), 2)}`;
    return `${padded(newYear > 0 ? newYear : 1 - newYear, 4)}-${monthAndDay}${match[4]}${newYear > 0 ? '' : ' BC'}`;
  };
  // Cache the shifted dates, because most columns have few distinct days.
  // With `max`, the cache of each column would allocate all its slots at once.
  const shifted = new LRUCache<string, string>({ maxSize: SHIFTED_DAYS_MAX, sizeCalculation: () => 1 });
  return (text) => {
    if (!COMMON_DATE.test(text) || text.endsWith('C')) return shiftText(text);
    const day = text.slice(0, DATE_LENGTH);
    let masked = shifted.get(day);
    if (masked === undefined) shifted.set(day, (masked = shiftText(day)!));
    return masked + text.slice(DATE_LENGTH);
  };
}

function padded(number: number, length: number): string {
  return String(number).padStart(length, '0');
}
