/**
 * Redo of the XLOG records that reference blocks, which are the full-page image records (Postgres: xlog_redo in
 * xlog.c).
 *
 *   0xa0 FPI_FOR_HINT   any number of blocks; a block without an image to apply is left unchanged
 *   0xb0 FPI            any number of blocks, each with an image to apply
 *
 * `applyRecord` restores images itself, so this code sees only blocks without an image.
 */

import { PageError } from '../../postgres/page.ts';
import { XLR_RMGR_INFO_MASK } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';

export const XLOG_FPI_FOR_HINT = 0xa0;
export const XLOG_FPI = 0xb0;

/**
 * Replays an XLOG record on a block for which the record has no full-page image. For FPI_FOR_HINT, returns false, which
 * means that the page and its LSN stay unchanged. Throws PageError for every other record type.
 */
export function redoXlog(record: WalRecord, blockId: number): boolean {
  const info = record.info & XLR_RMGR_INFO_MASK;
  if (info === XLOG_FPI_FOR_HINT) return false;
  if (info === XLOG_FPI) throw new PageError(`block ${blockId} has no image to apply`);
  throw new PageError('records of this type do not change blocks');
}
