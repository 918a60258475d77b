/**
 * Redo of B-tree records, one block at a time (Postgres: nbtxlog.c, nbtdedup.c, nbtree.h). The record layouts are the
 * same in Postgres 15 to 19.
 *
 * A page holds line pointers and index tuples. If it has a right sibling, its first item is the high key. Special
 * space:
 *   0   u32  left sibling, 0 for none (preserved on a deleted page)
 *   4   u32  right sibling, 0 for none
 *   8   u32  level, 0 for leaves
 *   12  u16  BTP_* flags
 *   14  u16  vacuum cycle ID
 * A posting list tuple has TUPLE_AM_BIT set. Its item pointer holds the offset of the list as the block number, and
 * 0x2000 | count as the offset number. The list is an array of item pointers.
 *
 * Block references by record type:
 *   INSERT_*               0 page, 1 child whose split is completed (except LEAF, POST), 2 meta page (META)
 *   SPLIT_*                0 left half, 1 right half (initialised), 2 right sibling,
 *                          3 child whose split is completed (not for leaves)
 *   DEDUP, VACUUM, DELETE  0 page
 *   MARK_PAGE_HALFDEAD     0 leaf (initialised), 1 parent
 *   UNLINK_PAGE(_META)     0 target (initialised), 1 left sibling, 2 right sibling,
 *                          3 leaf of the subtree (initialised), 4 meta page
 *   NEWROOT                0 root (initialised), 1 left child, 2 meta page
 *   META_CLEANUP           0 meta page; meta pages are always initialised
 *   REUSE_PAGE             none
 *
 * Invariant: tuples have the same physical order as on the primary, because wal_consistency_checking compares bytes.
 */

import { maxAlign } from '../../postgres/lsn.ts';
import {
  ITEM_ID_SIZE,
  LP_NORMAL,
  itemLength,
  makeItemId,
  pageIndexTupleDelete,
  pageIndexTupleOverwrite,
  pageInit,
  pageLower,
  pageMaxOffset,
  pageUpper,
  setPageLower,
  setPageUpper,
  viewOfPage,
} from '../../postgres/page.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { findBlock } from '../../postgres/wal/record.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { copyBytes, viewOf } from '../layers/copy-bytes.ts';
import {
  ITEM_POINTER_SIZE,
  PAGE_CONTENTS,
  TUPLE_AM_BIT,
  TUPLE_HEADER_SIZE,
  TUPLE_INFO,
  TUPLE_SIZE_MASK,
  addItem,
  blockNumber,
  deleteItems,
  itemStart,
  misfit,
  readBlockId,
  specialOffset,
  strayBlock,
  tupleSize,
  unknownType,
  writeBlockId,
  writeItemPointer,
} from './index-tuple.ts';
import { maskLpFlags, maskPageHintBits, maskPageLsnAndChecksum, maskUnusedSpace } from './masks.ts';

const INSERT_LEAF = 0x00;
const INSERT_UPPER = 0x10;
const INSERT_META = 0x20;
const SPLIT_L = 0x30;
const SPLIT_R = 0x40;
const INSERT_POST = 0x50;
const DEDUP = 0x60;
const DELETE = 0x70;
const UNLINK_PAGE = 0x80;
const UNLINK_PAGE_META = 0x90;
const NEWROOT = 0xa0;
const MARK_PAGE_HALFDEAD = 0xb0;
const VACUUM = 0xc0;
const META_CLEANUP = 0xe0;

const OPAQUE_SIZE = 16;
const PREV = 0;
const NEXT = 4;
const LEVEL = 8;
const FLAGS = 12;
const CYCLE_ID = 14;

const BTP_LEAF = 0x001;
const BTP_ROOT = 0x002;
const BTP_DELETED = 0x004;
const BTP_META = 0x008;
const BTP_HALF_DEAD = 0x010;
const BTP_SPLIT_END = 0x020;
const BTP_HAS_GARBAGE = 0x040;
const BTP_INCOMPLETE_SPLIT = 0x080;
const BTP_HAS_FULLXID = 0x100;

const HIGH_KEY = 1;
const IS_POSTING = 0x2000;
const POSTING_COUNT_MASK = 0x0fff;

const META_MAGIC = 0x053162;
const META_SIZE = 48;

/**
 * Scratch space for a B-tree page and a tuple under construction, and for a posting list's item pointers. Redo is
 * synchronous, so all records can share it.
 */
const scratchPage = Buffer.alloc(BLOCK_SIZE);
const scratchPageView = viewOf(scratchPage);
const scratchTids = Buffer.alloc(BLOCK_SIZE);
const scratchTidsView = viewOf(scratchTids);
const scratchTuple = Buffer.alloc(BLOCK_SIZE);
const scratchTupleView = viewOf(scratchTuple);

/**
 * Replays a B-tree WAL record on one of the pages that it references, selected by `blockId`. Returns false if the page
 * is unchanged. Does not set the page LSN.
 */
export function redoBtree(page: Buffer, record: WalRecord, blockId: number, _version: PgVersion): boolean {
  const block = findBlock(record, blockId);
  if (block === undefined) throw strayBlock(record, blockId);
  const type = record.info & 0xf0;
  switch (type) {
    case INSERT_LEAF:
    case INSERT_UPPER:
    case INSERT_META:
    case INSERT_POST:
      if (blockId === 0) insert(page, record, block, type === INSERT_POST);
      else if (blockId === 1 && type !== INSERT_LEAF && type !== INSERT_POST) clearIncompleteSplit(page, record);
      else if (blockId === 2 && type === INSERT_META) restoreMeta(page, record, block);
      else throw strayBlock(record, blockId);
      return true;
    case SPLIT_L:
    case SPLIT_R:
      if (blockId === 0) splitLeft(page, record, block, type === SPLIT_L);
      else if (blockId === 1) splitRight(page, record, block);
      else if (blockId === 2) setOpaque32(page, record, PREV, blockNumber(record, 1));
      else if (blockId === 3) clearIncompleteSplit(page, record);
      else throw strayBlock(record, blockId);
      return true;
    case DEDUP:
      if (blockId !== 0) throw strayBlock(record, blockId);
      deduplicate(page, record, block);
      return true;
    case VACUUM:
      if (blockId !== 0) throw strayBlock(record, blockId);
      vacuum(page, record, block, record.mainOffset);
      return true;
    case DELETE:
      if (blockId !== 0) throw strayBlock(record, blockId);
      vacuum(page, record, block, record.mainOffset + 4);
      return true;
    case MARK_PAGE_HALFDEAD:
      if (blockId === 0) initHalfDead(page, record, 8, 12, 16);
      else if (blockId === 1) removeDownlink(page, record);
      else throw strayBlock(record, blockId);
      return true;
    case UNLINK_PAGE:
    case UNLINK_PAGE_META:
      if (blockId === 4 && type === UNLINK_PAGE_META) restoreMeta(page, record, block);
      else unlink(page, record, blockId);
      return true;
    case NEWROOT:
      if (blockId === 0) newRoot(page, record, block);
      else if (blockId === 1) clearIncompleteSplit(page, record);
      else if (blockId === 2) restoreMeta(page, record, block);
      else throw strayBlock(record, blockId);
      return true;
    case META_CLEANUP:
      if (blockId !== 0) throw strayBlock(record, blockId);
      restoreMeta(page, record, block);
      return true;
    default:
      throw unknownType(record);
  }
}

/** Masks the bytes that may differ between the primary's page and the replayed page (btree_mask). */
export function maskBtree(page: Buffer, _blk: number, _version: PgVersion): void {
  maskPageLsnAndChecksum(page);
  maskPageHintBits(page);
  maskUnusedSpace(page);
  const opaque = page.readUInt16LE(16);
  const flags = page.readUInt16LE(opaque + FLAGS);
  if ((flags & BTP_LEAF) !== 0) maskLpFlags(page);
  page.writeUInt16LE(flags & ~(BTP_HAS_GARBAGE | BTP_SPLIT_END), opaque + FLAGS);
  page.writeUInt16LE(0, opaque + CYCLE_ID);
}

/**
 * Replays block 0 of INSERT_*. Main data: u16 offset number. Block data: the tuple, preceded by a u16 split position
 * for a posting list split.
 */
function insert(page: Buffer, record: WalRecord, block: WalBlock, isPostingSplit: boolean): void {
  const bytes = record.bytes;
  const offsetNumber = bytes.readUInt16LE(record.mainOffset);
  if (!isPostingSplit) {
    addItem(page, record, bytes, block.dataOffset, block.dataLength, offsetNumber);
    return;
  }
  const at = bytes.readUInt16LE(block.dataOffset);
  const newItem = copyTuple(bytes, block.dataOffset + 2);
  const posting = itemStart(page, record, offsetNumber - 1);
  const split = swapPosting(record, newItem, page, posting, at);
  split.copy(page, posting);
  addItem(page, record, newItem, 0, newItem.length, offsetNumber);
}

/**
 * Replays block 0 of SPLIT_*, which keeps the left part of the page.
 *
 * Main data: u32 level, u16 first offset number that moves right, u16 offset number of the new item, u16 split position
 * in the posting list before the new item (0 for none). Block data: the new item (if it goes left or a posting list is
 * split), then the left page's new high key.
 */
function splitLeft(page: Buffer, record: WalRecord, block: WalBlock, newItemOnLeft: boolean): void {
  const bytes = record.bytes;
  const level = bytes.readUInt32LE(record.mainOffset);
  const firstRight = bytes.readUInt16LE(record.mainOffset + 4);
  const newItemOffset = bytes.readUInt16LE(record.mainOffset + 6);
  const postingAt = bytes.readUInt16LE(record.mainOffset + 8);

  let at = block.dataOffset;
  let newItem: Buffer | undefined;
  let replaced = 0;
  let replacement: Buffer | undefined;
  if (newItemOnLeft || postingAt !== 0) {
    newItem = copyTuple(bytes, at);
    at += maxAlign(newItem.length);
    if (postingAt !== 0) {
      replaced = newItemOffset - 1;
      replacement = swapPosting(record, newItem, page, itemStart(page, record, replaced), postingAt);
    }
  }

  const left = startCopy(page, record);
  addItem(left, record, bytes, at, maxAlign(tupleSize(bytes, at)), HIGH_KEY);
  let to = HIGH_KEY + 1;
  let from = firstDataKey(page, record);
  for (; from < firstRight; from++) {
    if (from === replaced && replacement !== undefined) {
      addItem(left, record, replacement, 0, replacement.length, to++);
      continue;
    }
    if (newItemOnLeft && from === newItemOffset && newItem !== undefined) {
      addItem(left, record, newItem, 0, newItem.length, to++);
    }
    appendToCopy(page, record, itemStart(page, record, from), itemLength(page, from));
    to++;
  }
  if (newItemOnLeft && from === newItemOffset && newItem !== undefined) {
    addItem(left, record, newItem, 0, newItem.length, to++);
  }
  left.copy(page);

  const opaque = specialOffset(page, record, OPAQUE_SIZE);
  page.writeUInt32LE(blockNumber(record, 1), opaque + NEXT);
  page.writeUInt16LE(BTP_INCOMPLETE_SPLIT | (level === 0 ? BTP_LEAF : 0), opaque + FLAGS);
  page.writeUInt16LE(0, opaque + CYCLE_ID);
}

/** Replays block 1 of a B-tree SPLIT_* record: builds the right half from the tuples in the record. */
function splitRight(page: Buffer, record: WalRecord, block: WalBlock): void {
  const level = record.bytes.readUInt32LE(record.mainOffset);
  const next = findBlock(record, 2)?.blk ?? 0;
  initPage(page, blockNumber(record, 0), next, level, level === 0 ? BTP_LEAF : 0);
  restoreTuples(page, record, block);
}

/**
 * Replays DEDUP, which merges runs of tuples into posting lists. Main data: u16 number of runs. Block data, per run:
 * u16 offset number of its first tuple, u16 number of tuples.
 */
function deduplicate(page: Buffer, record: WalRecord, block: WalBlock): void {
  const bytes = record.bytes;
  const intervals = bytes.readUInt16LE(record.mainOffset);
  const merged = startCopy(page, record);
  const first = firstDataKey(page, record);
  const last = pageMaxOffset(page);
  if (first !== HIGH_KEY) {
    addItem(merged, record, page, itemStart(page, record, HIGH_KEY), itemLength(page, HIGH_KEY), HIGH_KEY);
  }

  let to = first;
  let interval = 0;
  let from = first;
  while (from <= last) {
    const base = itemStart(page, record, from);
    const at = block.dataOffset + interval * 4;
    if (interval < intervals && bytes.readUInt16LE(at) === from) {
      const items = bytes.readUInt16LE(at + 2);
      if (items === 0) throw misfit(record, `empty run of tuples at ${from}`);
      let length = 0;
      for (let i = 0; i < items; i++) length = collectTids(page, itemStart(page, record, from + i), length);
      addItem(merged, record, scratchTuple, 0, formPosting(page, base, length), to++);
      interval++;
      from += items;
    } else {
      appendToCopy(page, record, base, tupleSize(page, base));
      to++;
      from++;
    }
  }
  if (interval !== intervals) throw misfit(record, `${interval} of its ${intervals} runs of tuples are on the page`);

  clearFlags(merged, record, BTP_HAS_GARBAGE);
  merged.copy(page);
}

/**
 * Replays VACUUM and DELETE. The counts at `countsAt` are u16 deleted and u16 updated. Block data: the deleted offset
 * numbers, the updated offset numbers, then per updated tuple a u16 count and the indexes to remove from its posting
 * list.
 */
function vacuum(page: Buffer, record: WalRecord, block: WalBlock, countsAt: number): void {
  const bytes = record.bytes;
  const deletedCount = bytes.readUInt16LE(countsAt);
  const updatedCount = bytes.readUInt16LE(countsAt + 2);
  const updated = block.dataOffset + deletedCount * 2;
  let at = updated + updatedCount * 2;
  for (let i = 0; i < updatedCount; i++) {
    const offsetNumber = bytes.readUInt16LE(updated + i * 2);
    const count = bytes.readUInt16LE(at);
    const tuple = shrinkPosting(record, page, itemStart(page, record, offsetNumber), at + 2, count);
    if (!pageIndexTupleOverwrite(page, offsetNumber, tuple)) {
      throw misfit(record, `tuple ${offsetNumber} does not fit when its posting list has shrunk`);
    }
    at += 2 + count * 2;
  }
  if (deletedCount > 0) deleteItems(page, bytes, block.dataOffset, deletedCount);
  clearFlags(page, record, BTP_HAS_GARBAGE);
}

/**
 * Replays block 1 of MARK_PAGE_HALFDEAD: replaces the parent's downlink to the leaf with the next downlink, and deletes
 * that next item.
 */
function removeDownlink(page: Buffer, record: WalRecord): void {
  const offsetNumber = record.bytes.readUInt16LE(record.mainOffset);
  const rightSibling = readBlockId(page, itemStart(page, record, offsetNumber + 1));
  writeBlockId(page, rightSibling, itemStart(page, record, offsetNumber));
  pageIndexTupleDelete(page, offsetNumber + 1);
}

/**
 * Replays UNLINK_PAGE. Main data: u32 left sibling, u32 right sibling, u32 level, 4 unused bytes, u64 safe xid; then,
 * for the leaf at the bottom of the subtree, u32 left sibling, u32 right sibling, u32 top parent.
 */
function unlink(page: Buffer, record: WalRecord, blockId: number): void {
  const main = record.mainOffset;
  const left = record.bytes.readUInt32LE(main);
  const right = record.bytes.readUInt32LE(main + 4);
  if (blockId === 0) {
    const level = record.bytes.readUInt32LE(main + 8);
    initPage(page, left, right, level, BTP_DELETED | BTP_HAS_FULLXID | (level === 0 ? BTP_LEAF : 0));
    record.bytes.copy(page, PAGE_CONTENTS, main + 16, main + 24);
    page.writeUInt16LE(PAGE_CONTENTS + 8, 12);
  } else if (blockId === 1) setOpaque32(page, record, NEXT, right);
  else if (blockId === 2) setOpaque32(page, record, PREV, left);
  else if (blockId === 3) initHalfDead(page, record, 24, 28, 32);
  else throw strayBlock(record, blockId);
}

/**
 * Initialises a half-dead B-tree leaf page. The block numbers of its left sibling, right sibling and top parent are
 * read from the WAL record's main data, at the given offsets.
 */
function initHalfDead(page: Buffer, record: WalRecord, leftAt: number, rightAt: number, topParentAt: number): void {
  const { bytes, mainOffset: main } = record;
  initPage(page, bytes.readUInt32LE(main + leftAt), bytes.readUInt32LE(main + rightAt), 0, BTP_HALF_DEAD | BTP_LEAF);
  const highKey = Buffer.alloc(TUPLE_HEADER_SIZE);
  writeItemPointer(highKey, bytes.readUInt32LE(main + topParentAt), 0, 0);
  highKey.writeUInt16LE(TUPLE_AM_BIT | TUPLE_HEADER_SIZE, TUPLE_INFO);
  addItem(page, record, highKey, 0, highKey.length, HIGH_KEY);
}

/** Replays block 0 of NEWROOT. Main data: u32 block number of the root, u32 its level. */
function newRoot(page: Buffer, record: WalRecord, block: WalBlock): void {
  const level = record.bytes.readUInt32LE(record.mainOffset + 4);
  initPage(page, 0, 0, level, BTP_ROOT | (level === 0 ? BTP_LEAF : 0));
  if (level > 0) restoreTuples(page, record, block);
}

/**
 * Rebuilds the meta page. Block data: u32 version, u32 root, u32 level, u32 fast root, u32 fast level, u32 pages
 * deleted by the last cleanup, u8 allequalimage. On the page, these follow the magic number. The obsolete heap tuple
 * count of the last cleanup is set to -1.
 */
function restoreMeta(page: Buffer, record: WalRecord, block: WalBlock): void {
  initPage(page, 0, 0, 0, BTP_META);
  page.writeUInt32LE(META_MAGIC, PAGE_CONTENTS);
  record.bytes.copy(page, PAGE_CONTENTS + 4, block.dataOffset, block.dataOffset + 24);
  page.writeDoubleLE(-1, PAGE_CONTENTS + 32);
  page[PAGE_CONTENTS + 40] = record.bytes[block.dataOffset + 24]!;
  page.writeUInt16LE(PAGE_CONTENTS + META_SIZE, 12);
}

/**
 * Adds the B-tree tuples in the WAL record's block data to the page. The record lists them by byte position on the
 * original page, which is the reverse of item order. They are added last to first, so that each returns to its original
 * position.
 */
function restoreTuples(page: Buffer, record: WalRecord, block: WalBlock): void {
  const end = block.dataOffset + block.dataLength;
  const starts: number[] = [];
  for (let at = block.dataOffset; at < end;) {
    const size = maxAlign(tupleSize(record.bytes, at));
    if (size === 0) throw misfit(record, `tuple of size zero in the data of block ${block.id}`);
    starts.push(at);
    at += size;
  }
  for (let i = starts.length - 1; i >= 0; i--) {
    const at = starts[i]!;
    addItem(page, record, record.bytes, at, maxAlign(tupleSize(record.bytes, at)), starts.length - i);
  }
}

function initPage(page: Buffer, prev: number, next: number, level: number, flags: number): void {
  pageInit(page, OPAQUE_SIZE);
  const opaque = BLOCK_SIZE - OPAQUE_SIZE;
  page.writeUInt32LE(prev, opaque + PREV);
  page.writeUInt32LE(next, opaque + NEXT);
  page.writeUInt32LE(level, opaque + LEVEL);
  page.writeUInt16LE(flags, opaque + FLAGS);
}

/** Returns an empty scratch page with the special space of `page`. The caller fills it and copies it over `page`. */
function startCopy(page: Buffer, record: WalRecord): Buffer {
  const opaque = specialOffset(page, record, OPAQUE_SIZE);
  pageInit(scratchPage, BLOCK_SIZE - opaque);
  page.copy(scratchPage, opaque, opaque);
  return scratchPage;
}

/** Appends the item at `start` of `page` to the page of `startCopy`. It is several times faster than `addItem`. */
function appendToCopy(page: Buffer, record: WalRecord, start: number, length: number): void {
  const lower = pageLower(scratchPage);
  const upper = pageUpper(scratchPage) - ((length + 7) & ~7);
  if (lower + ITEM_ID_SIZE > upper) throw misfit(record, `an item of ${length} bytes does not fit the page`);
  copyBytes(viewOfPage(page), start, scratchPageView, upper, length);
  scratchPageView.setUint32(lower, makeItemId(upper, LP_NORMAL, length), true);
  setPageLower(scratchPage, lower + ITEM_ID_SIZE);
  setPageUpper(scratchPage, upper);
}

function setOpaque32(page: Buffer, record: WalRecord, field: number, value: number): void {
  page.writeUInt32LE(value, specialOffset(page, record, OPAQUE_SIZE) + field);
}

function clearFlags(page: Buffer, record: WalRecord, flags: number): void {
  const at = specialOffset(page, record, OPAQUE_SIZE) + FLAGS;
  page.writeUInt16LE(page.readUInt16LE(at) & ~flags, at);
}

function clearIncompleteSplit(page: Buffer, record: WalRecord): void {
  clearFlags(page, record, BTP_INCOMPLETE_SPLIT);
}

/** Returns the offset number of the first item that is not the high key. */
function firstDataKey(page: Buffer, record: WalRecord): number {
  return page.readUInt32LE(specialOffset(page, record, OPAQUE_SIZE) + NEXT) === 0 ? HIGH_KEY : HIGH_KEY + 1;
}

function isPosting(bytes: Buffer, tuple: number): boolean {
  return (
    (bytes.readUInt16LE(tuple + TUPLE_INFO) & TUPLE_AM_BIT) !== 0 && (bytes.readUInt16LE(tuple + 4) & IS_POSTING) !== 0
  );
}

function postingCount(bytes: Buffer, tuple: number): number {
  return bytes.readUInt16LE(tuple + 4) & POSTING_COUNT_MASK;
}

function copyTuple(bytes: Buffer, at: number): Buffer {
  return Buffer.from(bytes.subarray(at, at + tupleSize(bytes, at)));
}

/**
 * Splits a posting list around the new item (_bt_swap_posting). The list takes the new item's heap pointer at index
 * `at`, and gives its last pointer to the new item. Returns the new posting tuple, which has the same size. Modifies
 * `newItem`, but not the page.
 */
function swapPosting(record: WalRecord, newItem: Buffer, page: Buffer, posting: number, at: number): Buffer {
  const count = postingCount(page, posting);
  if (!isPosting(page, posting) || at <= 0 || at >= count) {
    throw misfit(record, `posting list of ${count} cannot be split at ${at}`);
  }
  const split = copyTuple(page, posting);
  const list = readBlockId(split, 0);
  const last = list + (count - 1) * ITEM_POINTER_SIZE;
  const place = list + at * ITEM_POINTER_SIZE;
  split.copyWithin(place + ITEM_POINTER_SIZE, place, last);
  newItem.copy(split, place, 0, ITEM_POINTER_SIZE);
  page.copy(newItem, 0, posting + last, posting + last + ITEM_POINTER_SIZE);
  return split;
}

/**
 * Copies a B-tree tuple's heap pointers (TIDs) into the `scratchTids` buffer, at byte offset `length`. Returns the
 * buffer's new used length, in bytes.
 */
function collectTids(page: Buffer, tuple: number, length: number): number {
  const posting = isPosting(page, tuple);
  const from = posting ? tuple + readBlockId(page, tuple) : tuple;
  const bytes = (posting ? postingCount(page, tuple) : 1) * ITEM_POINTER_SIZE;
  copyBytes(viewOfPage(page), from, scratchTidsView, length, bytes);
  return length + bytes;
}

/**
 * Copies the tuple at `base` to `scratchTuple`, with its heap pointers replaced by `length` bytes of `scratchTids`
 * (_bt_form_posting). Returns its size.
 */
function formPosting(page: Buffer, base: number, length: number): number {
  const keySize = isPosting(page, base) ? readBlockId(page, base) : tupleSize(page, base);
  const count = length / ITEM_POINTER_SIZE;
  const size = count > 1 ? maxAlign(keySize + length) : keySize;
  copyBytes(viewOfPage(page), base, scratchTupleView, 0, keySize);
  const info = (scratchTuple.readUInt16LE(TUPLE_INFO) & ~TUPLE_SIZE_MASK) | size;
  if (count > 1) {
    scratchTuple.writeUInt16LE(info | TUPLE_AM_BIT, TUPLE_INFO);
    writeItemPointer(scratchTuple, keySize, count | IS_POSTING, 0);
    copyBytes(scratchTidsView, 0, scratchTupleView, keySize, length);
    for (let at = keySize + length; at < size; at++) scratchTupleView.setUint8(at, 0);
  } else {
    scratchTuple.writeUInt16LE(info & ~TUPLE_AM_BIT, TUPLE_INFO);
    copyBytes(scratchTidsView, 0, scratchTupleView, 0, ITEM_POINTER_SIZE);
  }
  return size;
}

/**
 * Copies the posting tuple at page offset `tuple` to `scratchTuple`, with `count` of its heap pointers removed. The WAL
 * record lists the positions to remove at offset `lost`, as ascending u16 values.
 */
function shrinkPosting(record: WalRecord, page: Buffer, tuple: number, lost: number, count: number): Buffer {
  if (!isPosting(page, tuple))
    throw misfit(record, 'cannot remove heap pointers from a tuple that is not a posting list');
  const list = tuple + readBlockId(page, tuple);
  const all = postingCount(page, tuple);
  let length = 0;
  let next = 0;
  for (let i = 0; i < all; i++) {
    if (next < count && record.bytes.readUInt16LE(lost + next * 2) === i) {
      next++;
      continue;
    }
    const from = list + i * ITEM_POINTER_SIZE;
    copyBytes(viewOfPage(page), from, scratchTidsView, length, ITEM_POINTER_SIZE);
    length += ITEM_POINTER_SIZE;
  }
  if (next !== count || length === 0)
    throw misfit(record, `posting list of ${all} heap pointers is too short to remove ${count}`);
  return scratchTuple.subarray(0, formPosting(page, tuple, length));
}
