/**
 * Reads the committed tuples of a heap at an LSN, without a compute. It serves for catalogs and for estimates, so it
 * does not look into multixacts: a tuple that one of their members has deleted counts as visible.
 */
import type { Lsn } from '../../../postgres/lsn.ts';
import { BLOCK_SIZE, itemFlags, itemOffset, LP_NORMAL, pageItem, pageMaxOffset } from '../../../postgres/page.ts';
import { FORK_MAIN, type RelationKey } from '../../../postgres/relation.ts';
import { relationSizeKey } from '../../key.ts';
import { TRANSACTION_COMMITTED } from '../../redo/derived.ts';
import { getU16, HOFF, INFOMASK, XMIN } from '../../redo/heap-tuple.ts';
import { deleterOf } from '../changed-rows.ts';
import { transactionStatuses } from '../open-transactions.ts';
import type { HistoryScan } from './history-scan.ts';

/** Also set in a frozen tuple. */
const XMIN_COMMITTED = 0x0100;
const XMAX_IS_MULTI = 0x1000;
const SAMPLED_PAGES = 32;

/** Returns what `decode` makes of the column data of each tuple. */
export async function readTuples<T>(
  scan: HistoryScan,
  file: RelationKey,
  lsn: Lsn,
  decode: (data: Buffer) => T,
): Promise<T[]> {
  const rows: T[] = [];
  const [size, readPage] = await open(scan, file, lsn);
  for (let blk = 0; blk < size; blk++) for (const tuple of await readPage(blk)) rows.push(decode(dataOf(tuple)));
  return rows;
}

/** Estimates the number of rows from a sample of pages. It is exact for a small table. */
export async function estimateRows(scan: HistoryScan, file: RelationKey, lsn: Lsn): Promise<number> {
  const [size, readPage] = await open(scan, file, lsn);
  const pageCount = Math.min(size, SAMPLED_PAGES);
  let count = 0;
  for (let i = 0; i < pageCount; i++) count += (await readPage(Math.floor(((i + 0.5) * size) / pageCount))).length;
  return count === 0 ? 0 : Math.round((count * size) / pageCount);
}

export function dataOf(tuple: Buffer): Buffer {
  return tuple.subarray(tuple[HOFF]);
}

/** Returns the xid that has deleted or updated a tuple, or 0 if there is none or it is in a multixact. */
export function soleDeleterOf(page: Buffer, tuple: number): number {
  return (getU16(page, tuple + INFOMASK) & XMAX_IS_MULTI) === 0 ? deleterOf(page, tuple) : 0;
}

async function open(scan: HistoryScan, { spc, db, rel }: RelationKey, lsn: Lsn) {
  const timeline = scan.at(lsn);
  const statusOf = transactionStatuses(timeline, lsn);
  const size = await scan.read(() => timeline.getImage(relationSizeKey(spc, db, rel, FORK_MAIN), lsn));
  const readPage = (blk: number): Buffer[] => {
    const page = Buffer.allocUnsafe(BLOCK_SIZE);
    timeline.readPages({ spc, db, rel, fork: FORK_MAIN }, blk, 1, lsn, page, 0);
    const tuples: Buffer[] = [];
    for (let item = 1; item <= pageMaxOffset(page); item++) {
      if (itemFlags(page, item) !== LP_NORMAL) continue;
      const tuple = itemOffset(page, item);
      const isHinted = (getU16(page, tuple + INFOMASK) & XMIN_COMMITTED) !== 0;
      if (!isHinted && statusOf(page.readUInt32LE(tuple + XMIN)) !== TRANSACTION_COMMITTED) continue;
      if (statusOf(soleDeleterOf(page, tuple)) !== TRANSACTION_COMMITTED) tuples.push(pageItem(page, item));
    }
    return tuples;
  };
  return [size?.readUInt32LE(0) ?? 0, (blk: number) => scan.read(() => readPage(blk))] as const;
}
