/** Formats JSON log lines (log.ts) for people to read. */
const LEVELS: Readonly<Record<number, string>> = {
  10: 'TRACE',
  20: 'DEBUG',
  30: 'INFO',
  40: 'WARN',
  50: 'ERROR',
  60: 'FATAL',
};
/**
 * Fields of a JSON log line that the readable format does not print as `name=value`. Each is either shown at the start
 * of the line, implied by the log file's name, or of no use to a reader.
 */
const LEFT_OUT = new Set(['level', 'time', 'pid', 'hostname', 'name', 'msg']);

/** Formats a JSON log line. A Postgres log line is returned unchanged. */
export function readableLogLine(line: string): string {
  const entry = parseLogLine(line);
  if (entry === undefined) return line;
  const { time, level, msg } = entry;
  const fields = Object.entries(entry).filter(([name]) => !LEFT_OUT.has(name));
  const words = fields.map(([name, value]) => {
    return `${name}=${typeof value === 'string' && /^\S+$/.test(value) ? value : JSON.stringify(value)}`;
  });
  return [new Date(Number(time)).toISOString(), LEVELS[Number(level)] ?? '', String(msg), ...words].join(' ');
}

/** Parses a JSON log line. Returns undefined for a Postgres log line. */
export function parseLogLine(line: string): Record<string, unknown> | undefined {
  try {
    const entry = JSON.parse(line) as unknown;
    return typeof entry === 'object' && entry !== null && 'time' in entry ? { ...entry } : undefined;
  } catch {
    return undefined;
  }
}

/** Masks passwords of the forms `PASSWORD 'secret'`, `password=secret` and `postgres://user:secret@host`. */
export function withoutPassword(line: string): string {
  return line
    .replace(/(\bpassword\s+)(?:[eu]&?)?(?:'(?:[^'\\]|''|\\.)*'?|\$(\w*)\$.*?(?:\$\2\$|$))/gi, "$1'…'")
    .replace(/(\bpassword\s*=\s*)(?:'[^']*'?|[^\s'"&]+)/gi, '$1…')
    .replace(/(\b\w+:\/\/[^\s:/@]*:)[^\s@/]+@/g, '$1…@');
}
