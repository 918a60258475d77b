/** Parses a point in a branch's history from user input. A point is an LSN or a time. */
import { StrataError } from '../../base/errors.ts';
import { formatWithOffset, formatWrittenTime, readerHere, readTime, TIME_FORMS } from '../../base/time-parser.ts';
import type { CliContext } from './context.ts';
import { CliError } from '../../base/cli-error.ts';

/** Help text that lists the ways to specify a point in a branch's history. */
export const POINT_FORMS = `an LSN (0/16B3748) or a time (${TIME_FORMS})`;

export interface RequestedPoint {
  /**
   * Whether the point in history is an LSN or a time. The value is also the name of the API parameter, sometimes after
   * a prefix such as `parent_`.
   */
  readonly kind: 'lsn' | 'timestamp';
  /** The LSN or timestamp in the API's format. */
  readonly value: string;
  /**
   * The time that the user entered, formatted as the CLI understood it, with its time zone. Text output always shows
   * it, so that the user can spot a misreading.
   */
  readonly shownTime?: string;
}

const LSN = /^[\s'"]*([0-9A-F]{1,8}\/[0-9A-F]{1,8})[\s'"]*$/i;

/** Parses an LSN or a time. `what` names the option or argument in error messages. */
export function parsePoint(text: string, { now }: Pick<CliContext, 'now'>, what = '--at'): RequestedPoint {
  const lsn = LSN.exec(text)?.[1];
  if (lsn !== undefined) return { kind: 'lsn', value: lsn };
  try {
    const time = readTime(text, readerHere(now()));
    return { kind: 'timestamp', value: formatWithOffset(time), shownTime: formatWrittenTime(time) };
  } catch (error) {
    if (!(error instanceof StrataError)) throw error;
    throw new CliError(`${what} ${error.message}; an LSN (0/16B3748) is also accepted`, 2, { cause: error });
  }
}

/**
 * Parses a time, such as an expiration time, into the API's format. Does not accept an LSN. `what` names the option in
 * error messages.
 */
export function parseTime(text: string, { now }: Pick<CliContext, 'now'>, what: string): string {
  try {
    return formatWithOffset(readTime(text, readerHere(now())));
  } catch (error) {
    if (!(error instanceof StrataError)) throw error;
    throw new CliError(`${what} ${error.message}`, 2, { cause: error });
  }
}

/**
 * Returns a name and value that show the user how a time argument was parsed. Returns an empty list if `point` is an
 * LSN or undefined.
 */
export function timeFields(
  point: RequestedPoint | undefined,
  name = 'time',
): (readonly [name: string, value: string])[] {
  return point?.shownTime === undefined ? [] : [[name, point.shownTime]];
}
