/**
 * Finds the rows in COPY's text and CSV formats.
 *
 * Postgres takes the line terminator from the first line, and rejects lines that end differently. Each shard sees a
 * different first line, so this module does that check itself.
 *
 * The end-of-data marker `\.` is handled as follows:
 * - Text format, alone on a line: it ends the data in all Postgres versions.
 * - Text format, after other data: it ends the data only before version 18, so this module rejects it.
 * - CSV, alone on a line: it ends the data before version 18, and is an ordinary row from 18 on. If it is the last
 *   line, it is routed like a row, which is correct for all versions. Any data after it is rejected.
 */
import { Rejection } from '../rejection.ts';
import { ALL_SHARDS, type Batch, FIRST_SHARD, type RowReader } from './batch.ts';
import type { CopyFormat } from './format.ts';
import { BACKSLASH, KeyField } from './key-field.ts';
import type { KeyShards } from './key-shards.ts';

const LF = 0x0a;
const CR = 0x0d;
const PERIOD = 0x2e;

export class LineReader implements RowReader {
  line = 1;
  readonly #format: CopyFormat;
  readonly #isCsv: boolean;
  readonly #key: KeyField;
  /** Lookup table with 1 for each byte value that can affect where a line ends. */
  readonly #special = new Uint8Array(256);
  #terminator: '\n' | '\r' | '\r\n' | undefined;
  #isHeader: boolean;
  #isAfterMarker = false;
  /**
   * Bytes of the incomplete line that were already scanned. The following fields hold the scanner's state at that
   * point.
   */
  #scanned = 0;
  #inQuotes = false;

  constructor(format: CopyFormat, shards: KeyShards) {
    this.#format = format;
    this.#isCsv = format.kind === 'csv';
    this.#key = new KeyField(format, shards);
    this.#isHeader = format.hasHeader;
    for (const byte of [LF, CR, ...(this.#isCsv ? [format.quote, format.escape] : [BACKSLASH])])
      this.#special[byte] = 1;
  }

  read(data: Buffer, isLast: boolean, batch: Batch): number {
    let start = 0;
    while (start < data.length) {
      if (this.#isAfterMarker) {
        if (this.#isCsv) throw new Rejection('ST-S011', 'CSV data after a line with only \\. is not supported');
        return data.length;
      }
      const end = this.#lineEnd(data, start, isLast);
      if (end < 0) break;
      const next = end === data.length ? end : end + this.#terminatorLength(data, end);
      this.#isAfterMarker = end - start === 2 && data[start] === BACKSLASH && data[start + 1] === PERIOD && next > end;
      batch.add(this.#shardOf(data, start, end), next);
      this.#isHeader = false;
      this.#scanned = 0;
      this.line++;
      start = next;
    }
    return start;
  }

  #shardOf(data: Buffer, start: number, end: number): number {
    if (this.#isHeader || (this.#isAfterMarker && !this.#isCsv)) return ALL_SHARDS;
    try {
      return this.#key.shardOf(data, start, end);
    } catch (error) {
      if (this.#isAfterMarker && error instanceof Rejection && error.code === 'ST-S010') return FIRST_SHARD;
      throw error;
    }
  }

  /**
   * Returns the offset of the line terminator, or the end of the data for the last line. Returns -1 if more data is
   * needed.
   */
  #lineEnd(data: Buffer, start: number, isLast: boolean): number {
    const { quote, escape } = this.#format;
    const special = this.#special;
    const { length } = data;
    let at = start + this.#scanned;
    for (; ; at++) {
      while (at < length && special[data[at]!] === 0) at++;
      if (at >= length) break;
      const byte = data[at]!;
      if (byte === LF && !this.#inQuotes) return at;
      // Wait for more data, because this byte's meaning can depend on the next one.
      if (at + 1 === length && !isLast) break;
      if (this.#inQuotes) {
        if (byte === escape && at + 1 < length && (data[at + 1] === quote || data[at + 1] === escape)) at++;
        else if (byte === quote) this.#inQuotes = false;
        else if (byte === (this.#terminator === '\n' ? LF : CR)) this.line++;
      } else if (byte === CR) {
        return at;
      } else if (this.#isCsv) {
        this.#inQuotes = byte === quote;
      } else if (at + 1 < length) {
        if (data[at + 1] === PERIOD) {
          if (at + 2 === length && !isLast) break;
          if (at > start || (data[at + 2] !== LF && data[at + 2] !== CR)) {
            throw new Rejection('ST-S011', 'the end-of-data marker \\. is not alone on a complete line');
          }
        }
        at++;
      }
    }
    this.#scanned = at - start;
    return isLast ? length : -1;
  }

  #terminatorLength(data: Buffer, at: number): number {
    const isPair = this.#terminator !== '\r' && at + 1 < data.length && data[at + 1] === LF;
    const found = data[at] === LF ? '\n' : isPair ? '\r\n' : '\r';
    this.#terminator ??= found;
    if (found !== this.#terminator) {
      const expected = JSON.stringify(this.#terminator);
      throw new Rejection(
        'ST-S013',
        `the line ends with ${JSON.stringify(found)}, but the first line with ${expected}`,
      );
    }
    return found.length;
  }
}
