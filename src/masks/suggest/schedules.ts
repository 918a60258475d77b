/**
 * Recognizes when an application does something: cron expressions, their fields, and time zones. A pattern has the same
 * meaning in JavaScript and in Postgres.
 */
import * as names from '../core/column-names.ts';
import { shareOf } from './sampled-values.ts';
import type { Subject } from './subject.ts';

const DAYS_AND_MONTHS = `sun(day)? mon(day)? tue(sday)? wed(nesday)? thu(rsday)? fri(day)? sat(urday)? jan feb mar apr
  may jun jul aug sep oct nov dec`.split(/\s+/);
const spellingsOf = (name: string): string[] => [name, name.toUpperCase(), name[0]!.toUpperCase() + name.slice(1)];
const VALUE = `([0-9]{1,2}|${DAYS_AND_MONTHS.flatMap(spellingsOf).join('|')})`;
const ITEM = `([*?H]|LW?|${VALUE}(-${VALUE}|[LW]|#[1-5])?)(/[0-9]{1,2})?`;
const FIELD = `${ITEM}(,${ITEM})*`;
const CRON_FIELD = `^${FIELD}$`;
/** A wildcard is required, because a telephone number can consist of five pairs of digits. */
const CRON = `^(@(reboot|hourly|daily|midnight|weekly|monthly|yearly|annually)|(?=.*[*?])(${FIELD}( +|$)){5,7})$`;
const UNIT = names.ending('second minute hour day dow dom week weekday month year');
const VALUE_LENGTH_MAX = 200;

const AREAS = 'Africa|America|Antarctica|Arctic|Asia|Atlantic|Australia|Brazil|Canada|Etc|Europe|Indian|Pacific|US';
const ZONES = 'UTC|GMT|[CEMW]ET|[EHM]ST|[CEMP]ST[5-8][CEMP]DT|[+-][01][0-9]:[0-5][05]';
export const TIME_ZONE = `^(${ZONES}|(${AREAS})/[A-Za-z0-9_/+-]+)$`;

/** Matches recurrence rules and durations, which can describe a birthday or an age, and so are never kept. */
const RECURRENCE = /^(RRULE:|DTSTART[:;]|FREQ=|R\d*\/P|@every |(cron|rate)\(|PT?\d+[YMWDHS][\dTMDHS]*$)/;

/** Returns the pattern of the column's cron expressions or cron fields, or undefined if it has neither. */
export function cronPatternOf({ words, values, role, cellsWhere }: Subject): string | undefined {
  const fits = (pattern: string): boolean => {
    const expression = new RegExp(pattern);
    return shareOf(values, (value) => value.length <= VALUE_LENGTH_MAX && expression.test(value)) >= 0.5;
  };
  if (fits(CRON)) return CRON;
  // A field can be a plain number in every row. Another field of the table then has the wildcards.
  const hasWildcard = () => role.columns.some((other) => cellsWhere(other, /^\*(\/\d+)?$/).length > 0);
  const isField = UNIT.test(words) || values.some((value) => /^\*\/\d+$/.test(value));
  return isField && fits(CRON_FIELD) && hasWildcard() ? CRON_FIELD : undefined;
}

export function isRecurrence(value: string): boolean {
  return RECURRENCE.test(value);
}

/** Returns true for a name of the time zone database that has an area, such as `Asia/Tokyo`. */
export function isTimeZone(value: string): boolean {
  try {
    return /^[A-Z]\w+\//.test(value) && new Intl.DateTimeFormat('en', { timeZone: value }).format(0) !== '';
  } catch {
    return false;
  }
}
