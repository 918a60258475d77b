/** Formats tables, sizes and relative times for display. */
const SECOND_MS = 1000;
const UNITS: readonly (readonly [name: string, sizeMs: number])[] = [
  ['day', 24 * 3600 * SECOND_MS],
  ['hour', 3600 * SECOND_MS],
  ['minute', 60 * SECOND_MS],
  ['second', SECOND_MS],
];

/** Formats a table whose columns are as wide as their widest cell. Without rows, returns only the header. */
export function formatTable(header: readonly string[], rows: readonly (readonly string[])[]): string {
  const widths = header.map((title, column) => Math.max(title.length, ...rows.map((row) => row[column]?.length ?? 0)));
  const line = (cells: readonly string[]) =>
    cells
      .map((cell, column) => cell.padEnd(widths[column] ?? 0))
      .join('  ')
      .trimEnd();
  return [line(header), ...rows.map(line)].join('\n');
}

/** Formats a count with its noun, for example "1 table" or "2 tables". */
export function formatCount(count: number, singular: string, plural = `${singular}s`): string {
  return `${count} ${count === 1 ? singular : plural}`;
}

/** Formats one name and value per line. */
export function formatFields(fields: readonly (readonly [name: string, value: string])[]): string {
  const width = Math.max(...fields.map(([name]) => name.length));
  return fields.map(([name, value]) => `${name.padEnd(width)}  ${value}`).join('\n');
}

/**
 * Builds the output line that tells the user which logical replication subscriptions were disabled in a copied
 * database. The line is a name and value pair for `formatFields`. Returns an empty list if none were disabled.
 */
export function subscriptionFields(
  names: readonly string[] | undefined,
  original: string,
): (readonly [name: string, value: string])[] {
  if (names === undefined || names.length === 0) return [];
  return [['subscriptions', `disabled here, because ${original} still uses them: ${names.join(', ')}`]];
}

/** Formats a duration such as `3 minutes`, `1 hour` or `less than a second`. */
export function formatDuration(durationMs: number): string {
  for (const [name, sizeMs] of UNITS) {
    const count = Math.floor(durationMs / sizeMs);
    if (count >= 1) return `${count} ${name}${count === 1 ? '' : 's'}`;
  }
  return 'less than a second';
}

/**
 * Formats an age such as `3 minutes ago`. Returns `just now` for less than a second, or for a future time caused by
 * clock skew.
 */
export function formatAgo(timestamp: string | undefined, nowMs: number): string {
  if (timestamp === undefined) return '-';
  const ageMs = nowMs - Date.parse(timestamp);
  return ageMs < SECOND_MS ? 'just now' : `${formatDuration(ageMs)} ago`;
}

/**
 * Formats a size with about three significant digits: `512 B`, `1.50 MB`, `4 GB`. Units are powers of 1024, as in
 * Postgres and in Strata's size options, so a size is shown as it was configured.
 */
export function formatBytes(bytes: number): string {
  const units = ['B', 'kB', 'MB', 'GB', 'TB', 'PB'];
  let value = bytes;
  let unit = 0;
  while (value >= 1023.5 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }
  const digits = unit === 0 || value >= 99.95 ? 0 : value >= 9.995 ? 1 : 2;
  return `${value.toFixed(digits).replace(/\.0+$/, '')} ${units[unit]}`;
}

/** Quotes a word for a POSIX shell if necessary. */
export function quoteForShell(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", String.raw`'\''`)}'`;
}

/** The progress of a job that copies data. */
export interface ByteProgress {
  readonly doneBytes: number;
  readonly totalBytes: number;
}

export function formatProgress(progress: ByteProgress): string {
  return `${formatBytes(progress.doneBytes)} of ${formatBytes(progress.totalBytes)}`;
}
