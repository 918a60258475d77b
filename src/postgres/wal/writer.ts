/**
 * Writes WAL: encodes one record at an LSN, and builds the segment files from which Postgres can start at that record.
 *
 * Postgres reads a record only if the first page of its segment and the record's own pages have valid headers. A
 * segment built here therefore contains those headers and the record, and is otherwise sparse. The bytes before the
 * record on its page are zero. Postgres never reads them, because the control file gives it the record's LSN. The page
 * header marks those bytes as the continuation of an earlier record, so tools that search a page for its first record
 * find ours.
 */

import { open } from 'node:fs/promises';
import { join } from 'node:path';
import {
  maxAlign,
  pageHeaderSize,
  pageOffset,
  pageStart,
  segmentStart,
  skipPageHeader,
  WAL_LONG_HEADER_SIZE,
  WAL_PAGE_SIZE,
  WAL_SEGMENT_SIZE,
  walFileName,
  writeLsn,
} from '../lsn.ts';
import type { Lsn } from '../lsn.ts';
import { BLOCK_SIZE } from '../page-size.ts';
import type { RelationForkKey } from '../relation.ts';
import type { PgVersion } from '../version.ts';
import { WAL_TIMELINE_ID, writePageHeader } from './page-header.ts';
import { recordCrc } from './reader.ts';
import { BKPBLOCK_HAS_IMAGE, BKPIMAGE_APPLY, BKPIMAGE_HAS_HOLE, MAX_BLOCK_ID, RECORD_HEADER_SIZE } from './record.ts';

/** A full-page image that the record carries and that redo restores. */
export interface PageImage extends RelationForkKey {
  readonly blk: number;
  readonly page: Buffer;
}

/** The maximum number of page images in one record. */
export const IMAGES_PER_RECORD = MAX_BLOCK_ID + 1;

export interface RecordToWrite {
  /**
   * The LSN at which to write the record, which is the end of the previous record. It is a multiple of 8, and may be a
   * page boundary.
   */
  readonly lsn: Lsn;
  /** The start LSN of the previous WAL record. */
  readonly prevLsn: Lsn;
  readonly rmid: number;
  readonly info: number;
  readonly xid: number;
  readonly mainData: Uint8Array;
  readonly images?: readonly PageImage[];
  readonly version: PgVersion;
  readonly systemId: bigint;
}

const ID_DATA_SHORT = 255;
const ID_DATA_LONG = 254;

export interface WrittenRecord {
  /** The WAL from `RecordToWrite.lsn` to `endLsn`, including the headers of pages that begin in that range. */
  readonly bytes: Buffer;
  /** The start of the record itself, which is after the page header if `lsn` is a page boundary. */
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

/** Encodes a record as WAL bytes at an LSN, inserting page headers as needed. */
export function encodeRecordAt(record: RecordToWrite): WrittenRecord {
  const { lsn, version, systemId } = record;
  if (lsn % 8 !== 0) throw new RangeError(`a record cannot begin at byte ${lsn}, which is not a multiple of 8`);
  const body = encodeRecord(record);
  const startLsn = skipPageHeader(lsn);
  const pages = Math.ceil(body.length / (WAL_PAGE_SIZE - WAL_LONG_HEADER_SIZE)) + 1;
  const bytes = Buffer.alloc(startLsn - lsn + body.length + pages * WAL_LONG_HEADER_SIZE + 8);
  let at = 0;
  let written = 0;
  while (written < body.length) {
    if (pageOffset(lsn + at) === 0) {
      const remaining = written === 0 ? 0 : body.length - written;
      at += writePageHeader(bytes, at, { pageLsn: lsn + at, remaining, systemId, version });
    }
    const take = Math.min(body.length - written, WAL_PAGE_SIZE - pageOffset(lsn + at));
    body.copy(bytes, at, written, written + take);
    at += take;
    written += take;
  }
  const endLsn = maxAlign(lsn + at);
  return { bytes: bytes.subarray(0, endLsn - lsn), startLsn, endLsn };
}

function encodeRecord(record: RecordToWrite): Buffer {
  const { mainData, images = [] } = record;
  const blocks = images.map(encodeImage);
  const header = Buffer.alloc(RECORD_HEADER_SIZE);
  const bytes = Buffer.concat([
    header,
    ...blocks.map((block, id) => (block.header.writeUInt8(id, 0), block.header)),
    mainDataHeader(mainData.length),
    ...blocks.map((block) => block.image),
    mainData,
  ]);
  bytes.writeUInt32LE(bytes.length, 0);
  bytes.writeUInt32LE(record.xid, 4);
  writeLsn(bytes, record.prevLsn, 8);
  bytes[16] = record.info;
  bytes[17] = record.rmid;
  bytes.writeUInt32LE(recordCrc(bytes), 20);
  return bytes;
}

function mainDataHeader(length: number): Buffer {
  if (length === 0) return Buffer.alloc(0);
  if (length < 256) return Buffer.from([ID_DATA_SHORT, length]);
  const header = Buffer.alloc(5, ID_DATA_LONG);
  header.writeUInt32LE(length, 1);
  return header;
}

/** Encodes a page image, omitting its longest run of zeroes as the hole. */
function encodeImage({ spc, db, rel, fork, blk, page }: PageImage): { header: Buffer; image: Buffer } {
  const hole = longestZeroes(page);
  const image = Buffer.concat([page.subarray(0, hole.start), page.subarray(hole.end)]);
  const header = Buffer.alloc(25);
  header[1] = fork | BKPBLOCK_HAS_IMAGE;
  header.writeUInt16LE(image.length, 4);
  header.writeUInt16LE(hole.start, 6);
  header[8] = BKPIMAGE_APPLY | (image.length < BLOCK_SIZE ? BKPIMAGE_HAS_HOLE : 0);
  [spc, db, rel, blk].forEach((value, i) => header.writeUInt32LE(value, 9 + i * 4));
  return { header, image };
}

/**
 * Returns the longest run of zeroes in the page, to be omitted from a full-page image as its hole. The run never
 * includes the first byte, because Postgres rejects a hole that starts at offset 0 or covers the whole page.
 */
function longestZeroes(page: Buffer): { start: number; end: number } {
  let longest = { start: 0, end: 0 };
  for (let start = 1; start < page.length; start++) {
    if (page[start] !== 0) continue;
    let end = start;
    while (page[end] === 0) end++;
    if (end - start > longest.end - longest.start) longest = { start, end };
    start = end;
  }
  return longest;
}

/** A sparse 16 MiB WAL segment file, described by the byte ranges that are written to it. */
export interface SparseSegment {
  readonly name: string;
  readonly startLsn: Lsn;
  readonly writes: readonly { readonly offset: number; readonly bytes: Buffer }[];
}

/**
 * Returns the segment files that hold `bytes` at `lsn`, in a form that lets Postgres read a record starting there.
 * There are two files if the bytes cross a segment boundary. `bytes` must include the headers of the pages that begin
 * in it. The headers of the segment's first page and of the page that contains `lsn` are added if needed.
 */
export function walSegmentWithTail(lsn: Lsn, bytes: Buffer, version: PgVersion, systemId: bigint): SparseSegment[] {
  const segments: SparseSegment[] = [];
  const end = lsn + bytes.length;
  for (let start = segmentStart(lsn); start < end; start += WAL_SEGMENT_SIZE) {
    const from = Math.max(lsn, start);
    const to = Math.min(end, start + WAL_SEGMENT_SIZE);
    const writes: { offset: number; bytes: Buffer }[] = [];
    const page = pageStart(from);
    if (page > start) writes.push({ offset: 0, bytes: pageHeader(start, 0, version, systemId) });
    if (from > page)
      writes.push({ offset: page - start, bytes: pageHeader(page, pageOffset(from), version, systemId) });
    writes.push({ offset: from - start, bytes: bytes.subarray(from - lsn, to - lsn) });
    segments.push({ name: walFileName(WAL_TIMELINE_ID, start), startLsn: start, writes });
  }
  return segments;
}

/**
 * Creates the segments as sparse files in a directory (pg_wal). They are not fsynced, because a compute's disk is only
 * a cache.
 */
export async function writeSparseSegments(directory: string, segments: readonly SparseSegment[]): Promise<void> {
  for (const segment of segments) {
    const file = await open(join(directory, segment.name), 'w', 0o600);
    try {
      await file.truncate(WAL_SEGMENT_SIZE);
      for (const { offset, bytes } of segment.writes) await file.write(bytes, 0, bytes.length, offset);
    } finally {
      await file.close();
    }
  }
}

/**
 * Builds a WAL page header that lets the page's first record start at byte offset `used`. The header declares the bytes
 * before that offset to be the continuation of an earlier record.
 */
function pageHeader(pageLsn: Lsn, used: number, version: PgVersion, systemId: bigint): Buffer {
  const bytes = Buffer.alloc(pageHeaderSize(pageLsn));
  const remaining = Math.max(0, used - bytes.length);
  writePageHeader(bytes, 0, { pageLsn, remaining, systemId, version });
  return bytes;
}
