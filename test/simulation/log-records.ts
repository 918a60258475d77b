/**
 * The log format of the simulation, which resembles WAL in what matters to consensus. Records have varying lengths and
 * are aligned to 8 bytes. Each has a checksum and a link to the start of the previous record.
 *
 *    0  u32  length of the whole record
 *    4  u32  checksum of all other bytes
 *    8  u32  start of the previous record
 *   12       filler
 */
import type { BoundaryTracker } from '../../src/consensus/acceptor.ts';
import type { Random } from './random.ts';

export const LOG_START = 4096;
const HEADER_BYTES = 16;
/**
 * Record lengths to choose from. There are few distinct ones, so that records of different leaders often end at the
 * same LSN.
 */
const RECORD_BYTES = [24, 24, 24, 24, 24, 24, 24, 104];
const MAX_RECORD_BYTES = 104;

export function makeRecord(previousStart: number, random: Random): Buffer {
  const record = Buffer.alloc(random.pick(RECORD_BYTES));
  record.writeUInt32LE(record.length, 0);
  record.writeUInt32LE(previousStart, 8);
  for (let at = 12; at < record.length; at++) record[at] = random.between(1, 255);
  record.writeUInt32LE(checksum(record, 0, record.length), 4);
  return record;
}

export interface LogEnd {
  readonly endLsn: number;
  /**
   * The LSN at which the last complete log record starts. If `findEnd` found no record, it returns its `previousStart`
   * argument here.
   */
  readonly lastStart: number;
}

/**
 * Finds where the complete, valid log records after `fromLsn` end. `image` has the bytes of the log, starting at the
 * LSN LOG_START.
 */
export function findEnd(image: Buffer, fromLsn: number, limitLsn: number, previousStart?: number): LogEnd {
  let lsn = fromLsn;
  let lastStart = previousStart;
  for (;;) {
    const at = lsn - LOG_START;
    if (lsn + HEADER_BYTES > limitLsn || at + HEADER_BYTES > image.length) break;
    const length = image.readUInt32LE(at);
    if (length < HEADER_BYTES || length > MAX_RECORD_BYTES || length % 8 !== 0) break;
    if (lsn + length > limitLsn || at + length > image.length) break;
    const link = image.readUInt32LE(at + 8);
    if (lastStart === undefined ? link >= lsn : link !== lastStart) break;
    if (image.readUInt32LE(at + 4) !== checksum(image, at, length)) break;
    lastStart = lsn;
    lsn += length;
  }
  return { endLsn: lsn, lastStart: lastStart ?? 0 };
}

/**
 * Returns the first record boundary at or after `lsn`, or undefined if that boundary is after `limitLsn`. `image` has
 * the bytes of the log, starting at the LSN LOG_START.
 */
export function boundaryFrom(image: Buffer, lsn: number, limitLsn: number): number | undefined {
  let at = LOG_START;
  while (at < lsn) {
    const length = image.readUInt32LE(at - LOG_START);
    if (length < HEADER_BYTES || at + length > limitLsn) return undefined;
    at += length;
  }
  return at <= limitLsn ? at : undefined;
}

export class RecordBoundaries implements BoundaryTracker {
  #lsn: number;
  #boundaryLsn: number;
  #header: number[] = [];

  constructor(startLsn: number) {
    this.#lsn = startLsn;
    this.#boundaryLsn = startLsn;
  }

  /** The LSN at which the last complete log record received so far ends. */
  get boundaryLsn(): number {
    return this.#boundaryLsn;
  }

  push(_lsn: number, bytes: Buffer): void {
    for (const byte of bytes) {
      this.#lsn++;
      if (this.#header.length < 4) this.#header.push(byte);
      if (this.#header.length < 4) continue;
      const length = this.#header[0]! | (this.#header[1]! << 8) | (this.#header[2]! << 16) | (this.#header[3]! << 24);
      if (length < HEADER_BYTES || length > MAX_RECORD_BYTES) throw new Error(`record length ${length}`);
      if (this.#lsn < this.#boundaryLsn + length) continue;
      this.#boundaryLsn = this.#lsn;
      this.#header = [];
    }
  }
}

function checksum(bytes: Buffer, at: number, length: number): number {
  let sum = 0x811c9dc5;
  for (let index = at; index < at + length; index++) {
    const byte = index >= at + 4 && index < at + 8 ? 0 : bytes[index]!;
    sum = Math.imul(sum ^ byte, 0x01000193);
  }
  return sum >>> 0;
}
