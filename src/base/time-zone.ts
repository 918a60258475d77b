/**
 * Time zones: names from Node's tz database, fixed offsets, and common abbreviations. A local time is represented as
 * the microseconds since 1970 at which a UTC clock would show the same time.
 */
export interface TimeZone {
  /** The zone's display name. Empty for an unnamed offset. */
  readonly name: string;
  /**
   * The time zone's fixed offset east of UTC, in microseconds. Absent for a named zone whose offset is looked up in the
   * tz database.
   */
  readonly offsetUs?: number;
}

const HOUR_US = 3_600_000_000;
const DAY_US = 24 * HOUR_US;

/**
 * Each abbreviation's offset in hours east of UTC, as in Postgres. An ambiguous abbreviation has one offset per region.
 */
const ABBREVIATIONS: Readonly<Record<string, number | Readonly<Record<string, number>>>> = {
  ...{ z: 0, ut: 0, utc: 0, gmt: 0, wet: 0, west: 1, cet: 1, cest: 2, eet: 2, eest: 3, msk: 3, sast: 2 },
  ...{ est: -5, edt: -4, cdt: -5, mst: -7, mdt: -6, pst: -8, pdt: -7, akst: -9, akdt: -8, hst: -10 },
  ...{ pkt: 5, hkt: 8, jst: 9, kst: 9, awst: 8, acst: 9.5, acdt: 10.5, aest: 10, aedt: 11, nzst: 12, nzdt: 13 },
  ast: { 'the Atlantic': -4, Arabia: 3 },
  bst: { Britain: 1, Bangladesh: 6 },
  cst: { 'North America': -6, China: 8, Cuba: -5 },
  ist: { India: 5.5, Israel: 2, Ireland: 1 },
};

/** Returns the machine's time zone, or the one that `TZ` sets. */
export function machineTimeZone(): TimeZone {
  return { name: new Intl.DateTimeFormat().resolvedOptions().timeZone };
}

/**
 * Returns every zone that a name (`Europe/Berlin`) or an abbreviation (`CET`) may mean, ignoring case. Returns none for
 * an unknown name.
 */
export function timeZonesNamed(text: string): readonly TimeZone[] {
  const known = Object.hasOwn(ABBREVIATIONS, text.toLowerCase()) ? ABBREVIATIONS[text.toLowerCase()] : undefined;
  if (typeof known === 'number') {
    return [{ name: known === 0 ? 'UTC' : text.toUpperCase(), offsetUs: known * HOUR_US }];
  }
  if (known !== undefined) return Object.entries(known).map(([name, hours]) => ({ name, offsetUs: hours * HOUR_US }));
  // Pass only names such as `Europe/Berlin` to Node. For an abbreviation, Node would guess one zone, such as India for
  // IST.
  if (!text.includes('/')) return [];
  try {
    return [{ name: formatOf(text).resolvedOptions().timeZone }];
  } catch {
    return [];
  }
}

/** Returns the zone's offset from UTC at the given time. */
export function offsetUsAt(zone: TimeZone, timeUs: number): number {
  if (zone.offsetUs !== undefined) return zone.offsetUs;
  const text = formatOf(zone.name).format(Math.floor(timeUs / 1000));
  const [, sign, hours, minutes, seconds] = /GMT([+-])(\d\d):(\d\d)(?::(\d\d))?$/.exec(text) ?? [];
  const offsetS = Number(hours ?? 0) * 3600 + Number(minutes ?? 0) * 60 + Number(seconds ?? 0);
  return (sign === '-' ? -offsetS : offsetS) * 1_000_000;
}

/**
 * Returns the instants at which a zone's clocks show a local time. There are two if the clocks were set back across
 * that time. If the clocks skipped it, returns its interpretations under the offsets before and after the change.
 */
export function momentsOf(zone: TimeZone, clockUs: number): readonly number[] {
  const offsets = [...new Set([clockUs - DAY_US, clockUs + DAY_US].map((timeUs) => offsetUsAt(zone, timeUs)))];
  const moments = offsets.map((offsetUs) => clockUs - offsetUs);
  const shown = moments.filter((timeUs) => timeUs + offsetUsAt(zone, timeUs) === clockUs);
  return (shown.length > 0 ? shown : moments).toSorted((a, b) => a - b);
}

function formatOf(name: string): Intl.DateTimeFormat {
  return new Intl.DateTimeFormat('en-US', { timeZone: name, timeZoneName: 'longOffset' });
}
