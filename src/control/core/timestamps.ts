/**
 * Formats times for the API as RFC 3339 text in UTC; base/time-parser.ts parses them. Points in history use
 * microseconds since 1970, like Postgres' commit times. Metadata rows use milliseconds.
 */

/** Formats a time with three fractional digits, or with six if it is not a whole millisecond. */
export function formatTimestampUs(timestampUs: number): string {
  const text = new Date(Math.floor(timestampUs / 1000)).toISOString();
  const rest = timestampUs % 1000;
  return rest === 0 ? text : `${text.slice(0, -1)}${String(rest).padStart(3, '0')}Z`;
}

export function formatTimestampMs(timestampMs: number): string {
  return new Date(timestampMs).toISOString();
}
