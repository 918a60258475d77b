/**
 * Names, addresses and other plausible texts. Libraries for fake data change their output between versions, and a
 * refresh must compute the same masks as the first copy.
 *
 * A value becomes distinct by a *token* of 60 hash bits. E-mail addresses, user names and URLs always have one, so they
 * are equal in every column that is long enough. Other values have one only in a unique column.
 */
import type { PlausibleKind } from '../../api/masks/rules.ts';
import { maskAddress, maskText } from './formats.ts';
import { Draws, hashText, type Key } from './keyed-hash.ts';
import {
  CITY_ENDINGS,
  COMPANY_KINDS,
  FILLER_WORDS,
  FIRST_NAMES,
  LAST_NAMES,
  PLACE_WORDS,
  STREET_KINDS,
} from './words.ts';

const TOKEN_LENGTH = 12;
export const TOKEN_CHARACTERS = '0123456789abcdefghjkmnpqrstvwxyz';
const TOKEN_PAIRS = Array.from({ length: 1024 }, (_, n) => TOKEN_CHARACTERS[n >> 5]! + TOKEN_CHARACTERS[n & 31]!);
/** RFC 2606 reserves this domain, and it accepts no mail. */
export const MAIL_DOMAIN = '@example.com';
const URL_START = 'https://example.com/';
const LOWER_FIRST_NAMES = FIRST_NAMES.map((name) => name.toLowerCase());
const LOWER_LAST_NAMES = LAST_NAMES.map((name) => name.toLowerCase());

const pick = (words: readonly string[], bits: number): string => words[(bits >>> 1) % words.length]!;

/** Each function builds the parts of a value from two random 32-bit integers. */
export const WORDS = {
  email: (a, b) => [pick(LOWER_FIRST_NAMES, a), '.', pick(LOWER_LAST_NAMES, b), '.'],
  username: (a) => [pick(LOWER_FIRST_NAMES, a), '_'],
  name: (a, b) => [pick(FIRST_NAMES, a), ' ', pick(LAST_NAMES, b)],
  first_name: (a) => [pick(FIRST_NAMES, a)],
  last_name: (a) => [pick(LAST_NAMES, a)],
  address: (a, b) => [`${((a >>> 1) % 999) + 1} `, pick(PLACE_WORDS, b), ' ', pick(STREET_KINDS, b >> 16)],
  city: (a, b) => [pick(PLACE_WORDS, a), pick(CITY_ENDINGS, b)],
  company: (a, b) => [pick(PLACE_WORDS, a), ' ', pick(LAST_NAMES, b), ' ', pick(COMPANY_KINDS, a >> 16)],
} satisfies Record<string, (a: number, b: number) => string[]>;

/** Returns the number of characters that a column needs for a mask. */
export function lengthNeeded(kind: PlausibleKind, isUnique: boolean): number {
  const tokenLength = isUnique ? TOKEN_LENGTH : 1;
  if (kind === 'email') return tokenLength + MAIL_DOMAIN.length;
  if (kind === 'url') return URL_START.length + tokenLength;
  return kind === 'ip' ? '255.255.255.255'.length : 1;
}

export function plausibleMask(
  kind: Exclude<PlausibleKind, 'phone'>,
  key: Key,
  lengthMax: number,
  isUnique: boolean,
): (text: string) => string {
  const hash = new Int32Array(4);
  const token = (): string => tokenPart(hash[2]!) + tokenPart(hash[3]!);
  /** Joins words and a token within `room` characters. The words are cut first. */
  const withToken = (words: string, separator: string, room: number): string => {
    if (words.length + separator.length + TOKEN_LENGTH <= room) return words + separator + token();
    const cut = words.slice(0, Math.max(0, room - TOKEN_LENGTH - separator.length)).trimEnd();
    return (cut === '' ? '' : cut + separator) + token().slice(0, room);
  };
  if (kind === 'ip') return (text) => maskAddress(key, text, lengthMax);
  if (isUnique && lengthMax < TOKEN_LENGTH) return (text) => maskText(key, text, lengthMax);
  return (text) => {
    hashText(key, text, hash);
    if (kind === 'url') return URL_START + withToken('', '', lengthMax - URL_START.length);
    if (kind === 'email') {
      return withToken(WORDS.email(hash[0]!, hash[1]!).join(''), '', lengthMax - MAIL_DOMAIN.length) + MAIL_DOMAIN;
    }
    if (kind === 'username') return withToken(WORDS.username(hash[0]!).join(''), '', lengthMax);
    for (let step = 0; ; step += 2) {
      const words = kind === 'text' ? filler(key, text, step) : WORDS[kind](hash[0]! + step, hash[1]! + step).join('');
      if (isUnique) return withToken(words, ' ', lengthMax);
      const masked = words.length > lengthMax ? words.slice(0, lengthMax).trimEnd() : words;
      if (masked.length !== text.length || masked.toLowerCase() !== text.toLowerCase()) return masked;
    }
  };
}

function tokenPart(bits: number): string {
  return TOKEN_PAIRS[bits & 1023]! + TOKEN_PAIRS[(bits >> 10) & 1023]! + TOKEN_PAIRS[(bits >> 20) & 1023]!;
}

/** Returns meaningless words, of about the text's length. */
function filler(key: Key, text: string, step: number): string {
  const draws = new Draws(key, text);
  const word = (): string => FILLER_WORDS[(draws.below(FILLER_WORDS.length) + step / 2) % FILLER_WORDS.length]!;
  let words = word();
  while (words.length < text.length) words += ` ${word()}`;
  return words.slice(0, text.length).trimEnd();
}
