/** Masks dates and timestamps that are stored as text, such as those in a JSON document. */
import { dateShift, maskNumber } from './formats.ts';
import { keyFor } from './keyed-hash.ts';
import { permuteBelow } from './permutation.ts';

const TIME = String.raw`[Tt ]([01]\d|2[0-3]):([0-5]\d)(?::[0-6]\d(?:[.,]\d{1,9})?)?`;
const ZONE = String.raw` ?(?:[Zz]|([+-])([01]\d)(?::?([0-5]\d))?)`;
/** Some languages append the zone's name, as in `+0100 CET` and `+01:00[Europe/Paris]`. */
const ZONE_NAME = String.raw` ?(?:UTC|[A-Z]{1,3}T)|\[(?:UTC|[A-Z]\w+/[\w/+-]+)\]`;
const ISO_DATE = new RegExp(String.raw`^(\d{4}-\d\d-\d\d)(?:${TIME}(?:${ZONE})?(?:${ZONE_NAME})?)?$`);
const DATE_LENGTH = 'YYYY-MM-DD'.length;
const [MINUTE_MS, DAY_MS] = [60_000, 86_400_000];
const MINUTES_OF_DAY = DAY_MS / MINUTE_MS;
/** The days of the years 1900 to 2099, counted from 1970. */
const [FIRST_DAY, DAY_COUNT] = [-25_567, 73_049];

export function isIsoDate(text: string): boolean {
  const day = ISO_DATE.exec(text)?.[1];
  return day !== undefined && dayOf(Date.parse(day)) === day;
}

/**
 * Returns a mask for the texts that `isIsoDate` accepts. It agrees with `shift` on a column of type `date`, `timestamp`
 * or `timestamptz`. A date that would leave the years 1 to 9999 stands for "never", and is unchanged.
 */
export function isoDateShift(secret: string, days: number, keepsOrder: boolean): (text: string) => string {
  const shift = dateShift(keyFor(secret, 'shift'), days, keepsOrder);
  return (text) => {
    const { day, minutes } = partsOf(text);
    // The day in UTC decides, so that equal instants stay equal.
    const aheadMs = Math.floor(minutes / MINUTES_OF_DAY) * DAY_MS;
    const shifted = shift(dayOf(Date.parse(day) + aheadMs)) ?? '';
    const masked = shifted.length === DATE_LENGTH ? dayOf(Date.parse(shifted) - aheadMs) : '';
    return /^(?!0000)\d{4}-/.test(masked) ? masked + text.slice(DATE_LENGTH) : text;
  };
}

/**
 * Returns a mask for the texts that `isIsoDate` accepts, which keeps only their format. The result lies in the years
 * 1900 to 2099, in UTC. Within those years, the mask is one to one.
 */
export function isoDateHash(secret: string): (text: string) => string {
  const key = keyFor(secret, 'hash');
  const permute = (tweak: number, value: number, size: number): number =>
    permuteBelow(key, tweak ^ Math.floor(value / size), ((value % size) + size) % size, size);
  return (text) => {
    const { day, minutes } = partsOf(text);
    const days = permute(0, Date.parse(day) / DAY_MS + Math.floor(minutes / MINUTES_OF_DAY) - FIRST_DAY, DAY_COUNT);
    const time = permute(days, (minutes + MINUTES_OF_DAY) % MINUTES_OF_DAY, MINUTES_OF_DAY);
    const masked = new Date((FIRST_DAY + days) * DAY_MS + time * MINUTE_MS).toISOString();
    if (text.length === DATE_LENGTH) return masked.slice(0, DATE_LENGTH);
    const [, separator, seconds, point, fraction, zone] = /^.{10}(.).{5}(?::(\d\d))?(?:([.,])(\d+))?(.*)$/.exec(text)!;
    return [
      masked.slice(0, 'YYYY-MM-DDTHH:MM'.length).replace('T', separator!),
      seconds === undefined ? '' : `:${String(permute(days + time, Number(seconds), 60)).padStart(2, '0')}`,
      fraction === undefined ? '' : point! + maskNumber(key, `0.${fraction}`).slice(2),
      zone!
        .replace(/(?<=\[).*(?=\])|[A-Z]{1,3}T$/, 'UTC')
        .replace(/\d/g, '0')
        .replace('-', '+'),
    ].join('');
  };
}

/** `minutes` counts from the start of `day` in UTC, so it can be negative or exceed a day. */
function partsOf(text: string): { readonly day: string; readonly minutes: number } {
  const [, day, hour = 0, minute = 0, sign, zoneHours = 0, zoneMinutes = 0] = ISO_DATE.exec(text)!;
  const zone = (sign === '-' ? -1 : 1) * (Number(zoneHours) * 60 + Number(zoneMinutes));
  return { day: day!, minutes: Number(hour) * 60 + Number(minute) - zone };
}

function dayOf(ms: number): string {
  return Number.isNaN(ms) ? '' : new Date(ms).toISOString().slice(0, DATE_LENGTH);
}
