/**
 * The headers of WAL pages (XLogPageHeaderData and XLogLongPageHeaderData in xlog_internal.h).
 *
 *   0   u16  magic, by major version
 *   2   u16  info: XLP_* flags
 *   4   u32  timeline id: always 1 in Strata's WAL
 *   8   u64  LSN of the page's first byte
 *   16  u32  remaining bytes of a record continued from the previous page; 0 without XLP_FIRST_IS_CONTRECORD
 *   20  u32  zero
 *   on the first page of a segment (XLP_LONG_HEADER):
 *   24  u64  system identifier
 *   32  u32  segment size
 *   36  u32  WAL page size
 */

import {
  pageHeaderSize,
  readLsn,
  segmentOffset,
  WAL_LONG_HEADER_SIZE,
  WAL_PAGE_SIZE,
  WAL_SEGMENT_SIZE,
  writeLsn,
} from '../lsn.ts';
import type { Lsn } from '../lsn.ts';
import { versionFacts } from '../version.ts';
import type { PgVersion } from '../version.ts';
import { WalError } from './error.ts';

export const XLP_FIRST_IS_CONTRECORD = 0x0001;
export const XLP_LONG_HEADER = 0x0002;
/**
 * The page header flag XLP_FIRST_IS_OVERWRITE_CONTRECORD is 0x0008 in Postgres 15 to 18. Postgres 19 moved it to
 * 0x0004, which used to be XLP_BKP_REMOVABLE. In every version it is the highest flag of a WAL page header.
 */
const XLP_OVERWRITE_15 = 0x0008;
const XLP_OVERWRITE_19 = 0x0004;
const MAGIC_19 = versionFacts(19).walPageMagic;

/**
 * The Postgres timeline ID (TLI) of all WAL that Strata's computes write. It never changes, because a new primary
 * starts from a forged checkpoint and is never promoted from a standby.
 */
export const WAL_TIMELINE_ID = 1;

export interface PageHeaderRules {
  /**
   * If true, WAL pages may have any Postgres timeline ID (TLI), not only 1. Use it for the WAL of an external Postgres
   * cluster, which may have been promoted.
   */
  readonly anyTimeline?: boolean;
}

/**
 * Validates the header of the page at `pageLsn`. The whole header must be in `bytes`, at offset `at`. Throws a
 * `WalError` that names the problem.
 */
export function checkPageHeader(
  bytes: Buffer,
  at: number,
  pageLsn: Lsn,
  version: PgVersion,
  rules: PageHeaderRules = {},
): void {
  const magic = bytes.readUInt16LE(at);
  if (magic !== versionFacts(version).walPageMagic) {
    throw new WalError(
      pageLsn,
      `page magic is 0x${magic.toString(16)}, Postgres ${version} writes ` +
        `0x${versionFacts(version).walPageMagic.toString(16)}`,
    );
  }
  const info = bytes.readUInt16LE(at + 2);
  const isFirst = segmentOffset(pageLsn) === 0;
  if (info >= 2 * overwriteFlag(magic) || ((info & XLP_LONG_HEADER) !== 0) !== isFirst) {
    throw new WalError(pageLsn, `page has invalid info bits 0x${info.toString(16)}`);
  }
  const tli = bytes.readUInt32LE(at + 4);
  if (tli !== WAL_TIMELINE_ID && rules.anyTimeline !== true)
    throw new WalError(pageLsn, `page belongs to timeline ${tli}, not ${WAL_TIMELINE_ID}`);
  const address = readLsn(bytes, at + 8);
  if (address !== pageLsn) throw new WalError(pageLsn, `page header has address ${address}, expected ${pageLsn}`);
  if (isFirst) {
    const segmentSize = bytes.readUInt32LE(at + 32);
    const pageSize = bytes.readUInt32LE(at + 36);
    if (segmentSize !== WAL_SEGMENT_SIZE || pageSize !== WAL_PAGE_SIZE) {
      throw new WalError(
        pageLsn,
        `segments of ${segmentSize} bytes in pages of ${pageSize}, not ${WAL_SEGMENT_SIZE} and ${WAL_PAGE_SIZE}`,
      );
    }
  }
}

/** Returns the info bits of a validated page header. */
export function pageHeaderInfo(bytes: Buffer, at: number): number {
  return bytes.readUInt16LE(at + 2);
}

/**
 * Returns true if the page header says that the previous WAL record was abandoned. That record should have continued on
 * this page, but its end was never written, and the page begins with a new record instead.
 */
export function pageOverwritesRecord(bytes: Buffer, at: number): boolean {
  return (pageHeaderInfo(bytes, at) & overwriteFlag(bytes.readUInt16LE(at))) !== 0;
}

/** Returns the remaining length of a record that began on an earlier page, including its bytes on this page. */
export function pageHeaderRemaining(bytes: Buffer, at: number): number {
  return bytes.readUInt32LE(at + 16);
}

export interface PageHeaderFields {
  readonly pageLsn: Lsn;
  /** The remaining length of a record that continues from the previous page, or 0. */
  readonly remaining: number;
  readonly systemId: bigint;
  readonly version: PgVersion;
}

/**
 * Writes the header of the page at `pageLsn` to `bytes` at offset `at`. Returns its size: 40 on a segment's first page,
 * otherwise 24.
 */
export function writePageHeader(bytes: Buffer, at: number, fields: PageHeaderFields): number {
  const { pageLsn, remaining, systemId, version } = fields;
  const size = pageHeaderSize(pageLsn);
  const isLong = size === WAL_LONG_HEADER_SIZE;
  bytes.writeUInt16LE(versionFacts(version).walPageMagic, at);
  bytes.writeUInt16LE((remaining > 0 ? XLP_FIRST_IS_CONTRECORD : 0) | (isLong ? XLP_LONG_HEADER : 0), at + 2);
  bytes.writeUInt32LE(WAL_TIMELINE_ID, at + 4);
  writeLsn(bytes, pageLsn, at + 8);
  bytes.writeUInt32LE(remaining, at + 16);
  bytes.writeUInt32LE(0, at + 20);
  if (isLong) {
    bytes.writeBigUInt64LE(systemId, at + 24);
    bytes.writeUInt32LE(WAL_SEGMENT_SIZE, at + 32);
    bytes.writeUInt32LE(WAL_PAGE_SIZE, at + 36);
  }
  return size;
}

function overwriteFlag(magic: number): number {
  return magic >= MAGIC_19 ? XLP_OVERWRITE_19 : XLP_OVERWRITE_15;
}
