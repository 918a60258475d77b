/**
 * Helpers shared by the redo of all index access methods: the layout of index tuples and item pointers, and errors for
 * records that do not match their page.
 *
 * An index tuple (itup.h), MAXALIGNed within a page:
 *   0  6 bytes  item pointer: u16 high half of the block number, u16 low half, u16 offset number
 *   6  u16      tuple size (13 bits), access method bit (0x2000), has variable width (0x4000), has nulls (0x8000)
 *   8           null bitmap, values
 */

import { itemOffset, pageIndexMultiDelete, pageMaxOffset, pageReserveItem, pageUpper } from '../../postgres/page.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { RM_BRIN, rmgrName } from '../../postgres/rmgr.ts';
import { findBlock } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { RedoError } from './redo-error.ts';

export const ITEM_POINTER_SIZE = 6;
export const TUPLE_HEADER_SIZE = 8;
export const TUPLE_INFO = 6;
export const TUPLE_SIZE_MASK = 0x1fff;
/** INDEX_AM_RESERVED_BIT, whose meaning depends on the access method. */
export const TUPLE_AM_BIT = 0x2000;

export const INVALID_BLOCK = 0xffffffff;
/** The offset of the contents on a page without line pointers: the MAXALIGNed header size. */
export const PAGE_CONTENTS = 24;

/** Items up to this size are copied in a byte loop, which is faster than creating a view for a native copy. */
const BYTES_LOOP_MAX = 64;
const MAIN_INFO_MASK = 0xf0;
const BRIN_OP_MASK = 0x70;

/** Size of the index tuple at `at`, as its header says (IndexTupleSize). */
export function tupleSize(bytes: Buffer, at: number): number {
  return bytes.readUInt16LE(at + TUPLE_INFO) & TUPLE_SIZE_MASK;
}

/** Reads a BlockIdData: a block number stored as two 16-bit halves, high half first. */
export function readBlockId(bytes: Buffer, at: number): number {
  return bytes.readUInt16LE(at) * 0x10000 + bytes.readUInt16LE(at + 2);
}

export function writeBlockId(bytes: Buffer, block: number, at: number): void {
  bytes.writeUInt16LE(block >>> 16, at);
  bytes.writeUInt16LE(block & 0xffff, at + 2);
}

export function writeItemPointer(bytes: Buffer, block: number, offsetNumber: number, at: number): void {
  writeBlockId(bytes, block, at);
  bytes.writeUInt16LE(offsetNumber, at + 4);
}

/** Returns the page offset of the item with this offset number. Throws RedoError if the page has no such item. */
export function itemStart(page: Buffer, record: WalRecord, offsetNumber: number): number {
  if (offsetNumber < 1 || offsetNumber > pageMaxOffset(page)) {
    throw misfit(record, `the record refers to item ${offsetNumber} of a page with ${pageMaxOffset(page)} items`);
  }
  return itemOffset(page, offsetNumber);
}

/** Inserts `length` bytes at `start` of `bytes` into the page as item `offsetNumber`. Later items shift up. */
export function addItem(
  page: Buffer,
  record: WalRecord,
  bytes: Buffer,
  start: number,
  length: number,
  offsetNumber: number,
): void {
  if (start < 0 || length < 0 || start + length > bytes.length)
    throw misfit(record, `item ${offsetNumber} of ${length} bytes extends beyond its source`);
  if (offsetNumber === 0 || pageReserveItem(page, length, offsetNumber, 0) !== offsetNumber) {
    throw misfit(record, `item ${offsetNumber} of ${length} bytes does not fit the page`);
  }
  const upper = pageUpper(page);
  if (length > BYTES_LOOP_MAX) page.set(bytes.subarray(start, start + length), upper);
  else for (let i = 0; i < length; i++) page[upper + i] = bytes[start + i]!;
}

/** Deletes the items whose offset numbers are the `count` ascending u16 values at `start` in `bytes`. */
export function deleteItems(page: Buffer, bytes: Buffer, start: number, count: number): void {
  pageIndexMultiDelete(page, readOffsets(bytes, start, count));
}

/**
 * Copies an array of u16 offset numbers out of a WAL record. A copy is needed because the array may be unaligned in the
 * record.
 */
export function readOffsets(bytes: Buffer, start: number, count: number): Uint16Array {
  const offsets = new Uint16Array(count);
  for (let i = 0; i < count; i++) offsets[i] = bytes.readUInt16LE(start + i * 2);
  return offsets;
}

/**
 * Returns the offset of the page's special space, which holds the access method's opaque data. Throws RedoError if it
 * has no room for `size` bytes.
 */
export function specialOffset(page: Buffer, record: WalRecord, size: number): number {
  const special = page.readUInt16LE(16);
  if (special + size > BLOCK_SIZE || special < PAGE_CONTENTS) {
    throw misfit(record, `page has its special space at ${special}, ${size} bytes are expected there`);
  }
  return special;
}

/** Returns the block number of block reference `blockId`. Throws RedoError if the record lacks it. */
export function blockNumber(record: WalRecord, blockId: number): number {
  const block = findBlock(record, blockId);
  if (block === undefined) throw misfit(record, `the record has no block ${blockId}`);
  return block.blk;
}

/**
 * Builds the error for a WAL record that cannot be replayed, because it does not fit the page or lacks the layout that
 * its record type requires.
 */
export function misfit(record: WalRecord, reason: string): RedoError {
  return new RedoError(rmgrName(record.rmid), typeName(record), record.startLsn, reason);
}

/** Builds the error for a block reference that the record's type does not define. */
export function strayBlock(record: WalRecord, blockId: number): RedoError {
  return misfit(record, `records of this type do not change block ${blockId}`);
}

export function unknownType(record: WalRecord): RedoError {
  return misfit(record, 'unknown record type');
}

/** Names of the index access methods' record types as pg_waldump prints them, by their info bits. */
const TYPE_NAMES: Readonly<Record<string, Readonly<Record<number, string>>>> = {
  Btree: {
    0x00: 'INSERT_LEAF',
    0x10: 'INSERT_UPPER',
    0x20: 'INSERT_META',
    0x30: 'SPLIT_L',
    0x40: 'SPLIT_R',
    0x50: 'INSERT_POST',
    0x60: 'DEDUP',
    0x70: 'DELETE',
    0x80: 'UNLINK_PAGE',
    0x90: 'UNLINK_PAGE_META',
    0xa0: 'NEWROOT',
    0xb0: 'MARK_PAGE_HALFDEAD',
    0xc0: 'VACUUM',
    0xd0: 'REUSE_PAGE',
    0xe0: 'META_CLEANUP',
  },
  Hash: {
    0x00: 'INIT_META_PAGE',
    0x10: 'INIT_BITMAP_PAGE',
    0x20: 'INSERT',
    0x30: 'ADD_OVFL_PAGE',
    0x40: 'SPLIT_ALLOCATE_PAGE',
    0x50: 'SPLIT_PAGE',
    0x60: 'SPLIT_COMPLETE',
    0x70: 'MOVE_PAGE_CONTENTS',
    0x80: 'SQUEEZE_PAGE',
    0x90: 'DELETE',
    0xa0: 'SPLIT_CLEANUP',
    0xb0: 'UPDATE_META_PAGE',
    0xc0: 'VACUUM_ONE_PAGE',
  },
  Gin: {
    0x10: 'CREATE_PTREE',
    0x20: 'INSERT',
    0x30: 'SPLIT',
    0x40: 'VACUUM_PAGE',
    0x50: 'DELETE_PAGE',
    0x60: 'UPDATE_META_PAGE',
    0x70: 'INSERT_LISTPAGE',
    0x80: 'DELETE_LISTPAGE',
    0x90: 'VACUUM_DATA_LEAF_PAGE',
  },
  Gist: {
    0x00: 'PAGE_UPDATE',
    0x10: 'DELETE',
    0x20: 'PAGE_REUSE',
    0x30: 'PAGE_SPLIT',
    0x60: 'PAGE_DELETE',
    0x70: 'ASSIGN_LSN',
  },
  SPGist: {
    0x10: 'ADD_LEAF',
    0x20: 'MOVE_LEAFS',
    0x30: 'ADD_NODE',
    0x40: 'SPLIT_TUPLE',
    0x50: 'PICKSPLIT',
    0x60: 'VACUUM_LEAF',
    0x70: 'VACUUM_ROOT',
    0x80: 'VACUUM_REDIRECT',
  },
  BRIN: {
    0x00: 'CREATE_INDEX',
    0x10: 'INSERT',
    0x20: 'UPDATE',
    0x30: 'SAMEPAGE_UPDATE',
    0x40: 'REVMAP_EXTEND',
    0x50: 'DESUMMARIZE',
  },
  Generic: { 0x00: 'Generic' },
};

/**
 * Returns every known record type of the index access methods, as `resource manager/type`. BRIN's "+INIT" variants are
 * not listed separately.
 */
export function indexRecordTypes(): readonly string[] {
  return Object.entries(TYPE_NAMES).flatMap(([rmgr, types]) => Object.values(types).map((type) => `${rmgr}/${type}`));
}

/** Returns the pg_waldump name of an index record's type, without BRIN's "+INIT" suffix. */
export function typeName(record: WalRecord): string {
  const info = record.info & (record.rmid === RM_BRIN ? BRIN_OP_MASK : MAIN_INFO_MASK);
  return TYPE_NAMES[rmgrName(record.rmid)]?.[info] ?? `0x${info.toString(16)}`;
}
