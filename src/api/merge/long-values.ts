/**
 * Bounds the memory that wide rows take. A row that must be copied has a size limit. A value that is only shown or
 * compared is abbreviated: its start is followed by its size and a hash, so different values stay different.
 */
import { StrataError } from '../../base/errors.ts';
import { formatBytes } from '../../base/format.ts';
import { tunable } from '../../base/process/tunable.ts';
import { digestOf } from '../../postgres/sql-text.ts';
import { ABBREVIATION_MARK } from './abbreviation-mark.ts';

/** The largest row, in Postgres' text format, that a merge, a patch or a masked copy reads. */
export const ROW_BYTES_MAX = tunable('ROW_BYTES', 64 * 1024 * 1024);
/** The length after which a shown value is abbreviated, and that length once a result has used up its room. */
export const SHOWN_LENGTH_MAX = 100_000;
export const SHOWN_LENGTH_MIN = 250;

const SHOWN_CHARACTERS_MAX = 8 * 1024 * 1024;
const MARK_LENGTH_MAX = 64;

/** The room for values in one result. */
export class ShownValues {
  #characters = 0;

  /** The length after which the values of the next row are abbreviated. */
  get length(): number {
    return this.#characters < SHOWN_CHARACTERS_MAX ? SHOWN_LENGTH_MAX : SHOWN_LENGTH_MIN;
  }

  count(value: string | null | undefined): void {
    if (value != null && value.length > SHOWN_LENGTH_MIN) this.#characters += value.length;
  }
}

/** A value that is already abbreviated keeps its size and hash. */
export function abbreviated<T extends string | null>(value: T, length: number): T | string {
  if (value === null || value.length <= length) return value;
  const mark =
    value.length <= SHOWN_LENGTH_MAX + MARK_LENGTH_MAX && ABBREVIATION_MARK.exec(value.slice(-MARK_LENGTH_MAX))?.[0];
  if (mark) return startOf(value, Math.min(length, value.length - mark.length)) + mark;
  return startOf(value, length) + markOf(Buffer.byteLength(value), digestOf(value));
}

export function markOf(sizeBytes: number, digest: string): string {
  return `… (${sizeBytes} bytes, hash ${digest})`;
}

/** Returns a copy of the first `length` characters. A slice would keep the whole string in memory. */
export function startOf(value: string, length: number): string {
  return value.length <= length ? value : Buffer.from(value.slice(0, length)).toString();
}

/** `row` says which row of the table is meant, and `hint` what the user can do. */
export function rowTooLarge(table: string, row: string, hint: string): StrataError {
  const limit = `the limit of ${formatBytes(ROW_BYTES_MAX)} for a row as text, in which bytea counts twice`;
  return new StrataError('conflict', `the row of ${table} with ${row} exceeds ${limit}: ${hint}`);
}
