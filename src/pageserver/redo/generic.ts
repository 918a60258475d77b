/**
 * Redo of generic WAL records, which extensions use for their own page formats (Postgres: generic_xlog.c; the same in
 * Postgres 15 to 19).
 *
 * Each block's data is a list of changes: u16 page offset, u16 length, and that many bytes. After the changes, the
 * bytes between pd_lower and pd_upper are zeroed. A record can have any number of blocks, and each depends only on its
 * own data.
 */

import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { findBlock } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { misfit, strayBlock } from './index-tuple.ts';
import { maskPageLsnAndChecksum, maskUnusedSpace } from './masks.ts';

const CHANGE_HEADER_SIZE = 4;

/**
 * Replays a generic WAL record on one of the pages that it references, selected by `blockId`. Always returns true,
 * which means that the page has changed. Does not set the page LSN.
 */
export function redoGeneric(page: Buffer, record: WalRecord, blockId: number, _version: PgVersion): boolean {
  const block = findBlock(record, blockId);
  if (block === undefined) throw strayBlock(record, blockId);
  const bytes = record.bytes;
  const end = block.dataOffset + block.dataLength;
  let at = block.dataOffset;
  while (at < end) {
    if (at + CHANGE_HEADER_SIZE > end) throw misfit(record, `data of block ${blockId} ends inside a change`);
    const offset = bytes.readUInt16LE(at);
    const length = bytes.readUInt16LE(at + 2);
    at += CHANGE_HEADER_SIZE;
    if (offset + length > BLOCK_SIZE || at + length > end) {
      throw misfit(
        record,
        `change of ${length} bytes at ${offset} of block ${blockId} extends past the page or the data`,
      );
    }
    bytes.copy(page, offset, at, at + length);
    at += length;
  }
  const lower = page.readUInt16LE(12);
  const upper = page.readUInt16LE(14);
  if (lower > upper || upper > BLOCK_SIZE) throw misfit(record, `page has lower ${lower}, upper ${upper}`);
  page.fill(0, lower, upper);
  return true;
}

/** Masks the bytes that may differ between the primary's page and the replayed page (generic_mask). */
export function maskGeneric(page: Buffer, _blk: number, _version: PgVersion): void {
  maskPageLsnAndChecksum(page);
  maskUnusedSpace(page);
}
