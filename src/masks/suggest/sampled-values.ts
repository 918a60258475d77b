/** What the sampled values of a column suggest. Every pattern runs in linear or bounded time. */
import { isIP } from 'node:net';
import type { PlausibleKind } from '../../api/masks/rules.ts';
import { SENSITIVE_VALUE, wordsOf } from '../core/column-names.ts';
import { isAddressList } from '../values/scalar-mask.ts';

/** The share of a sample that must have a format for the column to count as having it. */
const SHARE_MIN = 0.8;
const PERSONAL_PART = /[\w.+-]@[\w-]{1,63}\.[a-z]{2}|\+\d[\d ()-]{7,18}\d|\b\d{3}[ .-]\d{2,3}[ .-]\d{4}\b/i;
/** A date before this year is more likely a person's than the application's. */
const RECENT_YEAR = 2005;

const FORMATS: readonly (readonly [PlausibleKind, (value: string) => boolean])[] = [
  // `git@host:path` is a location.
  ['email', (value) => /^[^\s@{["]{1,64}@(?![\w.-]+:\D)[^\s@]{1,255}$/.test(value) || isAddressList(value)],
  ['ip', (value) => isIP(value) !== 0],
  ['url', (value) => /^https?:\/\/\S+$/.test(value)],
  ['phone', (value) => /^\+\d[\d ().-]{6,20}$/.test(value)],
];

export function shareOf(values: readonly string[], matches: (value: string) => boolean): number {
  return values.length === 0 ? 0 : values.filter(matches).length / values.length;
}

export function kindOfValues(values: readonly string[]): PlausibleKind | undefined {
  return FORMATS.find(([, matches]) => shareOf(values, matches) >= SHARE_MIN)?.[0];
}

/** Returns true if the text contains an e-mail address, a telephone number or a social security number. */
export function hasPersonalPart(value: string): boolean {
  return PERSONAL_PART.test(value);
}

/** Returns true if a short value names a sex, a religion, an illness or the like. */
export function hasSensitiveValue(values: readonly string[]): boolean {
  const isSex = values.includes('M') && values.includes('F') && values.length <= 4;
  return isSex || values.some((value) => value.length <= 40 && SENSITIVE_VALUE.test(wordsOf(value)));
}

/** Returns true if a number has the digits of a telephone, card or identity number. */
export function isLongNumber(value: string): boolean {
  return /^\d{8,}(\.0*)?$/.test(value);
}

/** A telephone number can have these digits too, so the column's name must also suggest a time. */
export function isRecentUnixTime(value: string): boolean {
  return /^(1[1-9]|2[01])\d{8}(\d{3}){0,3}(\.\d*)?$/.test(value);
}

/** Returns true if a number has the length and the Luhn check digit of a payment card or an IMEI. */
export function isCardNumber(value: string): boolean {
  if (!/^[2-9]\d{12,18}$/.test(value)) return false;
  const digits = Array.from(value, Number).reverse();
  return (
    digits.reduce((sum, digit, at) => sum + (at % 2 === 0 ? digit : digit * 2 - (digit > 4 ? 9 : 0)), 0) % 10 === 0
  );
}

export function isCoordinate(value: string): boolean {
  return /^-?\d{1,3}\.\d{4,}$/.test(value) && Math.abs(Number(value)) > 1 && Math.abs(Number(value)) <= 180;
}

/** Ignores the dates that programs use for "never". */
export function isEarlyDate(value: string): boolean {
  return value >= '1900-01-02' && value < String(RECENT_YEAR) && !/^(1970|2000)-01-01/.test(value);
}
