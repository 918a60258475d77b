/** Finds and decodes the shard key in one line of COPY's text or CSV format. */
import { Rejection } from '../rejection.ts';
import { FIRST_SHARD } from './batch.ts';
import type { CopyFormat } from './format.ts';
import type { KeyShards } from './key-shards.ts';

export const BACKSLASH = 0x5c;
const CONTROL_ESCAPES = new Map(
  Object.entries({ b: 8, t: 9, n: 10, v: 11, f: 12, r: 13 }).map(([letter, byte]) => [letter.charCodeAt(0), byte]),
);

export class KeyField {
  readonly #format: CopyFormat;
  readonly #shards: KeyShards;
  readonly #null: Buffer;
  readonly #default: Buffer | undefined;
  #decoded = Buffer.allocUnsafe(256);

  constructor(format: CopyFormat, shards: KeyShards) {
    this.#format = format;
    this.#shards = shards;
    this.#null = Buffer.from(format.nullMarker);
    this.#default = format.defaultMarker === null ? undefined : Buffer.from(format.defaultMarker);
  }

  /** Returns the index of the shard that must get one line of COPY data. `lineEnd` excludes the line terminator. */
  shardOf(data: Buffer, start: number, lineEnd: number): number {
    const { kind, keyIndex, forceNull, forceNotNull } = this.#format;
    const isCsv = kind === 'csv';
    let end = start - 1;
    for (let index = 0; index <= keyIndex; index++) {
      if (end >= lineEnd) return FIRST_SHARD;
      start = end + 1;
      end = isCsv ? this.#csvEnd(data, start, lineEnd) : this.#textEnd(data, start, lineEnd);
    }
    if (end > lineEnd) {
      // The field is unterminated. In CSV, the data ends within quotes, which is an error. In the text format, it ends
      // with a backslash, which Postgres drops.
      if (isCsv) return FIRST_SHARD;
      end = lineEnd - 1;
    }
    if (matches(this.#null, data, start, end))
      return forceNotNull ? this.#shards.shardOf(data, start, end) : FIRST_SHARD;
    if (this.#default !== undefined && matches(this.#default, data, start, end)) {
      throw new Rejection('ST-S003', 'the shard key is the DEFAULT marker');
    }
    if (!includes(isCsv ? this.#format.quote : BACKSLASH, data, start, end))
      return this.#shards.shardOf(data, start, end);
    if (this.#decoded.length < end - start) this.#decoded = Buffer.allocUnsafe(end - start);
    const length = isCsv ? this.#unquote(data, start, end) : this.#unescape(data, start, end);
    if (forceNull && matches(this.#null, this.#decoded, 0, length)) return FIRST_SHARD;
    return this.#shards.shardOf(this.#decoded, 0, length);
  }

  /** Returns the end offset of a text-format field. The result is past `end` if the last byte begins an escape. */
  #textEnd(data: Buffer, at: number, end: number): number {
    const { delimiter } = this.#format;
    while (at < end && data[at] !== delimiter) at += data[at] === BACKSLASH ? 2 : 1;
    return at;
  }

  /** Returns the end offset of a CSV field. The result is past `end` if a quote is not closed. */
  #csvEnd(data: Buffer, at: number, end: number): number {
    const { delimiter, quote } = this.#format;
    for (; at < end && data[at] !== delimiter; at++) {
      if (data[at] !== quote) continue;
      for (at++; at < end; at++) {
        if (this.#isEscape(data, at, end)) at++;
        else if (data[at] === quote) break;
      }
    }
    return at;
  }

  #isEscape(data: Buffer, at: number, end: number): boolean {
    const { quote, escape } = this.#format;
    return data[at] === escape && at + 1 < end && (data[at + 1] === escape || data[at + 1] === quote);
  }

  #unquote(data: Buffer, at: number, end: number): number {
    let length = 0;
    for (let inQuotes = false; at < end; at++) {
      if (inQuotes && this.#isEscape(data, at, end)) this.#decoded[length++] = data[++at]!;
      else if (data[at] === this.#format.quote) inQuotes = !inQuotes;
      else this.#decoded[length++] = data[at]!;
    }
    return length;
  }

  #unescape(data: Buffer, at: number, end: number): number {
    let length = 0;
    while (at < end) {
      let byte = data[at++]!;
      if (byte === BACKSLASH) {
        const isHex = data[at] === 0x78;
        const radix = isHex ? 16 : 8;
        const first = isHex ? at + 1 : at;
        const limit = Math.min(end, at + 3);
        let next = first;
        for (byte = 0; next < limit && digitOf(data[next]!) < radix; next++) byte = byte * radix + digitOf(data[next]!);
        if (next === first) byte = CONTROL_ESCAPES.get(data[at]!) ?? data[at]!;
        at = Math.max(next, at + 1);
      }
      this.#decoded[length++] = byte & 0xff;
    }
    return length;
  }
}

/** Returns the value of a hexadecimal digit, or 16 for any other byte. */
function digitOf(byte: number): number {
  if (byte >= 0x30 && byte <= 0x39) return byte - 0x30;
  const letter = (byte | 0x20) - 0x61;
  return letter >= 0 && letter < 6 ? letter + 10 : 16;
}

function matches(marker: Buffer, data: Buffer, start: number, end: number): boolean {
  if (marker.length !== end - start) return false;
  for (let at = start; at < end; at++) if (data[at] !== marker[at - start]) return false;
  return true;
}

function includes(byte: number, data: Buffer, start: number, end: number): boolean {
  for (let at = start; at < end; at++) if (data[at] === byte) return true;
  return false;
}
