/** Converts a log line to a JSON object for `strata logs --output json`. */
import { parseLogLine } from '../../base/log-line.ts';

/**
 * Matches a Postgres log line: the `log_line_prefix` of compute/process/settings.ts (in UTC), the severity and the
 * message. User and database names may contain spaces.
 */
const POSTGRES_LINE =
  /^(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d\.\d{3}) UTC \[(\d+)\] (?:(.*?)@(.*?) )??([A-Z]+\d?): {2}(.*)$/s;

/**
 * Lines from Strata's processes are already JSON. A Postgres line is converted to use the same `time` and `msg` fields.
 * A continuation line gets only `msg`.
 */
export function jsonLogLine(line: string): string {
  if (parseLogLine(line) !== undefined) return line;
  const match = POSTGRES_LINE.exec(line);
  if (match === null) return JSON.stringify({ msg: line });
  const [, day, time, pid, user, database, severity, msg] = match;
  return JSON.stringify({ time: Date.parse(`${day}T${time}Z`), pid: Number(pid), user, database, severity, msg });
}
