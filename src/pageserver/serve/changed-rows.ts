/**
 * Finds the rows of a table whose version differs between two LSNs. An unchanged row version keeps its position on the
 * page, its xmin and its deleting xid. Comparing the tuple headers of both page versions is therefore enough, and no
 * row data is decoded.
 *
 * Guarantee: reading the listed positions at both LSNs finds every row that differs. Unchanged rows may be listed too.
 */
import { setImmediate as yieldToOthers } from 'node:timers/promises';
import type { ChangedRows, ChangedRowsRequest } from '../../api/pageserver.ts';
import {
  BLOCK_SIZE,
  itemFlags,
  itemLength,
  itemOffset,
  LP_NORMAL,
  pageIsNew,
  pageMaxOffset,
} from '../../postgres/page.ts';
import { whenCached } from '../disk/kernel-cache.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { ownerOf } from './changes.ts';
import { openTransactions } from './open-transactions.ts';

/**
 * Thresholds at which the row diff reports a whole page instead of its changed rows. More than the fraction
 * `PLACES_PART` of the page's rows must have changed, and more than `FEW_PLACES` rows. The fraction is high because
 * every row of a reported page is then read. Reading an unchanged row costs more than listing a changed one.
 */
const PLACES_PART = 3 / 4;
const FEW_PLACES = 4;
/** The number of blocks to read between yields to the event loop. */
const BLOCKS_AT_ONCE = 32;

/** Offsets and flags of the heap tuple header (htup_details.h). */
const XMIN = 0;
const XMAX = 4;
const INFOMASK = 20;
const XMAX_LOCK_ONLY = 0x0080;
const XMIN_FROZEN = 0x0300;
const XMAX_INVALID = 0x0800;
const XMAX_IS_MULTI = 0x1000;

export async function changedRows(timeline: Timeline, request: ChangedRowsRequest): Promise<ChangedRows> {
  const { fork, fromLsn, toLsn, ranges, withOpen } = request;
  const [before, after] = [fromLsn, toLsn].map((lsn) => {
    const owner = ownerOf(timeline, lsn);
    // A block beyond the end of the fork needs no special case: it reads as zeros, and so as a page without rows.
    return (blk: number, count: number): Buffer => owner.getPages(fork, blk, count, lsn);
  }) as [PageReader, PageReader];
  const isOpen = withOpen ? openTransactions(timeline, fromLsn) : undefined;
  const whole: [number, number][] = [];
  const places: [number, number][] = [];
  let readCount = 0;
  for (const [start, end] of ranges) {
    for (let blk = start; blk < end; blk += BLOCKS_AT_ONCE) {
      const count = Math.min(BLOCKS_AT_ONCE, end - blk);
      const compared = await whenCached(() => {
        const [old, current] = [before(blk, count), after(blk, count)];
        return Array.from({ length: count }, (_, at) => {
          const [was, is] = [old, current].map((pages) => pages.subarray(at * BLOCK_SIZE, (at + 1) * BLOCK_SIZE));
          const changed = changedItems(was!, is!, isOpen);
          return changed.length <= placesMax(was!, is!) ? changed : undefined;
        });
      });
      for (const [at, changed] of compared.entries()) {
        const last = whole.at(-1);
        if (changed !== undefined) for (const item of changed) places.push([blk + at, item]);
        else if (last?.[1] === blk + at) last[1]++;
        else whole.push([blk + at, blk + at + 1]);
      }
      readCount += count;
      if (readCount < BLOCKS_AT_ONCE) continue;
      readCount = 0;
      await yieldToOthers();
    }
  }
  return { whole, places };
}

type PageReader = (blk: number, count: number) => Buffer;

function placesMax(before: Buffer, after: Buffer): number {
  return Math.max(FEW_PLACES, Math.max(itemCount(before), itemCount(after)) * PLACES_PART);
}

function itemCount(page: Buffer): number {
  return pageIsNew(page) ? 0 : pageMaxOffset(page);
}

function changedItems(before: Buffer, after: Buffer, isOpen: ((xid: number) => boolean) | undefined): number[] {
  const [oldCount, count] = [itemCount(before), itemCount(after)];
  const changed: number[] = [];
  for (let item = 1; item <= Math.max(oldCount, count); item++) {
    const [was, is] = [
      item <= oldCount && itemFlags(before, item) === LP_NORMAL,
      item <= count && itemFlags(after, item) === LP_NORMAL,
    ];
    if (!was && !is) continue;
    if (!was || !is || itemLength(before, item) !== itemLength(after, item)) {
      changed.push(item);
      continue;
    }
    const [old, current] = [itemOffset(before, item), itemOffset(after, item)];
    const isSame =
      before.readUInt32LE(old + XMIN) === after.readUInt32LE(current + XMIN) &&
      deleterOf(before, old) === deleterOf(after, current);
    if (!isSame || (isOpen !== undefined && mayAppear(before, old, isOpen))) changed.push(item);
  }
  return changed;
}

/** Returns the xid that deleted or updated the tuple, or 0 if there is none. A row lock does not count. */
export function deleterOf(page: Buffer, tuple: number): number {
  const isNobody = (page.readUInt16LE(tuple + INFOMASK) & (XMAX_INVALID | XMAX_LOCK_ONLY)) !== 0;
  return isNobody ? 0 : page.readUInt32LE(tuple + XMAX);
}

/**
 * Returns true if the tuple may become visible or invisible without a page change, because one of its transactions is
 * open.
 */
function mayAppear(page: Buffer, tuple: number, isOpen: (xid: number) => boolean): boolean {
  const infomask = page.readUInt16LE(tuple + INFOMASK);
  if ((infomask & XMIN_FROZEN) !== XMIN_FROZEN && isOpen(page.readUInt32LE(tuple + XMIN))) return true;
  const deleter = deleterOf(page, tuple);
  return deleter !== 0 && ((infomask & XMAX_IS_MULTI) !== 0 || isOpen(deleter));
}
