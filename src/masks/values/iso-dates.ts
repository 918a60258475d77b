/** Shifts dates and timestamps that are stored as text, such as those in a JSON document. */
import { dateShift } from './formats.ts';
import { keyFor } from './keyed-hash.ts';

const TIME = String.raw`[Tt ]([01]\d|2[0-3]):([0-5]\d)(?::[0-6]\d(?:[.,]\d{1,9})?)?`;
const ZONE = String.raw` ?(?:[Zz]|([+-])([01]\d)(?::?([0-5]\d))?)`;
/** Some languages append the zone's name, as in `+0100 CET` and `+01:00[Europe/Paris]`. */
const ZONE_NAME = String.raw` ?(?:UTC|[A-Z]{1,3}T)|\[(?:UTC|[A-Z]\w+/[\w/+-]+)\]`;
const ISO_DATE = new RegExp(String.raw`^(\d{4}-\d\d-\d\d)(?:${TIME}(?:${ZONE})?(?:${ZONE_NAME})?)?$`);
const DATE_LENGTH = 'YYYY-MM-DD'.length;
const [MINUTE_MS, DAY_MS] = [60_000, 86_400_000];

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
    const [, day, hour = 0, minute = 0, sign, zoneHours = 0, zoneMinutes = 0] = ISO_DATE.exec(text)!;
    const zone = (sign === '-' ? -1 : 1) * (Number(zoneHours) * 60 + Number(zoneMinutes));
    // The day in UTC decides, so that equal instants stay equal.
    const aheadMs = Math.floor(((Number(hour) * 60 + Number(minute) - zone) * MINUTE_MS) / DAY_MS) * DAY_MS;
    const shifted = shift(dayOf(Date.parse(day!) + aheadMs)) ?? '';
    const masked = shifted.length === DATE_LENGTH ? dayOf(Date.parse(shifted) - aheadMs) : '';
    return /^(?!0000)\d{4}-/.test(masked) ? masked + text.slice(DATE_LENGTH) : text;
  };
}

function dayOf(ms: number): string {
  return Number.isNaN(ms) ? '' : new Date(ms).toISOString().slice(0, DATE_LENGTH);
}
