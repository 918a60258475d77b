/**
 * WAL positions (LSNs), and arithmetic on WAL pages and segments.
 *
 * An LSN is a byte position in a branch's WAL. Postgres stores it in 64 bits. Here it is a JavaScript number, which is
 * exact up to 2^53 (8 PiB): about 285 years of WAL at 1 MB/s, or 104 days at 1 GB/s. Bitwise operators such as `lsn &
 * mask` are exact for the low 32 bits, because they work modulo 2^32. Division by a power of two is exact in floating
 * point.
 *
 * The WAL is divided into pages of 8192 bytes. Each page begins with a 24-byte header, or a 40-byte header on the first
 * page of a 16 MiB segment. LSNs count header bytes too. See xlog_internal.h in Postgres.
 */

export type Lsn = number;

export const WAL_PAGE_SIZE = 8192;
export const WAL_SEGMENT_SIZE = 16 * 1024 * 1024;
/** Size of the header of a WAL page, MAXALIGNed (XLogPageHeaderData). */
export const WAL_SHORT_HEADER_SIZE = 24;
/** Size of the header of the first page of a segment, MAXALIGNed (XLogLongPageHeaderData). */
export const WAL_LONG_HEADER_SIZE = 40;
/** The LSN that stands for "none". No record begins here. */
export const INVALID_LSN: Lsn = 0;

const TWO_32 = 2 ** 32;
const SEGMENTS_PER_LOG_ID = TWO_32 / WAL_SEGMENT_SIZE;

/** Formats an LSN as pg_lsn prints it, for example `1/6B374D48`. */
export function formatLsn(lsn: Lsn): string {
  return `${lsnHigh(lsn).toString(16).toUpperCase()}/${lsnLow(lsn).toString(16).toUpperCase()}`;
}

/** Parses `X/Y`. Throws a RangeError that quotes the text if it is not an LSN or exceeds 2^53 - 1. */
export function parseLsn(text: string): Lsn {
  const match = /^([0-9A-Fa-f]{1,8})\/([0-9A-Fa-f]{1,8})$/.exec(text);
  const lsn = match ? parseInt(match[1]!, 16) * TWO_32 + parseInt(match[2]!, 16) : NaN;
  if (!Number.isSafeInteger(lsn)) throw new RangeError(`not an LSN: ${JSON.stringify(text)}`);
  return lsn;
}

/** Formats an LSN as 16 upper-case hex digits for file names, so that text order equals LSN order. */
export function lsnToHex(lsn: Lsn): string {
  return lsn.toString(16).toUpperCase().padStart(16, '0');
}

/** The inverse of `lsnToHex`. Throws a RangeError that quotes the text if it is invalid. */
export function lsnFromHex(text: string): Lsn {
  const lsn = /^[0-9A-Fa-f]{16}$/.test(text) ? parseInt(text, 16) : NaN;
  if (!Number.isSafeInteger(lsn)) throw new RangeError(`not an LSN of 16 hex digits: ${JSON.stringify(text)}`);
  return lsn;
}

export function lsnHigh(lsn: Lsn): number {
  return Math.floor(lsn / TWO_32);
}

export function lsnLow(lsn: Lsn): number {
  return lsn >>> 0;
}

/**
 * Reads an LSN stored as a little-endian u64, as in WAL records, the control file and Strata's protocols. Exact below
 * 2^53.
 */
export function readLsn(bytes: Buffer, offset: number): Lsn {
  if (offset + 8 > bytes.length) throw new RangeError(`LSN at byte ${offset} does not fit in ${bytes.length} bytes`);
  return readU32(bytes, offset + 4) * TWO_32 + readU32(bytes, offset);
}

/**
 * Like Buffer.readUInt32LE, but without its argument checks, which cost more than the read itself. Speed matters,
 * because this runs twice per WAL record.
 */
function readU32(bytes: Buffer, at: number): number {
  return (bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24)) >>> 0;
}

export function writeLsn(bytes: Buffer, lsn: Lsn, offset: number): void {
  bytes.writeUInt32LE(lsnLow(lsn), offset);
  bytes.writeUInt32LE(lsnHigh(lsn), offset + 4);
}

/** Rounds up to a multiple of 8, the alignment of WAL records (MAXALIGN). */
export function maxAlign(value: number): number {
  return value + (-value & 7);
}

/** Offset of an LSN in its WAL page. */
export function pageOffset(lsn: Lsn): number {
  return lsn & (WAL_PAGE_SIZE - 1);
}

/** LSN of the first byte of the WAL page that holds `lsn`. */
export function pageStart(lsn: Lsn): Lsn {
  return lsn - pageOffset(lsn);
}

/** Offset of an LSN in its segment file. */
export function segmentOffset(lsn: Lsn): number {
  return lsn & (WAL_SEGMENT_SIZE - 1);
}

/** LSN of the first byte of the segment that holds `lsn`. */
export function segmentStart(lsn: Lsn): Lsn {
  return lsn - segmentOffset(lsn);
}

/** Number of the segment that holds `lsn`: segment n holds [n * 16 MiB, (n + 1) * 16 MiB). */
export function segmentNumber(lsn: Lsn): number {
  return Math.floor(lsn / WAL_SEGMENT_SIZE);
}

/** Size of the header of the WAL page that holds `lsn`: 40 on the first page of a segment, else 24. */
export function pageHeaderSize(lsn: Lsn): number {
  return segmentOffset(lsn) < WAL_PAGE_SIZE ? WAL_LONG_HEADER_SIZE : WAL_SHORT_HEADER_SIZE;
}

/**
 * Returns where the next data byte at `lsn` is written: after the page header if `lsn` is a page boundary, otherwise at
 * `lsn`.
 */
export function skipPageHeader(lsn: Lsn): Lsn {
  return pageOffset(lsn) === 0 ? lsn + pageHeaderSize(lsn) : lsn;
}

/**
 * Maps an LSN just after a page header back to the page boundary, where the previous record ends. Other LSNs are
 * unchanged. This is needed because pg_current_wal_insert_lsn() returns the position of the next record's first byte
 * (XLogBytePosToRecPtr in xlog.c), where no record ends.
 */
export function withoutPageHeader(lsn: Lsn): Lsn {
  const start = pageStart(lsn);
  return lsn - start === pageHeaderSize(start) ? start : lsn;
}

/**
 * Returns the LSN just past `length` bytes of record data that begin at `lsn`, including intervening page headers. A
 * result exactly on a page boundary is not moved past the next page's header.
 */
export function advanceLsn(lsn: Lsn, length: number): Lsn {
  let at = lsn;
  let left = length;
  while (left > 0) {
    at = skipPageHeader(at);
    const room = WAL_PAGE_SIZE - pageOffset(at);
    const step = left < room ? left : room;
    at += step;
    left -= step;
  }
  return at;
}

/** Name of the segment file that holds `lsn`: 24 hex digits (timeline, high 32 bits, segment within them). */
export function walFileName(tli: number, lsn: Lsn): string {
  const segment = segmentNumber(lsn);
  return hex8(tli) + hex8(Math.floor(segment / SEGMENTS_PER_LOG_ID)) + hex8(segment % SEGMENTS_PER_LOG_ID);
}

/** Parses a segment file name into its timeline and first LSN. Returns undefined for any other name. */
export function parseWalFileName(name: string): { tli: number; startLsn: Lsn } | undefined {
  if (!/^[0-9A-F]{24}$/.test(name)) return undefined;
  const low = parseInt(name.slice(16), 16);
  if (low >= SEGMENTS_PER_LOG_ID) return undefined;
  const segment = parseInt(name.slice(8, 16), 16) * SEGMENTS_PER_LOG_ID + low;
  return { tli: parseInt(name.slice(0, 8), 16), startLsn: segment * WAL_SEGMENT_SIZE };
}

function hex8(value: number): string {
  return value.toString(16).toUpperCase().padStart(8, '0');
}
