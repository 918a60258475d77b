/**
 * Computes when a schedule of pg_cron is due, as entry.c and ShouldRunTask in pg_cron.c do. The syntax is Vixie cron's,
 * with `$` for the last day of the month. A text that is not understood counts as due every minute, because a needless
 * wake is better than a missed job.
 */

const [MINUTE_MS, DAY_MS] = [60_000, 86_400_000];
/** The 29th of February falls on each day of the week within 40 years. */
const SEARCHED_DAYS = 41 * 366;
const LONGEST_MONTHS = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const MONTHS = 'jan feb mar apr may jun jul aug sep oct nov dec'.split(' ');
const WEEKDAYS = 'sun mon tue wed thu fri sat'.split(' ');
const SHORTHANDS: ReadonlyMap<string, string> = new Map([
  ['@yearly', '0 0 1 1 *'],
  ['@annually', '0 0 1 1 *'],
  ['@monthly', '0 0 1 * *'],
  ['@weekly', '0 0 * * 0'],
  ['@daily', '0 0 * * *'],
  ['@midnight', '0 0 * * *'],
  ['@hourly', '0 * * * *'],
]);

/** Returns true for a schedule such as `10 seconds`, which counts from the job's last run. */
export function isInterval(schedule: string): boolean {
  return /^\s*\+?\d+\s*seconds?\s*$/i.test(schedule);
}

/**
 * Returns the first minute after `afterMs` at which the schedule is due, or Infinity. Both times are local: they are
 * the times at which a UTC clock shows what the scheduler's clock does.
 */
export function nextRunMs(schedule: string, afterMs: number): number {
  const words = schedule.trim().split(/\s+/);
  if (words[0] === '@reboot' || words[0] === '@restart') return Infinity;
  const [minute = '', hour = '', day = '', month = '', weekday = ''] = SHORTHANDS.get(words[0]!)?.split(' ') ?? words;
  const [minutes, hours] = [valuesOf(minute, 0, 59), valuesOf(hour, 0, 23)];
  const days = day === '$' ? [] : valuesOf(day, 1, 31);
  const [months, weekdays] = [valuesOf(month, 1, 12, MONTHS), valuesOf(weekday, 0, 7, WEEKDAYS)?.map((n) => n % 7)];
  if (!minutes || !hours || !days || !months || !weekdays) return floor(afterMs, MINUTE_MS) + MINUTE_MS;
  const timesMs = hours.flatMap((h) => minutes.map((m) => (h * 60 + m) * MINUTE_MS));
  const needsBoth = day.startsWith('*') || weekday.startsWith('*');
  const hasDay = day === '$' || months.some((each) => days.some((n) => n <= LONGEST_MONTHS[each - 1]!));
  const hasWeekday = weekdays.length > 0;
  // Avoid the whole search for a schedule that never matches.
  if (timesMs.length === 0 || months.length === 0 || !(needsBoth ? hasDay && hasWeekday : hasDay || hasWeekday))
    return Infinity;
  const firstMs = floor(afterMs, DAY_MS);
  for (let dayMs = firstMs; dayMs < firstMs + SEARCHED_DAYS * DAY_MS; dayMs += DAY_MS) {
    const date = new Date(dayMs);
    if (!months.includes(date.getUTCMonth() + 1)) {
      // Skip to the month's last day.
      dayMs = date.setUTCMonth(date.getUTCMonth() + 1, 0);
      continue;
    }
    const isDay = day === '$' ? new Date(dayMs + DAY_MS).getUTCDate() === 1 : days.includes(date.getUTCDate());
    const isWeekday = weekdays.includes(date.getUTCDay());
    if (!(needsBoth ? isDay && isWeekday : isDay || isWeekday)) continue;
    const timeMs = timesMs.find((each) => dayMs + each > afterMs);
    if (timeMs !== undefined) return dayMs + timeMs;
  }
  return Infinity;
}

/** Returns the values of a field in ascending order, or undefined if it is not understood. */
function valuesOf(field: string, low: number, high: number, names: readonly string[] = []): number[] | undefined {
  const numberOf = (text: string): number => (names.includes(text) ? low + names.indexOf(text) : Number(text));
  const values = new Set<number>();
  for (const range of field.toLowerCase().split(',')) {
    const match = /^(?:\*|(\d+|[a-z]+)(?:-(\d+|[a-z]+))?)(?:\/(\d+))?$/.exec(range);
    if (match === null) return undefined;
    const [, from, to = from, step = '1'] = match;
    const [first, last] = from === undefined ? [low, high] : [numberOf(from), numberOf(to!)];
    if (!(first >= low && last <= high && Number(step) > 0)) return undefined;
    for (let value = first; value <= last; value += Number(step)) values.add(value);
  }
  return [...values].sort((a, b) => a - b);
}

function floor(timeMs: number, unitMs: number): number {
  return Math.floor(timeMs / unitMs) * unitMs;
}
