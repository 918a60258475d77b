/**
 * Redo of heap2 records, one block at a time (Postgres: heapam.c, pruneheap.c, heapam_xlog.h, heapdesc.c).
 *
 *   type               main data                                    blocks
 *   0x00 REWRITE       for logical decoding only                    none
 *   0x70 NEW_CID       for logical decoding only                    none
 *   0x40 VISIBLE       u32 horizon, u8 flags                        0 visibility map page, 1 heap page
 *   0x50 MULTI_INSERT  u8 flags, u8 pad, u16 count, u16 offsets[]   0 page; data per tuple, 2-byte aligned:
 *   0xd0 …+INIT        no offsets; the items are 1, 2, …              u16 length, u16 infomask2, u16 infomask,
 *                                                                     u8 hoff, the tuple from byte 23
 *   0x60 LOCK_UPDATED  u32 xmax, u16 offset, u8 infobits, u8 flags  0 page
 * MULTI_INSERT and LOCK_UPDATED may also reference visibility map pages whose bits are cleared (cleared-visibility.ts).
 *
 * From Postgres 17, one record format prunes, freezes and vacuums:
 *   0x10, 0x20, 0x30 PRUNE_*  u8 reason, u8 flags, u32 horizon?     0 page
 * Its block data has each of these parts only if the flag is set:
 *   0x10 freeze plans   u16 count, u16 pad, plan[count]
 *                       plan: u32 xmax, u16 infomask2, u16 infomask, u8 flags, u8 pad, u16 tuples
 *   0x20 redirections   u16 count, {u16 from, u16 to}[count]
 *   0x40 dead           u16 count, u16[count]
 *   0x80 now unused     u16 count, u16[count]
 *   then the u16 offsets of the tuples of all plans
 *
 * From Postgres 19, there is no VISIBLE. These records set visibility instead, with the map page as block 1:
 *   PRUNE_*            u16 flags, u32 horizon?                      flags 0x100 all-visible, 0x200 all-frozen
 *   MULTI_INSERT       with the flag ALL_FROZEN_SET
 *
 * Up to Postgres 16, each with block 0 as the page:
 *   0x10 PRUNE         u32 horizon, u16 redirected, u16 dead        data: from/to pairs, dead, then now unused
 *   0x20 VACUUM        u16 now unused                               data: u16 offsets
 *   0x30 FREEZE_PAGE   u32 horizon, u16 count                       data in 16: plan[count], then u16 offsets
 *                      data in 15: {u32 xmax, u16 offset, u16 infomask2, u16 infomask, u8 flags, u8 pad}[count]
 */

import {
  BLOCK_SIZE,
  ITEM_ID_SIZE,
  LP_NORMAL,
  MAX_HEAP_TUPLES_PER_PAGE,
  PAGE_HEADER_SIZE,
  PD_ALL_VISIBLE,
  PageError,
  makeItemId,
  pageInit,
  pageIsNew,
  pageMaxOffset,
  pageRepairFragmentation,
  pageTruncateLinePointerArray,
  setItemDead,
  setItemRedirect,
  setItemUnused,
  setPageFlag,
  setPageLower,
  setPagePruneXid,
  setPageUpper,
} from '../../postgres/page.ts';
import { FORK_VM } from '../../postgres/relation.ts';
import { versionFacts } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { findBlock } from '../../postgres/wal/record.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { copyBytes, viewOf } from '../layers/copy-bytes.ts';
import { redoClearedVisibility } from './cleared-visibility.ts';
import {
  VISIBILITYMAP_ALL_VISIBLE,
  VISIBILITYMAP_VALID_BITS,
  visibilityMapBlock,
  visibilityMapByte,
  visibilityMapShift,
} from './derived.ts';
import {
  CID,
  COMBOCID,
  CTID,
  INFOMASK,
  INFOMASK2,
  TUPLE_HEADER_SIZE,
  XMAX,
  XMIN,
  getU16,
  heapTupleAt,
  setXmaxBits,
} from './heap-tuple.ts';
import {
  HEAP_INIT_PAGE,
  INSERT_ALL_FROZEN_SET,
  INSERT_ALL_VISIBLE_CLEARED,
  addTuple,
  need,
  setPrunableUnlessFrozen,
} from './heap.ts';

const OPMASK = 0x70;
export const HEAP2_REWRITE = 0x00;
export const HEAP2_PRUNE_ON_ACCESS = 0x10;
export const HEAP2_PRUNE_VACUUM_SCAN = 0x20;
export const HEAP2_PRUNE_VACUUM_CLEANUP = 0x30;
export const HEAP2_VISIBLE = 0x40;
export const HEAP2_MULTI_INSERT = 0x50;
export const HEAP2_LOCK_UPDATED = 0x60;
export const HEAP2_NEW_CID = 0x70;

const PRUNE_CLEANUP_LOCK = 0x04;
const PRUNE_HAS_FREEZE_PLANS = 0x10;
const PRUNE_HAS_REDIRECTIONS = 0x20;
const PRUNE_HAS_DEAD_ITEMS = 0x40;
const PRUNE_HAS_NOW_UNUSED_ITEMS = 0x80;
const PRUNE_ALL_VISIBLE = 0x100;
const PRUNE_ALL_FROZEN = 0x200;

const FREEZE_XVAC = 0x02;
const INVALID_XVAC = 0x04;
const FROZEN_XID = 2;
const FREEZE_PLAN_SIZE = 12;
const MULTI_INSERT_HEADER_SIZE = 7;

/**
 * Replays a Heap2 WAL record on one of the pages that it references, selected by `blockId`. Returns true if the caller
 * must set the page LSN.
 */
export function redoHeap2(page: Buffer, record: WalRecord, blockId: number, version: PgVersion): boolean {
  const operation = record.info & OPMASK;
  const block = findBlock(record, blockId)!;
  const { pruneFreezeCombined, pruneSetsVisibility } = versionFacts(version).redo;
  if (operation === HEAP2_VISIBLE && !pruneSetsVisibility && blockId <= 1) return redoVisible(page, record, block);
  const visibility = pruneSetsVisibility ? visibilitySetBy(record, version) : 0;
  if (block.fork === FORK_VM) {
    if (visibility === 0) return redoClearedVisibility(page, record, block);
    return setVisibility(page, block, findBlock(record, 0), visibility);
  }
  if (blockId !== 0) throw new PageError(`records of this type do not change block ${blockId}`);
  let movesLsn = true;
  switch (operation) {
    case HEAP2_MULTI_INSERT:
      redoMultiInsert(page, record, block);
      if (pruneSetsVisibility) setPrunableUnlessFrozen(page, record, block.dataOffset + 2);
      break;
    case HEAP2_LOCK_UPDATED:
      redoLockUpdated(page, record);
      break;
    case HEAP2_PRUNE_ON_ACCESS:
    case HEAP2_PRUNE_VACUUM_SCAN:
    case HEAP2_PRUNE_VACUUM_CLEANUP:
      if (pruneFreezeCombined) movesLsn = redoPruneFreeze(page, record, block, version);
      else if (operation === HEAP2_PRUNE_ON_ACCESS) redoPrune(page, record, block);
      else if (operation === HEAP2_PRUNE_VACUUM_SCAN) redoVacuum(page, record, block);
      else redoFreezePage(page, record, block, version);
      break;
    default:
      throw new PageError('records of this type do not change blocks');
  }
  if (visibility !== 0) {
    setPageFlag(page, PD_ALL_VISIBLE, true);
    setPagePruneXid(page, 0);
  }
  return movesLsn;
}

/**
 * Returns the count and the highest offset number of the items that a vacuum record marks unused. Returns undefined for
 * other records.
 */
export function itemsFreedByVacuum(
  record: WalRecord,
  version: PgVersion,
): { readonly count: number; readonly highest: number } | undefined {
  const operation = record.info & OPMASK;
  const block = record.blocks[0];
  if (block === undefined || block.dataLength === 0) return undefined;
  const data = new OffsetReader(record, block);
  let count = 0;
  if (!versionFacts(version).redo.pruneFreezeCombined) {
    if (operation !== HEAP2_PRUNE_VACUUM_SCAN) return undefined;
    count = data.left();
  } else {
    if (operation !== HEAP2_PRUNE_VACUUM_SCAN && operation !== HEAP2_PRUNE_VACUUM_CLEANUP) return undefined;
    const flags = pruneFlags(record, version);
    if ((flags & PRUNE_HAS_NOW_UNUSED_ITEMS) === 0) return undefined;
    if ((flags & PRUNE_HAS_FREEZE_PLANS) !== 0) data.skip(2 + data.next() * FREEZE_PLAN_SIZE);
    if ((flags & PRUNE_HAS_REDIRECTIONS) !== 0) data.skip(data.next() * 4);
    if ((flags & PRUNE_HAS_DEAD_ITEMS) !== 0) data.skip(data.next() * 2);
    count = data.next();
  }
  let highest = 0;
  for (let i = 0; i < count; i++) highest = Math.max(highest, data.next());
  return { count, highest };
}

/**
 * Replays a VISIBLE record, which marks a heap page as all-visible. The heap page's LSN stays unchanged. Postgres
 * updates that LSN only if checksums or wal_log_hints are on. The record does not say whether they are, but Strata's
 * computes never enable them.
 */
function redoVisible(page: Buffer, record: WalRecord, block: WalBlock): boolean {
  need(record, 5);
  if (block.id === 1) {
    setPageFlag(page, PD_ALL_VISIBLE, true);
    return false;
  }
  const flags = record.bytes[record.mainOffset + 4]! & VISIBILITYMAP_VALID_BITS;
  return setVisibility(page, block, findBlock(record, 1), flags);
}

/** The visibility-map bits that a record of Postgres 19 or later sets for its heap page. */
function visibilitySetBy(record: WalRecord, version: PgVersion): number {
  const operation = record.info & OPMASK;
  if (operation === HEAP2_MULTI_INSERT) {
    return (record.bytes[record.mainOffset]! & INSERT_ALL_FROZEN_SET) === 0 ? 0 : VISIBILITYMAP_VALID_BITS;
  }
  if (operation < HEAP2_PRUNE_ON_ACCESS || operation > HEAP2_PRUNE_VACUUM_CLEANUP) return 0;
  const flags = pruneFlags(record, version);
  if ((flags & PRUNE_ALL_VISIBLE) === 0) return 0;
  return (flags & PRUNE_ALL_FROZEN) === 0 ? VISIBILITYMAP_ALL_VISIBLE : VISIBILITYMAP_VALID_BITS;
}

/**
 * Sets a heap block's bits on a visibility map page. Returns true if the bits changed, in which case the page LSN must
 * be set.
 */
function setVisibility(page: Buffer, map: WalBlock, heap: WalBlock | undefined, flags: number): boolean {
  if (heap === undefined || map.blk !== visibilityMapBlock(heap.blk)) {
    throw new PageError(`visibility of block ${heap?.blk} set on map block ${map.blk}`);
  }
  if (pageIsNew(page)) pageInit(page, 0);
  const byte = visibilityMapByte(heap.blk);
  const shift = visibilityMapShift(heap.blk);
  if (((page[byte]! >> shift) & VISIBILITYMAP_VALID_BITS) === flags) return false;
  page[byte] = page[byte]! | (flags << shift);
  return true;
}

function redoMultiInsert(page: Buffer, record: WalRecord, block: WalBlock): void {
  need(record, 4);
  const { bytes, mainOffset: main } = record;
  const flags = bytes[main]!;
  const count = getU16(bytes, main + 2);
  if ((record.info & HEAP_INIT_PAGE) !== 0) {
    pageInit(page, 0);
    fillPage(page, record, block, count);
  } else {
    need(record, 4 + count * 2);
    addTuples(page, record, block, count);
  }
  if ((flags & INSERT_ALL_VISIBLE_CLEARED) !== 0) setPageFlag(page, PD_ALL_VISIBLE, false);
  if ((flags & INSERT_ALL_FROZEN_SET) !== 0) setPageFlag(page, PD_ALL_VISIBLE, true);
}

function addTuples(page: Buffer, record: WalRecord, block: WalBlock, count: number): void {
  const { bytes, mainOffset: main } = record;
  const end = block.dataOffset + block.dataLength;
  let at = block.dataOffset;
  for (let i = 0; i < count; i++) {
    const offset = getU16(bytes, main + 4 + i * 2);
    at += (at - block.dataOffset) & 1;
    const next = at + MULTI_INSERT_HEADER_SIZE + (at + 2 <= end ? getU16(bytes, at) : 0);
    if (next > end) throw new PageError(`tuple ${i + 1} of ${count} extends past the record's data`);
    addTuple(page, record, block.blk, offset, at + 2, next);
    at = next;
  }
  if (at !== end) throw new PageError(`${end - at} bytes are left after ${count} tuples`);
}

/**
 * Replays a multi-insert that adds items 1 to `count` to an empty page. This is a faster special case of `addTuples`,
 * because all data loaded by COPY takes this path. It reads each tuple once and never reads the page header.
 */
function fillPage(page: Buffer, record: WalRecord, block: WalBlock, count: number): void {
  const { sourceView: from, xid } = record;
  const to = viewOf(page);
  const start = (record.sourceOffset + block.dataOffset) | 0;
  const end = (start + block.dataLength) | 0;
  const ctidBlock = ((block.blk & 0xffff) << 16) | (block.blk >>> 16);
  let at = start;
  let lower = PAGE_HEADER_SIZE;
  let upper = BLOCK_SIZE;
  for (let item = 1; item <= count; item++) {
    at += (at - start) & 1;
    const body = at + MULTI_INSERT_HEADER_SIZE;
    const bodyLength = at + 2 <= end ? from.getUint16(at, true) : 0;
    if (body + bodyLength > end) throw new PageError(`tuple ${item} of ${count} extends past the record's data`);
    const length = TUPLE_HEADER_SIZE + bodyLength;
    upper -= (length + 7) & ~7;
    if (lower + ITEM_ID_SIZE > upper || item > MAX_HEAP_TUPLES_PER_PAGE) {
      throw new PageError(`a tuple of ${length} bytes does not fit at item ${item}`);
    }
    to.setUint32(lower, makeItemId(upper, LP_NORMAL, length), true);
    lower += ITEM_ID_SIZE;
    to.setUint32(upper + XMIN, xid, true);
    to.setUint32(upper + CTID, ctidBlock, true);
    // Write the remaining fields of the tuple header as two 32-bit words. The first word holds the ctid's offset number
    // and infomask2. The second holds infomask and hoff. It also spills one byte past the header, which is overwritten
    // when the tuple body is copied below.
    to.setInt32(upper + CTID + 4, item | (from.getUint16(at + 2, true) << 16), true);
    to.setInt32(upper + INFOMASK, (from.getInt32(at + 3, true) >>> 8) & ~COMBOCID, true);
    copyBytes(from, body, to, upper + TUPLE_HEADER_SIZE, bodyLength);
    at = body + bodyLength;
  }
  if (at !== end) throw new PageError(`${end - at} bytes are left after ${count} tuples`);
  setPageLower(page, lower);
  setPageUpper(page, upper);
}

/**
 * Replays LOCK_UPDATED. Unlike the redo of a heap LOCK record, it does not change the tuple's ctid, HEAP_HOT_UPDATED or
 * command ID.
 */
function redoLockUpdated(page: Buffer, record: WalRecord): void {
  need(record, 8);
  const { bytes, mainOffset: main } = record;
  const tuple = heapTupleAt(page, getU16(bytes, main + 4));
  setXmaxBits(page, tuple, bytes[main + 6]!);
  bytes.copy(page, tuple + XMAX, main, main + 4);
}

function pruneFlags(record: WalRecord, version: PgVersion): number {
  need(record, 2);
  const { bytes, mainOffset } = record;
  return versionFacts(version).redo.pruneSetsVisibility ? getU16(bytes, mainOffset) : bytes[mainOffset + 1]!;
}

/**
 * Replays a PRUNE_* record. Returns true if the caller must set the page LSN. As in `redoVisible`, the LSN stays
 * unchanged if the record only changes the page's visibility.
 */
function redoPruneFreeze(page: Buffer, record: WalRecord, block: WalBlock, version: PgVersion): boolean {
  const flags = pruneFlags(record, version);
  const data = new OffsetReader(record, block);
  let planCount = 0;
  let plansAt = 0;
  if ((flags & PRUNE_HAS_FREEZE_PLANS) !== 0) {
    planCount = data.next();
    data.next();
    plansAt = data.skip(planCount * FREEZE_PLAN_SIZE);
  }
  let changed = false;
  if ((flags & PRUNE_HAS_REDIRECTIONS) !== 0) changed = redirectItems(page, data, data.next()) || changed;
  if ((flags & PRUNE_HAS_DEAD_ITEMS) !== 0) changed = killItems(page, data, data.next()) || changed;
  if ((flags & PRUNE_HAS_NOW_UNUSED_ITEMS) !== 0) changed = freeItems(page, data, data.next()) || changed;
  if (changed) {
    if ((flags & PRUNE_CLEANUP_LOCK) !== 0) pageRepairFragmentation(page);
    else pageTruncateLinePointerArray(page);
  }
  freezeByPlans(page, record, data, plansAt, planCount);
  data.finish();
  return changed || planCount > 0 || (flags & PRUNE_ALL_VISIBLE) === 0;
}

function redoPrune(page: Buffer, record: WalRecord, block: WalBlock): void {
  need(record, 8);
  const data = new OffsetReader(record, block);
  redirectItems(page, data, getU16(record.bytes, record.mainOffset + 4));
  killItems(page, data, getU16(record.bytes, record.mainOffset + 6));
  freeItems(page, data, data.left());
  data.finish();
  pageRepairFragmentation(page);
}

function redoVacuum(page: Buffer, record: WalRecord, block: WalBlock): void {
  need(record, 2);
  const data = new OffsetReader(record, block);
  freeItems(page, data, getU16(record.bytes, record.mainOffset));
  data.finish();
  pageTruncateLinePointerArray(page);
}

function redoFreezePage(page: Buffer, record: WalRecord, block: WalBlock, version: PgVersion): void {
  need(record, 6);
  const { bytes } = record;
  const count = getU16(bytes, record.mainOffset + 4);
  const data = new OffsetReader(record, block);
  const at = data.skip(count * FREEZE_PLAN_SIZE);
  if (versionFacts(version).redo.freezePlans) {
    freezeByPlans(page, record, data, at, count);
  } else {
    for (let entry = at; entry < at + count * FREEZE_PLAN_SIZE; entry += FREEZE_PLAN_SIZE) {
      const tuple = heapTupleAt(page, getU16(bytes, entry + 4));
      freezeTuple(page, record, tuple, entry, entry + 6, bytes[entry + 10]!);
    }
  }
  data.finish();
}

function freezeByPlans(page: Buffer, record: WalRecord, data: OffsetReader, at: number, count: number): void {
  const { bytes } = record;
  for (let plan = at; plan < at + count * FREEZE_PLAN_SIZE; plan += FREEZE_PLAN_SIZE) {
    const tuples = getU16(bytes, plan + 10);
    for (let i = 0; i < tuples; i++) {
      freezeTuple(page, record, heapTupleAt(page, data.next()), plan, plan + 4, bytes[plan + 8]!);
    }
  }
}

/** Freezes a tuple (heap_execute_freeze_tuple). `masksAt` is the record offset of infomask2, which infomask follows. */
function freezeTuple(
  page: Buffer,
  record: WalRecord,
  tuple: number,
  xmaxAt: number,
  masksAt: number,
  flags: number,
): void {
  record.bytes.copy(page, tuple + XMAX, xmaxAt, xmaxAt + 4);
  if ((flags & FREEZE_XVAC) !== 0) page.writeUInt32LE(FROZEN_XID, tuple + CID);
  if ((flags & INVALID_XVAC) !== 0) page.writeUInt32LE(0, tuple + CID);
  record.bytes.copy(page, tuple + INFOMASK2, masksAt, masksAt + 2);
  record.bytes.copy(page, tuple + INFOMASK, masksAt + 2, masksAt + 4);
}

function redirectItems(page: Buffer, data: OffsetReader, count: number): boolean {
  for (let i = 0; i < count; i++) {
    const from = existing(page, data.next());
    setItemRedirect(page, from, existing(page, data.next()));
  }
  return count > 0;
}

function killItems(page: Buffer, data: OffsetReader, count: number): boolean {
  for (let i = 0; i < count; i++) setItemDead(page, existing(page, data.next()));
  return count > 0;
}

function freeItems(page: Buffer, data: OffsetReader, count: number): boolean {
  for (let i = 0; i < count; i++) setItemUnused(page, existing(page, data.next()));
  return count > 0;
}

function existing(page: Buffer, offset: number): number {
  if (offset < 1 || offset > pageMaxOffset(page)) throw new PageError(`no item ${offset} of ${pageMaxOffset(page)}`);
  return offset;
}

/** Reads the data of a WAL record's block reference as u16 values, never past its end. */
class OffsetReader {
  readonly #bytes: Buffer;
  readonly #end: number;
  #at: number;

  constructor(record: WalRecord, block: WalBlock) {
    this.#bytes = record.bytes;
    this.#at = block.dataOffset;
    this.#end = block.dataOffset + block.dataLength;
  }

  next(): number {
    return getU16(this.#bytes, this.skip(2));
  }

  /** Skips `length` bytes, and returns their offset in the record. */
  skip(length: number): number {
    const at = this.#at;
    if (at + length > this.#end) throw new PageError("the block's data ends too early");
    this.#at += length;
    return at;
  }

  /** Returns the number of unread u16 values in the WAL record's block data. */
  left(): number {
    return (this.#end - this.#at) >>> 1;
  }

  finish(): void {
    if (this.#at !== this.#end) throw new PageError(`${this.#end - this.#at} bytes of the block's data are left over`);
  }
}
