/**
 * Determines which visibility map bits a heap record clears. The record has a flag byte in its main data: at offset 2
 * for insert, 0 for multi-insert, and 7 for delete, update and both lock types. A modified tuple clears both bits, and
 * a locked tuple clears only all-frozen. (Postgres: heapam_xlog.h, the heap_xlog_* functions; heapam.c.)
 *
 * Since the minor releases 17.11 and 18.5, the record also references any map pages on which bits were set. They follow
 * the heap blocks, which are 0 and, for an update's old page, 1. Earlier releases do not reference the map pages.
 */

import { pageInit, pageIsNew } from '../../postgres/page.ts';
import { RM_HEAP2 } from '../../postgres/rmgr.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import {
  VISIBILITYMAP_ALL_FROZEN,
  VISIBILITYMAP_VALID_BITS,
  type VisibilityClear,
  clearVisibilityBits,
  visibilityMapBlock,
} from './derived.ts';

const OPERATION_MASK = 0x70;
const HEAP_INSERT = 0x00;
const HEAP_DELETE = 0x10;
const HEAP_UPDATE = 0x20;
const HEAP_HOT_UPDATE = 0x40;
const HEAP_LOCK = 0x60;
const HEAP2_MULTI_INSERT = 0x50;
const HEAP2_LOCK_UPDATED = 0x60;

/**
 * The flag in a heap WAL record that says that the page's visibility map bit was cleared. Insert, multi-insert, delete,
 * lock and update records have it. In an update record, it refers to the old tuple's page.
 */
const CLEARED = 0x01;
/** The flag in a heap update record that says the visibility map bit of the new tuple's page was cleared. */
const CLEARED_ON_NEW_PAGE = 0x02;

const NONE: readonly VisibilityClear[] = [];

export function clearedVisibility(record: WalRecord): readonly VisibilityClear[] {
  const operation = record.info & OPERATION_MASK;
  if (record.rmid === RM_HEAP2) {
    if (operation === HEAP2_MULTI_INSERT) return clearOne(record, 0, VISIBILITYMAP_VALID_BITS);
    if (operation === HEAP2_LOCK_UPDATED) return clearOne(record, 7, VISIBILITYMAP_ALL_FROZEN);
    return NONE;
  }
  switch (operation) {
    case HEAP_INSERT:
      return clearOne(record, 2, VISIBILITYMAP_VALID_BITS);
    case HEAP_DELETE:
      return clearOne(record, 7, VISIBILITYMAP_VALID_BITS);
    case HEAP_LOCK:
      return clearOne(record, 7, VISIBILITYMAP_ALL_FROZEN);
    case HEAP_UPDATE:
    case HEAP_HOT_UPDATE:
      return clearForUpdate(record);
    default:
      return NONE;
  }
}

/**
 * Replays a heap record on a visibility map page that it references. Returns true if the caller must set the page LSN.
 */
export function redoClearedVisibility(page: Buffer, record: WalRecord, block: WalBlock): boolean {
  if (pageIsNew(page)) pageInit(page, 0);
  let isChanged = false;
  for (const clear of clearedVisibility(record)) {
    if (visibilityMapBlock(clear.heapBlock) === block.blk && clearVisibilityBits(page, clear)) isChanged = true;
  }
  return isChanged;
}

function clearOne(record: WalRecord, flagsAt: number, flags: number): readonly VisibilityClear[] {
  return (mainByte(record, flagsAt) & CLEARED) === 0 ? NONE : [{ heapBlock: record.blocks[0]!.blk, flags }];
}

/**
 * Returns the visibility map bits that a heap update record clears. Block reference 0 is the new tuple's page. Block
 * reference 1 is the old tuple's page, and is absent if both tuples are on one page.
 */
function clearForUpdate(record: WalRecord): readonly VisibilityClear[] {
  const flags = mainByte(record, 7);
  if ((flags & (CLEARED | CLEARED_ON_NEW_PAGE)) === 0) return NONE;
  const newPage = record.blocks[0]!;
  const oldPage = record.blocks.find((block) => block.id === 1) ?? newPage;
  const clears: VisibilityClear[] = [];
  if ((flags & CLEARED) !== 0) clears.push({ heapBlock: oldPage.blk, flags: VISIBILITYMAP_VALID_BITS });
  if ((flags & CLEARED_ON_NEW_PAGE) !== 0) clears.push({ heapBlock: newPage.blk, flags: VISIBILITYMAP_VALID_BITS });
  return clears;
}

/** Reads one byte of the main data without allocating a view, because most records are needed only for their flags. */
function mainByte(record: WalRecord, at: number): number {
  return record.source[record.sourceOffset + record.mainOffset + at]!;
}
