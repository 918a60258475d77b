/**
 * Heap and index pages: the header, line pointers, and the operations that redo needs. The results are byte-identical
 * to those of Postgres (bufpage.h, itemid.h and bufpage.c, the same in 15 to 19).
 *
 *   0   u32  LSN, high half      } the LSN after the last record that changed the page
 *   4   u32  LSN, low half       } (high half first, unlike LSNs elsewhere)
 *   8   u16  checksum
 *   10  u16  flags: PD_*
 *   12  u16  lower: end of the line pointers
 *   14  u16  upper: start of the items; 0 = the page is uninitialized
 *   16  u16  special: start of the access method's own space at the end
 *   18  u16  page size | layout version (0x2004)
 *   20  u32  oldest xid whose pruning may free space, or 0
 *   24  line pointers, u32 each: bits 0..14 offset, 15..16 flags (LP_*), 17..31 length
 *
 * Offset numbers start at 1. Items are laid out downwards from `special`, each at a multiple of 8. The bytes between
 * `lower` and `upper` are meaningless, but these operations leave the same bytes there as Postgres does.
 *
 * An operation on an inconsistent page throws a `PageError` before changing anything, so that corruption does not
 * spread.
 */

import { BLOCK_SIZE } from './page-size.ts';
import { maxAlign } from './lsn.ts';
import type { Lsn } from './lsn.ts';

export { BLOCK_SIZE };
export const PAGE_HEADER_SIZE = 24;
export const ITEM_ID_SIZE = 4;
const PAGE_SIZE_AND_VERSION = BLOCK_SIZE | 4;

export const PD_HAS_FREE_LINES = 0x0001;
export const PD_PAGE_FULL = 0x0002;
export const PD_ALL_VISIBLE = 0x0004;

export const LP_UNUSED = 0;
export const LP_NORMAL = 1;
export const LP_REDIRECT = 2;
export const LP_DEAD = 3;

/** Flags for `pageAddItem`. */
export const PAI_OVERWRITE = 1;
export const PAI_IS_HEAP = 2;

export const MAX_HEAP_TUPLES_PER_PAGE = 291;
export const MAX_INDEX_TUPLES_PER_PAGE = 408;

/** Thrown if a page's header and line pointers are inconsistent, or an operation is invalid for the page. */
export class PageError extends Error {
  override readonly name = 'PageError';
}

let viewedPage: Buffer | undefined;
let pageView: DataView = new DataView(new ArrayBuffer(0));

/** Returns a DataView of the page. It is cached, because consecutive operations use the same page. */
export function viewOfPage(page: Buffer): DataView {
  if (viewedPage !== page) {
    viewedPage = page;
    pageView = new DataView(page.buffer, page.byteOffset, page.length);
  }
  return pageView;
}

// --- Page header fields ---

export function pageLsn(page: Buffer): Lsn {
  return page.readUInt32LE(0) * 0x100000000 + page.readUInt32LE(4);
}

export function setPageLsn(page: Buffer, lsn: Lsn): void {
  page.writeUInt32LE(Math.floor(lsn / 0x100000000), 0);
  page.writeUInt32LE(lsn >>> 0, 4);
}

export function pageChecksum(page: Buffer): number {
  return u16(page, 8);
}

export function setPageChecksum(page: Buffer, checksum: number): void {
  put16(page, 8, checksum);
}

export function pageFlags(page: Buffer): number {
  return u16(page, 10);
}

export function setPageFlags(page: Buffer, flags: number): void {
  put16(page, 10, flags);
}

/** Sets the bits of `flag` when `on`, clears them otherwise. */
export function setPageFlag(page: Buffer, flag: number, on: boolean): void {
  put16(page, 10, on ? u16(page, 10) | flag : u16(page, 10) & ~flag);
}

export function pageLower(page: Buffer): number {
  return u16(page, 12);
}

export function setPageLower(page: Buffer, lower: number): void {
  put16(page, 12, lower);
}

export function pageUpper(page: Buffer): number {
  return u16(page, 14);
}

export function setPageUpper(page: Buffer, upper: number): void {
  put16(page, 14, upper);
}

export function pageSpecial(page: Buffer): number {
  return u16(page, 16);
}

export function setPageSpecial(page: Buffer, special: number): void {
  put16(page, 16, special);
}

export function pageSizeVersion(page: Buffer): number {
  return u16(page, 18);
}

export function pagePruneXid(page: Buffer): number {
  return page.readUInt32LE(20);
}

export function setPagePruneXid(page: Buffer, xid: number): void {
  page.writeUInt32LE(xid >>> 0, 20);
}

/** Records `xid` as the page's prune hint, unless an older xid is already recorded (PageSetPrunable). */
export function setPagePrunable(page: Buffer, xid: number): void {
  const noted = pagePruneXid(page);
  if (noted === 0 || xidPrecedes(xid, noted)) setPagePruneXid(page, xid);
}

/** True when the page was never initialised. */
export function pageIsNew(page: Buffer): boolean {
  return u16(page, 14) === 0;
}

/** True when the page has no line pointers. */
export function pageIsEmpty(page: Buffer): boolean {
  return u16(page, 12) <= PAGE_HEADER_SIZE;
}

/** The number of line pointers, which is also the highest offset number. */
export function pageMaxOffset(page: Buffer): number {
  const lower = u16(page, 12);
  return lower <= PAGE_HEADER_SIZE ? 0 : (lower - PAGE_HEADER_SIZE) >>> 2;
}

/** Compares xids modulo 2^32 (TransactionIdPrecedes). Permanent xids (below 3) precede all others. */
export function xidPrecedes(a: number, b: number): boolean {
  if (a < 3 || b < 3) return a < b;
  return ((a - b) | 0) < 0;
}

// --- Reading and writing line pointers ---

/** Returns a line pointer as a 32-bit value. Offset numbers start at 1. */
export function itemId(page: Buffer, offset: number): number {
  const at = PAGE_HEADER_SIZE - ITEM_ID_SIZE + offset * ITEM_ID_SIZE;
  if (at < 0 || at + ITEM_ID_SIZE > page.length) throw new RangeError(`line pointer ${offset} is outside of its page`);
  return (page[at]! | (page[at + 1]! << 8) | (page[at + 2]! << 16) | (page[at + 3]! << 24)) >>> 0;
}

export function setItemId(page: Buffer, offset: number, id: number): void {
  const at = PAGE_HEADER_SIZE - ITEM_ID_SIZE + offset * ITEM_ID_SIZE;
  if (at < 0 || at + ITEM_ID_SIZE > page.length) throw new RangeError(`line pointer ${offset} is outside of its page`);
  page[at] = id;
  page[at + 1] = id >>> 8;
  page[at + 2] = id >>> 16;
  page[at + 3] = id >>> 24;
}

export function makeItemId(itemOffset: number, flags: number, length: number): number {
  return (itemOffset | (flags << 15) | (length << 17)) >>> 0;
}

/** Returns an item's byte offset in the page, or the target offset number for LP_REDIRECT. */
export function itemOffset(page: Buffer, offset: number): number {
  return itemId(page, offset) & 0x7fff;
}

export function itemFlags(page: Buffer, offset: number): number {
  return (itemId(page, offset) >>> 15) & 3;
}

export function itemLength(page: Buffer, offset: number): number {
  return itemId(page, offset) >>> 17;
}

/**
 * Returns an item's bytes as a view into the page. Throws a `PageError` if the line pointer has no storage or points
 * outside the page.
 */
export function pageItem(page: Buffer, offset: number): Buffer {
  const id = offset >= 1 && offset <= pageMaxOffset(page) ? itemId(page, offset) : 0;
  const start = id & 0x7fff;
  const length = id >>> 17;
  if (length === 0 || start < PAGE_HEADER_SIZE || start + length > BLOCK_SIZE) {
    throw new PageError(`item ${offset} of ${pageMaxOffset(page)} is ${length} bytes at ${start}`);
  }
  return page.subarray(start, start + length);
}

export function setItemNormal(page: Buffer, offset: number, start: number, length: number): void {
  setItemId(page, offset, makeItemId(start, LP_NORMAL, length));
}

export function setItemUnused(page: Buffer, offset: number): void {
  setItemId(page, offset, 0);
}

export function setItemDead(page: Buffer, offset: number): void {
  setItemId(page, offset, makeItemId(0, LP_DEAD, 0));
}

/** Marks an item dead and keeps its storage (index entries). */
export function markItemDead(page: Buffer, offset: number): void {
  setItemId(page, offset, (itemId(page, offset) & ~(3 << 15)) | (LP_DEAD << 15));
}

export function setItemRedirect(page: Buffer, offset: number, target: number): void {
  setItemId(page, offset, makeItemId(target, LP_REDIRECT, 0));
}

// --- Operations on a page and its items ---

/** Zeroes the page and writes an empty page header, reserving `specialSize` bytes (rounded up to 8) at the end. */
export function pageInit(page: Buffer, specialSize: number): void {
  page.fill(0, 0, BLOCK_SIZE);
  const special = BLOCK_SIZE - maxAlign(specialSize);
  put16(page, 12, PAGE_HEADER_SIZE);
  put16(page, 14, special);
  put16(page, 16, special);
  put16(page, 18, PAGE_SIZE_AND_VERSION);
}

/**
 * Adds an item and returns its offset number, or 0 if it does not fit or the requested position is unavailable
 * (PageAddItemExtended).
 *
 * An `offset` of 0 reuses the first free line pointer if the page's hint is set, and otherwise appends. With
 * PAI_OVERWRITE, the line pointer must be unused or one past the last. Without it, the line pointers from `offset` on
 * are shifted up. PAI_IS_HEAP limits the number of line pointers.
 */
export function pageAddItem(page: Buffer, item: Uint8Array, offset: number, flags: number): number {
  const at = pageReserveItem(page, item.length, offset, flags);
  if (at !== 0) page.set(item, pageUpper(page));
  return at;
}

/**
 * Like `pageAddItem`, but only reserves the space. The caller must write all `length` bytes at the page's new `upper`.
 */
export function pageReserveItem(page: Buffer, length: number, offset: number, flags: number): number {
  checkHeader(page, false);
  const limit = pageMaxOffset(page) + 1;
  let at = offset;
  let shuffle = false;
  if (at !== 0) {
    if (at < limit) {
      if ((flags & PAI_OVERWRITE) === 0) shuffle = true;
      else if (!isFree(itemId(page, at))) return 0;
    }
  } else if ((pageFlags(page) & PD_HAS_FREE_LINES) !== 0) {
    at = 1;
    while (at < limit && !isFree(itemId(page, at))) at++;
    if (at >= limit) setPageFlag(page, PD_HAS_FREE_LINES, false);
  } else {
    at = limit;
  }
  if (at > limit) return 0;
  if ((flags & PAI_IS_HEAP) !== 0 && at > MAX_HEAP_TUPLES_PER_PAGE) return 0;

  const lower = at === limit || shuffle ? pageLower(page) + ITEM_ID_SIZE : pageLower(page);
  const upper = pageUpper(page) - maxAlign(length);
  if (lower > upper) return 0;

  const pointer = PAGE_HEADER_SIZE + (at - 1) * ITEM_ID_SIZE;
  if (shuffle) page.copyWithin(pointer + ITEM_ID_SIZE, pointer, pointer + (limit - at) * ITEM_ID_SIZE);
  setItemNormal(page, at, upper, length);
  put16(page, 12, lower);
  put16(page, 14, upper);
  return at;
}

/** Compacts the items of a heap page and drops trailing unused line pointers (PageRepairFragmentation). */
export function pageRepairFragmentation(page: Buffer): void {
  const { lower, upper, special } = checkHeader(page, true);
  const lineCount = pageMaxOffset(page);
  let retained = 0;
  let unused = 0;
  let total = 0;
  let lastUsed = 0;
  // Read the line pointers through a DataView for speed, because redo of every prune record reads all of them.
  const view = viewOfPage(page);
  for (let i = 1, at = PAGE_HEADER_SIZE; i <= lineCount; i++, at += ITEM_ID_SIZE) {
    const id = view.getUint32(at, true);
    if (((id >>> 15) & 3) === LP_UNUSED) {
      unused++;
      if (id !== 0) view.setUint32(at, 0, true);
      continue;
    }
    lastUsed = i;
    if (id >>> 17 === 0) continue;
    const start = id & 0x7fff;
    if (start < upper || start >= special)
      throw new PageError(`item ${i} is at ${start}, items lie in [${upper}, ${special})`);
    total += keep(retained++, i, start, id >>> 17);
  }
  if (retained > 0 && total > special - lower) {
    throw new PageError(`items need ${total} bytes, ${special - lower} are available`);
  }

  if (retained === 0) put16(page, 14, special);
  else compactify(page, view, retained);
  unused -= lineCount - lastUsed;
  put16(page, 12, pageLower(page) - (lineCount - lastUsed) * ITEM_ID_SIZE);
  setPageFlag(page, PD_HAS_FREE_LINES, unused > 0);
}

/** Drops trailing unused line pointers from a heap page, but keeps line pointer 1 (PageTruncateLinePointerArray). */
export function pageTruncateLinePointerArray(page: Buffer): void {
  let count = pageMaxOffset(page);
  const before = count;
  while (count > 1 && itemFlags(page, count) === LP_UNUSED) count--;
  let hasUnused = false;
  for (let i = count; i >= 1 && !hasUnused; i--) hasUnused = itemFlags(page, i) === LP_UNUSED;
  put16(page, 12, pageLower(page) - (before - count) * ITEM_ID_SIZE);
  setPageFlag(page, PD_HAS_FREE_LINES, hasUnused);
}

/**
 * Removes an item and its line pointer from an index page. Later offset numbers decrease by one (PageIndexTupleDelete).
 */
export function pageIndexTupleDelete(page: Buffer, offset: number): void {
  checkHeader(page, true);
  const { start, size } = checkItem(page, offset);
  const pointer = PAGE_HEADER_SIZE + (offset - 1) * ITEM_ID_SIZE;
  page.copyWithin(pointer, pointer + ITEM_ID_SIZE, pageLower(page));
  put16(page, 12, pageLower(page) - ITEM_ID_SIZE);
  moveItemsUp(page, start, size, false);
}

/** Removes items from an index page. `offsets` must be ascending (PageIndexMultiDelete). */
export function pageIndexMultiDelete(page: Buffer, offsets: ArrayLike<number>): void {
  if (offsets.length <= 2) {
    for (let i = offsets.length - 1; i >= 0; i--) pageIndexTupleDelete(page, offsets[i]!);
    return;
  }
  const { lower, special } = checkHeader(page, true);
  const lineCount = pageMaxOffset(page);
  let next = 0;
  let retained = 0;
  let total = 0;
  for (let i = 1; i <= lineCount; i++) {
    const { start, length } = checkItem(page, i);
    if (next < offsets.length && offsets[next] === i) {
      next++;
    } else {
      retainedIds[retained] = itemId(page, i);
      total += keep(retained, retained + 1, start, length);
      retained++;
    }
  }
  if (next !== offsets.length) throw new PageError(`offset numbers to delete are not ascending or exceed ${lineCount}`);
  if (total > special - lower) throw new PageError(`items need ${total} bytes, ${special - lower} are available`);

  for (let i = 0; i < retained; i++) setItemId(page, i + 1, retainedIds[i]!);
  put16(page, 12, PAGE_HEADER_SIZE + retained * ITEM_ID_SIZE);
  if (retained > 0) compactify(page, viewOfPage(page), retained);
  else put16(page, 14, special);
}

/** Removes an item of an index page but keeps the other offset numbers (PageIndexTupleDeleteNoCompact). */
export function pageIndexTupleDeleteNoCompact(page: Buffer, offset: number): void {
  checkHeader(page, true);
  const { start, size } = checkItem(page, offset);
  if (offset < pageMaxOffset(page)) setItemUnused(page, offset);
  else put16(page, 12, pageLower(page) - ITEM_ID_SIZE);
  moveItemsUp(page, start, size, true);
}

/**
 * Replaces an item, moving the items below it as needed and preserving its line pointer flags
 * (PageIndexTupleOverwrite). Returns false and changes nothing if the new item does not fit.
 */
export function pageIndexTupleOverwrite(page: Buffer, offset: number, item: Uint8Array): boolean {
  const { lower, upper } = checkHeader(page, true);
  const { start, size } = checkItem(page, offset);
  const newSize = maxAlign(item.length);
  if (newSize > size + (upper - lower)) return false;
  const shift = size - newSize;
  if (shift !== 0) moveItemsUp(page, start, shift, true);
  setItemId(page, offset, makeItemId(start + shift, itemFlags(page, offset), item.length));
  page.set(item, start + shift);
  return true;
}

/**
 * Returns the space available for one more item on an index page: the free space minus a line pointer
 * (PageGetFreeSpace).
 */
export function pageGetFreeSpace(page: Buffer): number {
  return pageGetFreeSpaceForMultipleTuples(page, 1);
}

/**
 * Returns the page's free space in bytes, after reserving room for `count` more line pointers
 * (PageGetFreeSpaceForMultipleTuples).
 */
export function pageGetFreeSpaceForMultipleTuples(page: Buffer, count: number): number {
  return Math.max(0, pageUpper(page) - pageLower(page) - count * ITEM_ID_SIZE);
}

/** Returns the free space, without reserving room for a line pointer (PageGetExactFreeSpace). */
export function pageGetExactFreeSpace(page: Buffer): number {
  return Math.max(0, pageUpper(page) - pageLower(page));
}

/**
 * Returns the space available for a tuple on a heap page, or 0 if no line pointer is available (PageGetHeapFreeSpace).
 */
export function pageGetHeapFreeSpace(page: Buffer): number {
  const space = pageGetFreeSpace(page);
  const lineCount = pageMaxOffset(page);
  if (space === 0 || lineCount < MAX_HEAP_TUPLES_PER_PAGE) return space;
  if ((pageFlags(page) & PD_HAS_FREE_LINES) === 0) return 0;
  for (let i = 1; i <= lineCount; i++) if (itemFlags(page, i) === LP_UNUSED) return space;
  return 0;
}

/** Copies the special space of one page to another of the same layout (part of PageGetTempPageCopySpecial). */
export function copySpecial(from: Buffer, to: Buffer): void {
  from.copy(to, pageSpecial(to), pageSpecial(from), BLOCK_SIZE);
}

// --- Moving items within a page ---

// Scratch arrays for the items that remain when a page is compacted. No page operation calls another while it uses
// them.
const MAX_LINES = (BLOCK_SIZE - PAGE_HEADER_SIZE) / ITEM_ID_SIZE;
const retainedOffset = new Uint16Array(MAX_LINES);
const retainedStart = new Uint16Array(MAX_LINES);
const retainedSize = new Uint16Array(MAX_LINES);
const retainedIds = new Uint32Array(MAX_LINES);
const scratch = Buffer.alloc(BLOCK_SIZE);

/**
 * Records an item that remains when a page is compacted, with its future offset number. Returns its size rounded up to
 * 8.
 */
function keep(index: number, offset: number, start: number, length: number): number {
  const size = maxAlign(length);
  retainedOffset[index] = offset;
  retainedStart[index] = start;
  retainedSize[index] = size;
  return size;
}

/**
 * Defragments a page by packing its remaining items downwards from the special space, in line pointer order. Items that
 * are already in place are skipped. The items that must move are copied to a scratch buffer, and then copied back in
 * contiguous groups. Postgres has a separate fast path for presorted items, which produces the same bytes.
 */
function compactify(page: Buffer, view: DataView, count: number): void {
  let upper = pageSpecial(page);
  let i = 0;
  while (i < count && retainedStart[i]! + retainedSize[i]! === upper) upper -= retainedSize[i++]!;
  if (i < count) {
    page.copy(scratch, pageUpper(page), pageUpper(page), pageSpecial(page));
    let runEnd = retainedStart[i]! + retainedSize[i]!;
    let runStart = runEnd;
    for (; i < count; i++) {
      const start = retainedStart[i]!;
      const size = retainedSize[i]!;
      if (start + size !== runStart) {
        scratch.copy(page, upper, runStart, runEnd);
        runEnd = start + size;
      }
      upper -= size;
      runStart = start;
      const pointer = PAGE_HEADER_SIZE + (retainedOffset[i]! - 1) * ITEM_ID_SIZE;
      view.setUint32(pointer, (view.getUint32(pointer, true) & ~0x7fff) | upper, true);
    }
    scratch.copy(page, upper, runStart, runEnd);
  }
  put16(page, 14, upper);
}

/** Moves the items below `start` up by `shift` bytes (down if negative), and adjusts their line pointers. */
function moveItemsUp(page: Buffer, start: number, shift: number, onlyWithStorage: boolean): void {
  const upper = pageUpper(page);
  page.copyWithin(upper + shift, upper, start);
  put16(page, 14, upper + shift);
  const view = viewOfPage(page);
  const end = PAGE_HEADER_SIZE + pageMaxOffset(page) * ITEM_ID_SIZE;
  for (let at = PAGE_HEADER_SIZE; at < end; at += ITEM_ID_SIZE) {
    const id = view.getInt32(at, true);
    if ((id & 0x7fff) <= start && (!onlyWithStorage || id >>> 17 !== 0)) {
      view.setInt32(at, (id & ~0x7fff) | (((id & 0x7fff) + shift) & 0x7fff), true);
    }
  }
}

function checkHeader(page: Buffer, aligned: boolean): { lower: number; upper: number; special: number } {
  const lower = pageLower(page);
  const upper = pageUpper(page);
  const special = pageSpecial(page);
  if (
    lower < PAGE_HEADER_SIZE ||
    lower > upper ||
    upper > special ||
    special > BLOCK_SIZE ||
    (aligned && special % 8 !== 0)
  ) {
    throw new PageError(`invalid page header: lower ${lower}, upper ${upper}, special ${special}`);
  }
  return { lower, upper, special };
}

/** Validates and locates an item on an index page. `size` is its length rounded up to 8. */
function checkItem(page: Buffer, offset: number): { start: number; length: number; size: number } {
  if (offset < 1 || offset > pageMaxOffset(page))
    throw new PageError(`invalid item ${offset} on a page with ${pageMaxOffset(page)} items`);
  const id = itemId(page, offset);
  const start = id & 0x7fff;
  const length = id >>> 17;
  if (length === 0 || start < pageUpper(page) || start + length > pageSpecial(page) || start % 8 !== 0) {
    throw new PageError(
      `item ${offset} is ${length} bytes at ${start}, items lie in [${pageUpper(page)}, ${pageSpecial(page)})`,
    );
  }
  return { start, length, size: maxAlign(length) };
}

function isFree(id: number): boolean {
  return ((id >>> 15) & 3) === LP_UNUSED && id >>> 17 === 0;
}

function u16(page: Buffer, at: number): number {
  return page[at]! | (page[at + 1]! << 8);
}

function put16(page: Buffer, at: number, value: number): void {
  page[at] = value;
  page[at + 1] = value >>> 8;
}
