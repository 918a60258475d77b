/**
 * Decodes Heap and Heap2 records into cleared visibility map bits and free space estimates.
 *
 * The free space map is not WAL-logged, but estimates suffice to find space again after a crash. When vacuum frees some
 * of a page's items, the same fraction of the page is assumed to be free. The first insert into an all-visible page is
 * assumed to fill it. An overestimate only costs Postgres one page read, after which it corrects the map.
 */

import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { RM_HEAP2 } from '../../postgres/rmgr.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { clearedVisibility } from '../redo/cleared-visibility.ts';
import { HEAP_INSERT, HEAP_UPDATE } from '../redo/heap.ts';
import { HEAP2_MULTI_INSERT, HEAP2_REWRITE, itemsFreedByVacuum } from '../redo/heap2.ts';
import { NO_CHANGES } from './change.ts';
import type { Change } from './change.ts';
import { rewriteChanges } from './decoding-files.ts';

const OPERATION_MASK = 0x70;

/** The size of a page without its header. */
const ROOM_BYTES = BLOCK_SIZE - 24;

export function heapChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  if (record.rmid === RM_HEAP2 && (record.info & OPERATION_MASK) === HEAP2_REWRITE) return rewriteChanges(record);
  const clears = clearedVisibility(record);
  if (clears.length === 0) return record.rmid === RM_HEAP2 ? freedByVacuum(record, version) : NO_CHANGES;
  const block = record.blocks[0]!;
  const { spc, db, rel } = block;
  const cleared: Change = { kind: 'clear-visibility', relation: { spc, db, rel }, clears };
  return isFilling(record) && clears.some(({ heapBlock }) => heapBlock === block.blk)
    ? [cleared, freeSpace(block, 0)]
    : [cleared];
}

/**
 * Returns true if the WAL record adds a tuple to the page of its block reference 0. That holds for inserts, and for
 * updates that move the row from another page.
 */
function isFilling(record: WalRecord): boolean {
  const operation = record.info & OPERATION_MASK;
  if (record.rmid === RM_HEAP2) return operation === HEAP2_MULTI_INSERT;
  return operation === HEAP_INSERT || (operation === HEAP_UPDATE && record.blocks.some(({ id }) => id === 1));
}

function freedByVacuum(record: WalRecord, version: PgVersion): readonly Change[] {
  const freed = itemsFreedByVacuum(record, version);
  if (freed === undefined || freed.count === 0) return NO_CHANGES;
  return [freeSpace(record.blocks[0]!, Math.floor((ROOM_BYTES * freed.count) / freed.highest))];
}

function freeSpace({ spc, db, rel, blk }: WalBlock, freeBytes: number): Change {
  return { kind: 'free-space', relation: { spc, db, rel }, heapBlock: blk, freeBytes };
}
