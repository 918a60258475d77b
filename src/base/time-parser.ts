/**
 * Parses times as people write them and as programs print them, in the same way for the command line and the API.
 *
 * The whole text is parsed, token by token: a date, a time of day, a zone, a weekday, or a relative time, each at most
 * once and in any order. Leftover text and ambiguous times are rejected, because restoring to a misread time loses
 * data. Libraries that search prose for dates guess, so none is used. Any text that Postgres accepts too means the same
 * instant there. The exception is that digits beyond microseconds are truncated, because commit times have microsecond
 * precision.
 *
 * An incomplete time means its most recent occurrence, as for `friday 14:00`, `14:00` and `Dec 18 14:00`.
 */
import assert from 'node:assert/strict';
import { StrataError } from './errors.ts';
import { machineTimeZone, momentsOf, offsetUsAt, type TimeZone, timeZonesNamed } from './time-zone.ts';

/** Examples of the accepted formats, for help texts and errors. */
export const TIME_FORMS = "'2026-12-18 14:00', 'yesterday 14:00', '10m ago', 2026-12-18T13:00:00.5Z, now";

/** The context in which a time is parsed: the current time and the default zone. */
export interface Reader {
  /** The current time, in microseconds since 1970. */
  readonly nowUs: number;
  /** The time zone to assume when the parsed text names none. */
  readonly zone: TimeZone;
}

export interface WrittenTime {
  /** Microseconds since 1970. A JavaScript number represents these exactly until the year 2255. */
  readonly timeUs: number;
  /** The zone in which the time was written. */
  readonly zone: TimeZone;
}

/** The components parsed from a time text. */
interface Parts {
  /**
   * The possible interpretations of the date, each as a number of days since 1970. Empty if the date does not exist.
   */
  readonly days?: readonly number[];
  readonly monthDay?: readonly [month: string, day: string];
  readonly year?: string;
  readonly daysAgo?: number;
  /**
   * For a relative time such as "2 hours ago": the microseconds to go back, in addition to the whole days in `daysAgo`.
   */
  readonly agoUs?: number;
  /** The day of the week, where 0 is Sunday. */
  readonly weekday?: number;
  /** The possible interpretations of the time of day, each in microseconds since midnight. */
  readonly clocksUs?: readonly number[];
  readonly zones?: readonly TimeZone[];
}

const SECOND_US = 1_000_000;
const HOUR_US = 3600 * SECOND_US;
const DAY_US = 24 * HOUR_US;
const LENGTH_MAX = 100;
/** Times from the year 10000 on are rejected, because RFC 3339 cannot represent them. */
const YEAR_10000_US = Date.UTC(10_000, 0) * 1000;

const MONTHS = ['jan', 'feb', 'mar', 'apr', 'may', 'jun', 'jul', 'aug', 'sep', 'oct', 'nov', 'dec'];
const WEEKDAYS = ['sun', 'mon', 'tue', 'wed', 'thu', 'fri', 'sat'];
const NUMBERS = ['one', 'two', 'three', 'four', 'five', 'six', 'seven', 'eight', 'nine', 'ten'];
const UNITS_US = { s: SECOND_US, m: 60 * SECOND_US, h: HOUR_US, d: DAY_US, w: 7 * DAY_US };

const MONTH =
  '(jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|' +
  'sep(?:t(?:ember)?)?|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)';
const WEEKDAY =
  '(sun(?:day)?|mon(?:day)?|tue(?:s(?:day)?)?|wed(?:nesday)?|thu(?:r(?:s(?:day)?)?)?|fri(?:day)?|sat(?:urday)?)';
const DAY = '(\\d\\d?)(?:st|nd|rd|th)?';
const SECONDS = '(\\d\\d)(?:[.,](\\d{1,9}))?';
const HALF_DAY = ' ?([ap])\\.?m\\.?(?![a-z])';
const COUNT = `(\\d{1,4}(?:\\.\\d{1,4})?|(?:half an?|an?|${NUMBERS.join('|')})(?= ))`;
const UNIT = '(s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?)(?![a-z])';
const AMOUNT = `${COUNT} ?${UNIT}`;

type Groups = readonly (string | undefined)[];

/**
 * The vocabulary of the time parser. Each entry has a pattern for one token, and a function that converts a match to
 * date and time components. The first matching pattern is used, unless its match ends inside a word or number. A
 * function returns undefined for an invalid time of day.
 */
const WORDS: readonly (readonly [pattern: string, meaning: (groups: Groups) => Parts | undefined])[] = [
  ['now', () => ({ agoUs: 0 })],
  [`(?:${AMOUNT}(?: and |,? ?))+ago`, ([text]) => ago(text!)],
  ['today', () => ({ daysAgo: 0 })],
  ['yesterday', () => ({ daysAgo: 1 })],
  ['tomorrow', () => ({ daysAgo: -1 })],
  ['(\\d{4})([-/.])(\\d\\d?)\\2(\\d\\d?)', ([, year, , month, day]) => ({ days: dayOf(year!, month!, day!) })],
  // A date such as 03/04/2026 can have the month first (US style) or the day first, so return both interpretations.
  [
    '(\\d\\d?)([-/.])(\\d\\d?)\\2(\\d{4})',
    ([, one, , other, year]) => ({ days: [...dayOf(year!, one!, other!), ...dayOf(year!, other!, one!)] }),
  ],
  [
    `(\\d{4})(\\d\\d)(\\d\\d)[t ]?(\\d\\d)(\\d\\d)(?:${SECONDS})?(?![\\d:])`,
    ([, year, month, day, ...time]) => withDay(dayOf(year!, month!, day!), clock(time)),
  ],
  ['(\\d{4})(\\d\\d)(\\d\\d)', ([, year, month, day]) => ({ days: dayOf(year!, month!, day!) })],
  // Allow a colon after the year, as in web server logs: `18/Dec/2026:14:00:00`.
  [`${DAY}[ /-]?${MONTH}(?:[ /-]?(\\d{4}):?)?`, ([, day, month, year]) => namedDay(month!, day!, year)],
  [`${MONTH}[ -]?${DAY}(?![\\d:])(?:,? (\\d{4})(?![\\d:]))?`, ([, month, day, year]) => namedDay(month!, day!, year)],
  [`(\\d\\d?):(\\d\\d)(?::${SECONDS})?(?!:)(?:${HALF_DAY})?`, ([, ...time]) => clock(time)],
  [`(\\d\\d?)${HALF_DAY}`, ([, hour, half]) => clock([hour, '0', '0', '0', half])],
  ['noon', () => ({ clocksUs: [DAY_US / 2] })],
  ['midnight', () => ({ clocksUs: [0, DAY_US] })],
  ['(\\d{4})(?!:)', ([, year]) => ({ year: year! })],
  [WEEKDAY, ([name]) => ({ weekday: WEEKDAYS.indexOf(name!.slice(0, 3)) })],
  // Matches `GMT+hhmm`, which browsers print and which always means east of UTC. Other forms such as `UTC+1` are
  // ambiguous: people mean east of UTC, but Postgres and POSIX mean west. The next pattern therefore returns both
  // offsets for them.
  ['gmt([+-])(\\d\\d)(\\d\\d)', ([, ...offset]) => ({ zones: offsetZone(offset) })],
  [
    '(?:utc|gmt)[+-](\\d\\d?)(?::?(\\d\\d))?',
    ([, ...size]) => ({ zones: [...offsetZone(['+', ...size]), ...offsetZone(['-', ...size])] }),
  ],
  ['([+-])(\\d\\d?)(?::?(\\d\\d))?(?::?(\\d\\d))?', ([, ...offset]) => ({ zones: offsetZone(offset) })],
  ['[a-z_]+(?:/[a-z0-9_+-]+)*', ([name]) => ({ zones: timeZonesNamed(name!) })],
];
const PATTERNS = WORDS.map(([pattern, meaning]) => [new RegExp(pattern, 'y'), meaning] as const);
const BETWEEN = /(?:[ ,]|t(?=\d)|at(?= ))*/y;
/**
 * Matches a zone name in brackets after a UTC offset, as in `+01:00 (Europe/Berlin)`. Browsers, Java and Strata print
 * times that way. The name is redundant, and is removed before parsing.
 */
const ZONE_REPEATED = /(?<=[+-][\d:]+|\dz) ?(?:\([^()]*\)|\[[^[\]]*\])$/;
/** A Unix timestamp in seconds, milliseconds, microseconds or nanoseconds. */
const UNIX_TIME = /^@?(\d{10})(?:\.(\d{1,9})|(\d{3}|\d{6}|\d{9}))?$/;

/** Returns the parsing context of a user on this machine. */
export function readerHere(nowMs: number): Reader {
  return { nowUs: nowMs * 1000, zone: machineTimeZone() };
}

/**
 * Parses a time. `reader` supplies the current time and the default zone. Without it, relative times and times without
 * a zone are rejected. Throws `bad-request` for an invalid text, listing the accepted formats, and for an ambiguous
 * text, listing its possible meanings.
 */
export function readTime(text: string, reader?: Reader): WrittenTime {
  const plain = text.length > LENGTH_MAX ? '' : plainText(text);
  const unix = UNIX_TIME.exec(plain);
  if (unix !== null) {
    const timeUs = Number(unix[1]) * SECOND_US + microseconds(unix[2] ?? unix[3]);
    return { timeUs, zone: reader?.zone ?? { name: 'UTC', offsetUs: 0 } };
  }
  const parts = partsOf(plain);
  const zones = parts?.zones ?? (reader === undefined ? [] : [reader.zone]);
  const given = JSON.stringify(text.slice(0, LENGTH_MAX));
  if (parts === undefined || zones.length === 0 || (reader === undefined && parts.days === undefined)) {
    const taken = reader === undefined ? 'with a zone such as 2026-01-31T12:00:00.123456Z' : `such as ${TIME_FORMS}`;
    throw new StrataError('bad-request', `${given} is not a time ${taken}`);
  }
  const readings = new Map<number, WrittenTime>();
  for (const zone of zones) {
    for (const timeUs of momentsIn(zone, parts, reader)) readings.set(timeUs, { timeUs, zone });
  }
  const [first, ...others] = readings.values();
  if (first === undefined) {
    const reason = 'the date does not exist, or the weekday does not match it';
    throw new StrataError('bad-request', `${given} is not a valid date: ${reason}`);
  }
  if (first.timeUs >= YEAR_10000_US) throw new StrataError('bad-request', `${given} is after the year 9999 in UTC`);
  if (others.length === 0) return first;
  const all = [first, ...others].map(formatWrittenTime).join(', or ');
  throw new StrataError('bad-request', `${given} is ambiguous: specify ${all}`);
}

/** Formats a time as RFC 3339 with a space, which the API also accepts: `2026-12-18 14:00:00.5+01:00`. */
export function formatWithOffset({ timeUs, zone }: WrittenTime): string {
  const offsetUs = offsetUsAt(zone, timeUs);
  const clockUs = timeUs + offsetUs;
  const seconds = Math.floor(clockUs / SECOND_US);
  const fraction = String(clockUs - seconds * SECOND_US).padStart(6, '0');
  const shown = new Date(seconds * 1000).toISOString().slice(0, -5).replace('T', ' ');
  const size = new Date(Math.abs(offsetUs) / 1000).toISOString().slice(11, 19).replace(/:00$/, '');
  return `${shown}${`.${fraction}`.replace(/\.?0+$/, '')}${offsetUs < 0 ? '-' : '+'}${size}`;
}

/** Formats a time for display, with the zone's name: `2026-12-18 14:00:00.5+01:00 (Europe/Berlin)`. */
export function formatWrittenTime(time: WrittenTime): string {
  return `${formatWithOffset(time)}${time.zone.name === '' ? '' : ` (${time.zone.name})`}`;
}

/** Normalizes pasted text: lower case, plain spaces and hyphens, and no quotes or invisible characters. */
function plainText(text: string): string {
  const plain = text.normalize('NFKC').replace(/[\u200b-\u200f\u202a-\u202e\u2060\ufeff]/g, '');
  const hyphened = plain.replace(/[\u2010-\u2015\u2212]/g, '-').replace(/^[\s"'`“”‘’]+|[\s"'`“”‘’]+$/g, '');
  return hyphened.replace(/\s+/g, ' ').toLowerCase();
}

/**
 * Parses a time text into its components, such as a date, a time of day and a zone. Returns undefined if a word is
 * unknown, or if a component occurs twice.
 */
function partsOf(plain: string): Parts | undefined {
  const text = plain.replace(ZONE_REPEATED, '');
  let parts: Parts = {};
  for (let at = 0; at < text.length;) {
    const word = wordAt(text, at);
    if (word?.parts === undefined || Object.keys(word.parts).some((key) => key in parts)) return undefined;
    parts = { ...parts, ...word.parts };
    BETWEEN.lastIndex = word.end;
    BETWEEN.test(text);
    at = BETWEEN.lastIndex;
  }
  const { monthDay, year, ...others } = parts;
  if (monthDay !== undefined && year !== undefined) parts = { ...others, days: dayOf(year, ...monthDay) };
  return isOneTime(parts) ? parts : undefined;
}

function wordAt(text: string, at: number): { parts: Parts | undefined; end: number } | undefined {
  for (const [pattern, meaning] of PATTERNS) {
    pattern.lastIndex = at;
    const match = pattern.exec(text);
    const end = pattern.lastIndex;
    if (match !== null && !/[a-z]{2}|\d{2}/.test(text.slice(end - 1, end + 1))) return { parts: meaning(match), end };
  }
  return undefined;
}

function isOneTime({ days, monthDay, year, daysAgo, agoUs, clocksUs, weekday, zones }: Parts): boolean {
  const dates = [days, monthDay, daysAgo ?? agoUs].filter((date) => date !== undefined).length;
  if (agoUs !== undefined && weekday !== undefined) return false;
  if (dates > 1 || (dates === 0 && clocksUs === undefined && weekday === undefined)) return false;
  // Reject a year that belongs to no date. If the text had a month and day, the year would already have been combined
  // with them.
  if (year !== undefined) return false;
  // Reject a numeric UTC offset without a time of day, so that the `-05` in `2026-12-18-05` is not taken for an offset.
  if (clocksUs === undefined) return zones?.some(({ name }) => name === '') !== true;
  return agoUs === undefined || (agoUs === 0 && daysAgo !== undefined);
}

/**
 * Returns the instants that the parsed components of a time text may mean in `zone`. They are in chronological order,
 * unless the date itself has several interpretations.
 */
function momentsIn(zone: TimeZone, parts: Parts, reader: Reader | undefined): readonly number[] {
  const { days, monthDay, daysAgo, agoUs = 0, weekday } = parts;
  const isThatDay = (day: number): boolean =>
    weekday === undefined || weekday === new Date((day * DAY_US) / 1000).getUTCDay();
  const on = (day: number, clocksUs: readonly number[]): number[] =>
    clocksUs.flatMap((clockUs) => momentsOf(zone, day * DAY_US + clockUs));
  if (days !== undefined) return days.filter(isThatDay).flatMap((day) => on(day, parts.clocksUs ?? [0]));

  assert(reader !== undefined, 'a time that depends on its reader has one');
  const { nowUs } = reader;
  const nowIn = (each: TimeZone): number => nowUs + offsetUsAt(each, nowUs);
  const today = Math.floor(nowIn(zone) / DAY_US);
  const nowClockUs = nowIn(zone) - today * DAY_US;
  if (daysAgo === undefined && parts.agoUs !== undefined) return [nowUs - agoUs];
  if (daysAgo !== undefined) {
    // The time text may name a zone in which today's date differs from the date in the user's zone. "Yesterday" is then
    // ambiguous, so consider both dates.
    const todays = new Set([today, Math.floor(nowIn(reader.zone) / DAY_US)]);
    // Without a time of day, "yesterday" has two interpretations, so produce both. Postgres takes it as midnight, and
    // date(1) and git as the current time of day.
    const clocksUs = parts.clocksUs ?? (parts.agoUs === undefined ? [0, nowClockUs] : [nowClockUs]);
    const then = [...todays].map((each) => each - daysAgo).filter(isThatDay);
    return then.flatMap((day) => on(day, clocksUs)).map((timeUs) => timeUs - agoUs);
  }
  const past = (day: number, clocksUs: readonly number[]): number[] =>
    on(day, clocksUs).filter((timeUs) => timeUs <= nowUs);
  if (monthDay !== undefined) {
    const year = new Date((today * DAY_US) / 1000).getUTCFullYear();
    const dates = [year, year - 1].flatMap((each) => dayOf(String(each), ...monthDay));
    const latest = dates.find((day) => past(day, parts.clocksUs ?? [0]).length > 0);
    return latest === undefined || !isThatDay(latest) ? [] : past(latest, parts.clocksUs ?? [0]);
  }
  const lastDays = Array.from({ length: 9 }, (_, back) => today - back).filter(isThatDay);
  const found = lastDays.map((day) => past(day, parts.clocksUs ?? [0, nowClockUs]));
  return found.find((moments) => moments.length > 0) ?? [];
}

/**
 * Converts a date to the number of days since 1970, and returns it as a one-element list. Returns an empty list if the
 * date does not exist.
 */
function dayOf(year: string, month: string, day: string): readonly number[] {
  const text = `${year}-${month.padStart(2, '0')}-${day.padStart(2, '0')}`;
  const timeMs = Date.parse(`${text}T00:00:00Z`);
  // Date.parse accepts February 30 as March 2, so check the round trip.
  return !Number.isNaN(timeMs) && new Date(timeMs).toISOString().startsWith(text) ? [(timeMs * 1000) / DAY_US] : [];
}

function namedDay(month: string, day: string, year: string | undefined): Parts {
  const number = String(MONTHS.indexOf(month.slice(0, 3)) + 1);
  return year === undefined ? { monthDay: [number, day] } : { days: dayOf(year, number, day) };
}

function withDay(days: readonly number[], time: Parts | undefined): Parts | undefined {
  return time === undefined ? undefined : { ...time, days };
}

/**
 * Parses a time of day from its hour, minute, second, fraction, and "a" or "p" for a.m. or p.m. As in Postgres, 24:00
 * rolls over to the next day, and second 60 to the next minute.
 */
function clock([hour, minute, second = '0', fraction, half]: Groups): Parts | undefined {
  const [hours, minutes, seconds] = [Number(hour), Number(minute), Number(second)];
  if (minutes > 59 || seconds > 60 || hours > 24 || (hours === 24 && minutes + seconds > 0)) return undefined;
  if (half !== undefined && (hours < 1 || hours > 12)) return undefined;
  const hoursOfDay = half === undefined ? hours : (hours % 12) + (half === 'p' ? 12 : 0);
  return { clocksUs: [((hoursOfDay * 60 + minutes) * 60 + seconds) * SECOND_US + microseconds(fraction)] };
}

function microseconds(fraction = ''): number {
  return Number(fraction.slice(0, 6).padEnd(6, '0'));
}

/**
 * Builds a time zone with a fixed UTC offset from a sign, hours, minutes and seconds. Returns a list of that one zone,
 * or an empty list if the offset is invalid.
 */
function offsetZone([sign, hours, minutes = '0', seconds = '0']: Groups): readonly TimeZone[] {
  if (Number(hours) > 23 || Number(minutes) > 59 || Number(seconds) > 59) return [];
  const sizeUs = ((Number(hours) * 60 + Number(minutes)) * 60 + Number(seconds)) * SECOND_US;
  return [{ name: '', offsetUs: sign === '-' ? -sizeUs : sizeUs }];
}

/** Parses a relative time. Days are calendar days, which do not always have 24 hours. Smaller units are exact. */
function ago(text: string): Parts {
  let [days, restUs] = [0, 0];
  for (const [, count, unit] of text.matchAll(new RegExp(AMOUNT, 'g'))) {
    const word = NUMBERS.indexOf(count!) + 1;
    const number = count!.startsWith('half') ? 0.5 : count!.startsWith('a') ? 1 : word > 0 ? word : Number(count);
    const sizeUs = Math.round(number * UNITS_US[unit![0] as keyof typeof UNITS_US]);
    const wholeDays = /^[dw]/.test(unit!) ? Math.floor(sizeUs / DAY_US) : 0;
    days += wholeDays;
    restUs += sizeUs - wholeDays * DAY_US;
  }
  return { ...(days === 0 ? {} : { daysAgo: days }), agoUs: restUs };
}
