/**
 * Tracks where complete records end in a WAL stream, with minimal parsing. A safekeeper acknowledges only such record
 * boundaries, and a new primary starts from one.
 *
 * The tracker follows record lengths and does not verify CRCs. It only checks each page header's address and the
 * remaining length of a continued record. A record counts as complete once all its bytes, including padding, have been
 * pushed. An XLOG_SWITCH record ends at the end of its segment. A record that was cut short and overwritten (an
 * "overwrite contrecord") never counts.
 *
 * No state needs to be persisted: a new tracker that starts at `endLsn` and receives the following bytes reaches the
 * same state.
 */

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
import { RM_XLOG } from '../rmgr.ts';
import { WalError } from './error.ts';
import { pageHeaderInfo, pageHeaderRemaining, pageOverwritesRecord, XLP_FIRST_IS_CONTRECORD } from './page-header.ts';
import { MAX_RECORD_SIZE, RECORD_HEADER_SIZE, XLR_RMGR_INFO_MASK } from './record.ts';

const XLOG_SWITCH = 0x40;

export class WalBoundaryTracker {
  /** The LSN of the next expected byte. */
  #lsn: Lsn;
  #endLsn: Lsn;
  #lastRecordStart: Lsn | undefined;
  /**
   * The LSN to skip to once all of the current record's data has been read. The skipped bytes are padding or, after an
   * XLOG_SWITCH record, the rest of the segment.
   */
  #skipTo: Lsn;

  #recordStart: Lsn | undefined;
  /** The number of bytes left in the current record, once its header is complete. */
  #left = 0;
  #isSwitch = false;
  /** Collects the current record's header until it is complete. */
  readonly #header = Buffer.alloc(RECORD_HEADER_SIZE);
  #headerLength = 0;
  /** Collects the current page's header until it is complete. */
  readonly #pageHeader = Buffer.alloc(40);
  #pageHeaderLength = 0;

  /**
   * Starts tracking WAL record boundaries at `startLsn`, which must be the end of a record or the start of a WAL page.
   * If that page begins in the middle of a record, the first boundary reported is that record's end.
   */
  constructor(startLsn: Lsn) {
    this.#lsn = startLsn;
    this.#endLsn = startLsn;
    this.#skipTo = startLsn;
  }

  /** The end of the last complete record, or `startLsn` if there is none yet. */
  get endLsn(): Lsn {
    return this.#endLsn;
  }

  /** The start of the last complete record, or undefined if it began before `startLsn`. */
  get lastRecordStart(): Lsn | undefined {
    return this.#lastRecordStart;
  }

  /** The LSN of the next byte to be pushed. */
  get pushLsn(): Lsn {
    return this.#lsn;
  }

  /** Consumes the next bytes of the stream and returns `endLsn`. Throws a `WalError` if they are not valid WAL. */
  push(bytes: Buffer): Lsn {
    let at = 0;
    while (at < bytes.length) {
      const here = bytes.length - at;
      let took: number;
      if (this.#lsn < this.#skipTo) took = this.#skip(here);
      else if (pageOffset(this.#lsn) < pageHeaderSize(this.#lsn)) took = this.#takePageHeader(bytes, at, here);
      else if (this.#left > 0) took = this.#takeBody(here);
      else took = this.#takeWholeRecords(bytes, at, here) || this.#takeRecordHeader(bytes, at, here);
      at += took;
    }
    return this.#endLsn;
  }

  #skip(here: number): number {
    const took = Math.min(here, this.#skipTo - this.#lsn);
    this.#lsn += took;
    if (this.#lsn === this.#skipTo) this.#reachEnd();
    return took;
  }

  #takePageHeader(bytes: Buffer, at: number, here: number): number {
    const size = pageHeaderSize(this.#lsn);
    const took = Math.min(here, size - this.#pageHeaderLength);
    bytes.copy(this.#pageHeader, this.#pageHeaderLength, at, at + took);
    this.#pageHeaderLength += took;
    this.#lsn += took;
    if (this.#pageHeaderLength < size) return took;

    this.#pageHeaderLength = 0;
    const pageLsn = this.#lsn - size;
    const address = readLsn(this.#pageHeader, 8);
    if (address !== pageLsn) throw new WalError(pageLsn, `page header has address ${address}, expected ${pageLsn}`);
    const info = pageHeaderInfo(this.#pageHeader, 0);
    const remaining = (info & XLP_FIRST_IS_CONTRECORD) !== 0 ? pageHeaderRemaining(this.#pageHeader, 0) : 0;
    const isFirst = pageLsn === this.#endLsn && this.#lastRecordStart === undefined;
    if (pageOverwritesRecord(this.#pageHeader, 0)) {
      this.#left = 0;
      this.#headerLength = 0;
    } else if (isFirst && this.#headerLength === 0 && this.#left === 0) {
      this.#left = remaining;
    } else if (remaining !== this.#expected()) {
      throw new WalError(pageLsn, `page continues a record with ${remaining} bytes, expected ${this.#expected()}`);
    }
    return took;
  }

  /**
   * Returns the number of bytes left in the current record. This works even if the record's header is incomplete,
   * because the 4-byte length field is never split across pages.
   */
  #expected(): number {
    return this.#headerLength > 0 ? this.#header.readUInt32LE(0) - this.#headerLength : this.#left;
  }

  /**
   * Consumes the WAL records that lie entirely within one WAL page and one input chunk, reading only their lengths for
   * speed. It stops at the first record that does not fit, has an invalid length or belongs to RM_XLOG. The general
   * parser handles that record.
   */
  #takeWholeRecords(bytes: Buffer, from: number, here: number): number {
    if (this.#headerLength > 0) return 0;
    const end = from + Math.min(here, WAL_PAGE_SIZE - pageOffset(this.#lsn));
    let at = from;
    let last = from;
    while (end - at >= RECORD_HEADER_SIZE && bytes[at + 17] !== RM_XLOG) {
      const total = bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24);
      const length = (total + 7) & ~7;
      if (total < RECORD_HEADER_SIZE || total > WAL_PAGE_SIZE || length > end - at) break;
      last = at;
      at += length;
    }
    if (at === from) return 0;
    this.#lastRecordStart = this.#lsn + (last - from);
    this.#endLsn = this.#skipTo = this.#lsn += at - from;
    return at - from;
  }

  #takeRecordHeader(bytes: Buffer, at: number, here: number): number {
    if (this.#headerLength === 0) this.#recordStart = this.#lsn;
    const room = WAL_PAGE_SIZE - pageOffset(this.#lsn);
    const took = Math.min(here, room, RECORD_HEADER_SIZE - this.#headerLength);
    bytes.copy(this.#header, this.#headerLength, at, at + took);
    this.#headerLength += took;
    this.#lsn += took;
    if (this.#headerLength < 4) return took;
    const total = this.#header.readUInt32LE(0);
    if (total < RECORD_HEADER_SIZE || total > MAX_RECORD_SIZE)
      throw new WalError(this.#recordStart!, `invalid record length ${total}`);
    if (this.#headerLength < RECORD_HEADER_SIZE) return took;
    this.#headerLength = 0;
    this.#left = total - RECORD_HEADER_SIZE;
    this.#isSwitch = this.#header[17] === RM_XLOG && (this.#header[16]! & XLR_RMGR_INFO_MASK) === XLOG_SWITCH;
    if (this.#left === 0) this.#finish();
    return took;
  }

  #takeBody(here: number): number {
    const took = Math.min(here, this.#left, WAL_PAGE_SIZE - pageOffset(this.#lsn));
    this.#left -= took;
    this.#lsn += took;
    if (this.#left === 0) this.#finish();
    return took;
  }

  #finish(): void {
    const end = maxAlign(this.#lsn);
    this.#skipTo = this.#isSwitch ? segmentStart(end - 1) + WAL_SEGMENT_SIZE : end;
    this.#isSwitch = false;
    if (this.#lsn === this.#skipTo) this.#reachEnd();
  }

  #reachEnd(): void {
    this.#endLsn = this.#skipTo;
    this.#lastRecordStart = this.#recordStart;
    this.#recordStart = undefined;
  }
}
