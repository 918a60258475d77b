/**
 * Splits a stream of WAL bytes into records, like XLogDecodeNextRecord in Postgres' xlogreader.c.
 *
 * The caller pushes chunks of any size and takes records one at a time. A record that lies within one page and one
 * chunk is a view into that chunk. Only records that span pages or chunks are copied. A chunk must therefore not be
 * modified while its records are in use or before `keepRest`, and stays in memory as long as any of its records.
 *
 * The reader validates every page header, including the remaining length of a continued record. It also validates each
 * record's resource manager, length, CRC and link to the previous record, so stale bytes are never mistaken for WAL. A
 * record is returned only after it is validated and every byte up to its end LSN has arrived. An XLOG_SWITCH record
 * ends at the end of its segment and includes the zeroes up to there.
 *
 * Errors are permanent. After an error, `position` and `lastRecordStart` show how far the WAL was valid.
 */

import { CRC32C_INIT, crc32cExtendView, crc32cFinish } from '../../base/crc32c.ts';
import {
  maxAlign,
  pageHeaderSize,
  pageOffset,
  readLsn,
  segmentStart,
  WAL_PAGE_SIZE,
  WAL_SEGMENT_SIZE,
} from '../lsn.ts';
import type { Lsn } from '../lsn.ts';
import { isValidRmgr, RM_XLOG } from '../rmgr.ts';
import type { PgVersion } from '../version.ts';
import { WalError } from './error.ts';
import {
  checkPageHeader,
  pageHeaderInfo,
  pageHeaderRemaining,
  type PageHeaderRules,
  pageOverwritesRecord,
  XLP_FIRST_IS_CONTRECORD,
} from './page-header.ts';
import {
  decodeWalRecord,
  decodeWalRecordAt,
  MAX_RECORD_SIZE,
  RECORD_HEADER_SIZE,
  XLR_RMGR_INFO_MASK,
} from './record.ts';
import type { WalRecord } from './record.ts';

const XLOG_SWITCH = 0x40;
const XLOG_OVERWRITE_CONTRECORD = 0xd0;
/**
 * The most memory that is allocated at first to reassemble a WAL record from pieces. The record's length field has not
 * been validated yet, and a corrupt length must not cause a huge allocation.
 */
const FIRST_ASSEMBLY_BYTES = 1024 * 1024;
const NO_RECORD = -1;

export interface WalReaderOptions extends PageHeaderRules {
  /**
   * The start LSN of the WAL record before `startLsn`. The first record's link to its predecessor (xl_prev) must match
   * it. If omitted, that link only has to point to an earlier LSN.
   */
  readonly prevLsn?: Lsn;
}

export class WalReader {
  readonly #version: PgVersion;
  readonly #rules: PageHeaderRules;
  readonly #prevLsn: Lsn | undefined;
  /** The unconsumed bytes start at `#bytes[#at]`. `#base` is the LSN of `#bytes[0]`. */
  #bytes: Buffer = Buffer.alloc(0);
  #view = viewOf(this.#bytes);
  #base: Lsn;
  #at = 0;
  /**
   * The start and end of the last record that was returned or skipped. The next record begins at that end, or after the
   * page header there.
   */
  #lastStartLsn: Lsn = NO_RECORD;
  #lastEndLsn: Lsn;

  // The record being reassembled, if it spans pages or chunks.
  #partial: Buffer | undefined;
  #partialStart: Lsn = 0;
  #partialLength = 0;
  #partialTotal = 0;
  #partialHeaderChecked = false;
  /** Memory that is reused to reassemble skipped records. */
  #scratch: Buffer | undefined;
  /**
   * The start LSN of a WAL record that was cut short, as by a crash. Postgres wrote the next record where the rest of
   * it would have been.
   */
  #overwritten: Lsn | undefined;
  /**
   * A validated WAL record that cannot be returned until the bytes up to its end LSN have arrived. Those bytes are
   * padding or, after an XLOG_SWITCH record, the rest of the segment.
   */
  #pending: WalRecord | undefined;
  #failure: WalError | undefined;

  /**
   * Creates a reader for the WAL that begins at `startLsn`. That LSN must be the start or the end of a record. A
   * record's end can coincide with the start of a page.
   */
  constructor(startLsn: Lsn, version: PgVersion, options: WalReaderOptions = {}) {
    this.#base = startLsn;
    this.#lastEndLsn = startLsn;
    this.#version = version;
    this.#rules = options;
    this.#prevLsn = options.prevLsn;
  }

  /** The end LSN of the last record returned, or `startLsn` if there is none yet. */
  get position(): Lsn {
    return this.#lastEndLsn;
  }

  /** The start LSN of the last record returned. */
  get lastRecordStart(): Lsn | undefined {
    return this.#lastStartLsn === NO_RECORD ? undefined : this.#lastStartLsn;
  }

  /** The LSN at which the WAL passed to the next call of `push` should begin. */
  get pushLsn(): Lsn {
    return this.#base + this.#bytes.length;
  }

  /** Adds bytes that begin at `lsn`. Bytes that were already pushed are skipped. A gap throws a `WalError`. */
  push(lsn: Lsn, bytes: Buffer): void {
    const end = this.pushLsn;
    if (lsn > end)
      throw new WalError(end, `bytes are missing: the next available bytes start ${lsn - end} bytes later`);
    let fresh = lsn === end ? bytes : bytes.subarray(Math.min(end - lsn, bytes.length));
    if (this.#at < this.#bytes.length) fresh = Buffer.concat([this.#bytes.subarray(this.#at), fresh]);
    this.#base += this.#at;
    this.#at = 0;
    this.#bytes = fresh;
    this.#view = viewOf(fresh);
  }

  /** Copies what is still needed of the last chunk, so that the caller can overwrite it once `next` has no record. */
  keepRest(): void {
    this.#base += this.#at;
    this.#bytes = Buffer.from(this.#bytes.subarray(this.#at));
    this.#view = viewOf(this.#bytes);
    this.#at = 0;
    const pending = this.#pending;
    if (pending === undefined) return;
    this.#pending = decodeWalRecord(Buffer.from(pending.bytes), pending.startLsn, pending.endLsn);
  }

  /**
   * Returns the next complete record, or undefined if more bytes are needed. Throws a `WalError` on invalid WAL, and on
   * every later call.
   */
  next(): WalRecord | undefined {
    this.#scratch = undefined; // The caller keeps the record, which may have been begun there.
    return this.#next(true);
  }

  /**
   * Validates and skips all complete records, for callers that only need `position`. Throws like `next`, but usually
   * does not decode a record's contents.
   */
  skipAll(): void {
    while (this.#next(false) !== undefined);
  }

  #next(isWanted: boolean): WalRecord | undefined {
    if (this.#failure !== undefined) throw this.#failure;
    try {
      return this.#read(isWanted);
    } catch (error) {
      if (error instanceof WalError) this.#failure = error;
      throw error;
    }
  }

  #read(isWanted: boolean): WalRecord | undefined {
    for (;;) {
      if (this.#pending !== undefined) return this.#takePending();
      const bytes = this.#bytes;
      const at = this.#at;
      if (at >= bytes.length) return undefined;
      const lsn = this.#base + at;
      const inPage = pageOffset(lsn);
      if (inPage === 0) {
        if (!this.#readPageHeader(lsn)) return undefined;
        continue;
      }
      if (this.#partial !== undefined) {
        const record = this.#extendPartial(lsn);
        if (record !== undefined) return record;
        continue;
      }
      if (bytes.length - at < 4) return undefined;
      const total = this.#view.getUint32(at, true);
      if (total < RECORD_HEADER_SIZE || total > MAX_RECORD_SIZE)
        throw new WalError(lsn, `invalid record length ${total}`);
      if (total <= WAL_PAGE_SIZE - inPage && maxAlign(total) <= bytes.length - at) {
        this.#checkHeader(this.#view, at, lsn);
        if (!isWanted && bytes[at + 17] !== RM_XLOG && this.#overwritten === undefined) {
          checkCrc(this.#view, at, total, lsn);
          this.#at += maxAlign(total);
          this.#lastStartLsn = lsn;
          this.#lastEndLsn = this.#base + this.#at;
          continue;
        }
        const record = this.#finish(bytes, this.#view, at, total, lsn, lsn + maxAlign(total));
        if (record !== undefined) return record;
      } else {
        const size = Math.min(total, FIRST_ASSEMBLY_BYTES);
        this.#partial =
          this.#scratch !== undefined && this.#scratch.length >= size ? this.#scratch : Buffer.allocUnsafe(size);
        if (!isWanted) this.#scratch = this.#partial;
        this.#partialStart = lsn;
        this.#partialLength = 0;
        this.#partialTotal = total;
        this.#partialHeaderChecked = false;
      }
    }
  }

  /** Consumes the page header at `lsn`. Returns false if the header has not fully arrived. */
  #readPageHeader(lsn: Lsn): boolean {
    const size = pageHeaderSize(lsn);
    if (this.#bytes.length - this.#at < size) return false;
    checkPageHeader(this.#bytes, this.#at, lsn, this.#version, this.#rules);
    const info = pageHeaderInfo(this.#bytes, this.#at);
    const remaining = pageHeaderRemaining(this.#bytes, this.#at);
    const isContinuation = (info & XLP_FIRST_IS_CONTRECORD) !== 0;
    if (this.#partial !== undefined && pageOverwritesRecord(this.#bytes, this.#at)) {
      this.#overwritten = this.#partialStart;
      this.#partial = undefined;
    } else if (this.#partial !== undefined) {
      const expected = this.#partialTotal - this.#partialLength;
      if (!isContinuation || remaining !== expected) {
        throw new WalError(
          lsn,
          `page continues a record with ${isContinuation ? remaining : 'no'} bytes, expected ${expected}`,
        );
      }
    } else if (isContinuation) {
      throw new WalError(lsn, `page continues a record with ${remaining} bytes, but a new record should begin here`);
    }
    this.#at += size;
    return true;
  }

  /** Appends the available bytes of the current page to the partial record. Returns the record once it is complete. */
  #extendPartial(lsn: Lsn): WalRecord | undefined {
    const take = Math.min(
      this.#partialTotal - this.#partialLength,
      WAL_PAGE_SIZE - pageOffset(lsn),
      this.#bytes.length - this.#at,
    );
    let partial = this.#partial!;
    if (this.#partialLength + take > partial.length) {
      const grown = Buffer.allocUnsafe(
        Math.min(this.#partialTotal, Math.max(2 * partial.length, this.#partialLength + take)),
      );
      partial.copy(grown, 0, 0, this.#partialLength);
      this.#partial = partial = grown;
    }
    this.#bytes.copy(partial, this.#partialLength, this.#at, this.#at + take);
    this.#partialLength += take;
    this.#at += take;
    if (!this.#partialHeaderChecked && this.#partialLength >= RECORD_HEADER_SIZE) {
      this.#checkHeader(viewOf(partial), 0, this.#partialStart);
      this.#partialHeaderChecked = true;
    }
    if (this.#partialLength < this.#partialTotal) return undefined;
    this.#partial = undefined;
    return this.#finish(partial, viewOf(partial), 0, this.#partialTotal, this.#partialStart, maxAlign(lsn + take));
  }

  /** Validates a record header's resource manager and prev-link. */
  #checkHeader(view: DataView, at: number, startLsn: Lsn): void {
    const rmid = view.getUint8(at + 17);
    if (!isValidRmgr(rmid)) throw new WalError(startLsn, `record has unknown resource manager ${rmid}`);
    const prev = view.getUint32(at + 12, true) * 2 ** 32 + view.getUint32(at + 8, true);
    const expected = this.#lastStartLsn === NO_RECORD ? this.#prevLsn : this.#lastStartLsn;
    if (expected === undefined ? prev >= startLsn : prev !== expected) {
      throw new WalError(startLsn, `record has prev-link ${prev}, expected ${expected ?? 'an earlier position'}`);
    }
  }

  /** Validates and decodes a complete record. Returns undefined if bytes before its end LSN have not arrived yet. */
  #finish(
    bytes: Buffer,
    view: DataView,
    at: number,
    length: number,
    startLsn: Lsn,
    endLsn: Lsn,
  ): WalRecord | undefined {
    checkCrc(view, at, length, startLsn);
    const isSwitch =
      view.getUint8(at + 17) === RM_XLOG && (view.getUint8(at + 16) & XLR_RMGR_INFO_MASK) === XLOG_SWITCH;
    const end = isSwitch ? segmentStart(endLsn - 1) + WAL_SEGMENT_SIZE : endLsn;
    const record = decodeWalRecordAt(bytes, view, at, length, startLsn, end);
    if (this.#overwritten !== undefined) {
      checkOverwrite(record, this.#overwritten);
      this.#overwritten = undefined;
    }
    if (end > this.pushLsn) {
      this.#pending = record;
      return undefined;
    }
    this.#took(record);
    return record;
  }

  #takePending(): WalRecord | undefined {
    const record = this.#pending!;
    if (this.pushLsn < record.endLsn) {
      this.#at = this.#bytes.length;
      return undefined;
    }
    this.#pending = undefined;
    this.#took(record);
    return record;
  }

  #took(record: WalRecord): void {
    this.#at = record.endLsn - this.#base;
    this.#lastStartLsn = record.startLsn;
    this.#lastEndLsn = record.endLsn;
  }
}

export interface EndOfWal {
  /** The end of the last complete, valid record, or `startLsn` if there is none. */
  readonly endLsn: Lsn;
  readonly lastRecordStart: Lsn | undefined;
  /** The reason why the bytes after `endLsn` are not a valid WAL record. Undefined if the input simply ended. */
  readonly stoppedBy: WalError | undefined;
}

/**
 * Reads WAL from `startLsn` until it ends or becomes invalid. Returns the end of the last complete record with a valid
 * CRC.
 */
export async function findEndOfWal(
  startLsn: Lsn,
  version: PgVersion,
  chunks: AsyncIterable<Buffer> | Iterable<Buffer>,
  options: WalReaderOptions = {},
): Promise<EndOfWal> {
  const reader = new WalReader(startLsn, version, options);
  let stoppedBy: WalError | undefined;
  for await (const chunk of chunks) {
    reader.push(reader.pushLsn, chunk);
    try {
      reader.skipAll();
    } catch (error) {
      if (!(error instanceof WalError)) throw error;
      stoppedBy = error;
      break;
    }
  }
  return { endLsn: reader.position, lastRecordStart: reader.lastRecordStart, stoppedBy };
}

/** Computes a record's CRC32C: first over the bytes after the header, then over the header up to the CRC field. */
export function recordCrc(record: Uint8Array): number {
  return recordCrcAt(viewOf(record), 0, record.length);
}

function recordCrcAt(view: DataView, at: number, length: number): number {
  const state = crc32cExtendView(CRC32C_INIT, view, at + RECORD_HEADER_SIZE, at + length);
  return crc32cFinish(crc32cExtendView(state, view, at, at + 20));
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function checkCrc(view: DataView, at: number, length: number, startLsn: Lsn): void {
  const stored = view.getUint32(at + 20, true);
  const computed = recordCrcAt(view, at, length);
  if (stored !== computed) {
    throw new WalError(
      startLsn,
      `record of ${length} bytes has CRC 0x${stored.toString(16)}, but the computed CRC is 0x${computed.toString(16)}`,
    );
  }
}

function checkOverwrite(record: WalRecord, overwritten: Lsn): void {
  const isOverwrite = record.rmid === RM_XLOG && (record.info & XLR_RMGR_INFO_MASK) === XLOG_OVERWRITE_CONTRECORD;
  const named = isOverwrite && record.mainLength >= 8 ? readLsn(record.bytes, record.mainOffset) : undefined;
  if (named !== overwritten) {
    throw new WalError(
      record.startLsn,
      `record should overwrite the record at byte ${overwritten}, but overwrites ${named ?? 'none'}`,
    );
  }
}
