/**
 * Decides whether an invalid record marks the end of the WAL, or corruption in the middle of it. The true end is
 * followed only by zeros, recycled pages with older addresses, or the start of a partly written record. The WAL is
 * corrupt if the invalid record is followed by a page with the correct address, or by a valid record that links back to
 * it.
 *
 * This cannot classify the very last record, because a corrupt one looks the same as a partly written one.
 */

import { WAL_PAGE_SIZE, maxAlign, pageOffset, pageStart, readLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { isValidRmgr } from '../../postgres/rmgr.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { checkPageHeader } from '../../postgres/wal/page-header.ts';
import { WalError } from '../../postgres/wal/error.ts';
import { recordCrc } from '../../postgres/wal/reader.ts';
import { RECORD_HEADER_SIZE } from '../../postgres/wal/record.ts';

export interface WalStop {
  /** The end of the last complete, valid record. */
  readonly goodUntil: Lsn;
  /**
   * The LSN at which the WAL reader failed. It may be after the last valid record's end (`goodUntil`), because a record
   * can span pages.
   */
  readonly errorLsn: Lsn;
}

/**
 * Searches `bytes`, which begin at `lsn`, for valid WAL after the point where reading failed. Returns its position, if
 * any.
 */
export function findWalAfter(stop: WalStop, lsn: Lsn, bytes: Buffer, version: PgVersion): Lsn | undefined {
  return findRecord(stop.goodUntil, lsn, bytes) ?? findPage(stop.errorLsn, lsn, bytes, version);
}

/** Returns the LSN of the first complete, valid record that starts beyond `after` on the same WAL page, if any. */
function findRecord(after: Lsn, lsn: Lsn, bytes: Buffer): Lsn | undefined {
  const pageEnd = pageStart(after) + WAL_PAGE_SIZE;
  for (let at = Math.max(maxAlign(after + 8), maxAlign(lsn)); at + RECORD_HEADER_SIZE <= pageEnd; at += 8) {
    const start = at - lsn;
    if (start + RECORD_HEADER_SIZE > bytes.length) return undefined;
    const length = bytes.readUInt32LE(start);
    if (length < RECORD_HEADER_SIZE || at + length > pageEnd || start + length > bytes.length) continue;
    const prev = readLsn(bytes, start + 8);
    if (prev < after || prev >= at || !isValidRmgr(bytes[start + 17]!)) continue;
    const record = bytes.subarray(start, start + length);
    if (recordCrc(record) === record.readUInt32LE(20)) return at;
  }
  return undefined;
}

/**
 * Looks for valid WAL after a read error at `errorLsn`. Returns the LSN of the first WAL page that starts at or after
 * `errorLsn`, and has a valid header with the correct address. The page that contains the error qualifies only if it
 * starts exactly at `errorLsn`.
 */
function findPage(errorLsn: Lsn, lsn: Lsn, bytes: Buffer, version: PgVersion): Lsn | undefined {
  const first = Math.max(nextPage(errorLsn), nextPage(lsn));
  for (let page = first; page - lsn + 40 <= bytes.length; page += WAL_PAGE_SIZE) {
    try {
      checkPageHeader(bytes, page - lsn, page, version, { anyTimeline: true });
      return page;
    } catch (error) {
      if (!(error instanceof WalError)) throw error;
    }
  }
  return undefined;
}

/** Returns the first page boundary at or after `lsn`. */
function nextPage(lsn: Lsn): Lsn {
  return pageOffset(lsn) === 0 ? lsn : pageStart(lsn) + WAL_PAGE_SIZE;
}
