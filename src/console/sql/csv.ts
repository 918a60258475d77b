/**
 * Formats rows as CSV or tab-separated text. In output for spreadsheets, text that looks like a formula gets a leading
 * apostrophe, so that it is not evaluated.
 */
type Row = readonly (string | null)[];

/**
 * Matches text that a spreadsheet may evaluate. Some spreadsheets skip leading spaces, and some accept full-width
 * signs.
 */
const FORMULA = /^(?:[\t\r\n]|\s*[=+\-@＝＋－＠])/;
/** Matches a negative integer, numeric, float or money value as Postgres prints it. */
const NEGATIVE_NUMBER = /^-(?:\d+(?:\.\d+)?(?:e[+-]?\d+)?|\$[\d,]+\.\d+)$/i;

/**
 * Formats CSV for spreadsheets. Values that contain semicolons or tabs are quoted too, because some spreadsheet
 * programs treat those as separators.
 */
export function toCsv(columns: readonly string[], rows: readonly Row[]): string {
  return csvLines([columns, ...rows], (value) => csvValue(withoutFormula(value), /[",\r\n;\t]/));
}

/** Formats CSV as `COPY … CSV HEADER` does: NULL is an empty field, and an empty string is `""`. */
export function toExactCsv(columns: readonly string[], rows: readonly Row[]): string {
  return csvLines([columns, ...rows], (value) => csvValue(value, /[",\r\n]/));
}

/** Formats tab-separated text for pasting into a spreadsheet. */
export function toTabs(columns: readonly string[], rows: readonly Row[]): string {
  return [columns, ...rows].map((row) => row.map((value) => tabValue(value ?? '')).join('\t')).join('\n');
}

function csvLines(rows: readonly Row[], format: (value: string) => string): string {
  return rows.map((row) => `${row.map((value) => (value === null ? '' : format(value))).join(',')}\n`).join('');
}

function csvValue(value: string, special: RegExp): string {
  return value === '' || special.test(value) || value === String.raw`\.` ? quote(value) : value;
}

/**
 * Formats a value for tab-separated text. A value that starts with a quote is quoted again, because a spreadsheet
 * strips the quotes from pasted text and would evaluate `"=1"` as a formula.
 */
function tabValue(value: string): string {
  const line = withoutFormula(value).replaceAll(/[\t\r\n]+/g, ' ');
  return /^\s*"/.test(line) ? quote(line) : line;
}

function withoutFormula(value: string): string {
  return FORMULA.test(value) && !NEGATIVE_NUMBER.test(value) ? `'${value}` : value;
}

function quote(value: string): string {
  return `"${value.replaceAll('"', '""')}"`;
}
