/**
 * Formats rows as CSV or tab-separated text. In output for spreadsheets, text that looks like a formula gets a leading
 * apostrophe, so that it is not evaluated.
 */
import { stringify } from 'csv-stringify/browser/esm/sync';

type Row = readonly (string | null)[];

/**
 * Matches text that a spreadsheet may evaluate. Some spreadsheets skip leading spaces, and some accept full-width
 * signs.
 */
const FORMULA = /^(?:[\t\r\n]|\s*[=+\-@＝＋－＠])/;
/** Matches a negative integer, numeric, float or money value as Postgres prints it. */
const NEGATIVE_NUMBER = /^-(?:\d+(?:\.\d+)?(?:e[+-]?\d+)?|\$[\d,]+\.\d+)$/i;
/** Matches the values that COPY would read as NULL, or as the end of the data, if they had no quotes. */
const RESERVED = /^(?:\\\.)?$/;

/**
 * Formats CSV for spreadsheets. Values that contain semicolons or tabs are quoted too, because some spreadsheet
 * programs treat those as separators.
 */
export function toCsv(columns: readonly string[], rows: readonly Row[]): string {
  return stringify([columns, ...rows], { quoted_match: [RESERVED, /[;\t]/], cast: { string: withoutFormula } });
}

/** Formats CSV as `COPY … CSV HEADER` does: NULL is an empty field, and an empty string is `""`. */
export function toExactCsv(columns: readonly string[], rows: readonly Row[]): string {
  return stringify([columns, ...rows], { quoted_match: RESERVED });
}

/** Formats tab-separated text for pasting into a spreadsheet. */
export function toTabs(columns: readonly string[], rows: readonly Row[]): string {
  return [columns, ...rows].map((row) => row.map((value) => tabValue(value ?? '')).join('\t')).join('\n');
}

/**
 * Formats a value for tab-separated text. A value that starts with a quote is quoted again, because a spreadsheet
 * strips the quotes from pasted text and would evaluate `"=1"` as a formula.
 */
function tabValue(value: string): string {
  const line = withoutFormula(value).replaceAll(/[\t\r\n]+/g, ' ');
  return /^\s*"/.test(line) ? `"${line.replaceAll('"', '""')}"` : line;
}

function withoutFormula(value: string): string {
  return FORMULA.test(value) && !NEGATIVE_NUMBER.test(value) ? `'${value}` : value;
}
