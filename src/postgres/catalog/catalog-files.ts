/** Reads system catalogs from their files, without a server. */
import { BLOCK_SIZE, itemFlags, LP_NORMAL, pageItem, pageMaxOffset } from '../page.ts';

/** The offset of t_hoff in HeapTupleHeaderData (src/include/access/htup_details.h). */
const ROW_START_OFFSET = 22;

/**
 * Decodes pg_filenode.map into a map from each system catalog's OID to its file number. The file has a magic number, a
 * count, and then pairs of OID and file number, each a u32 (src/backend/utils/cache/relmapper.c).
 */
export function decodeFilenodeMap(bytes: Buffer): ReadonlyMap<number, number> {
  const pairAt = (_: unknown, i: number) => [bytes.readUInt32LE(8 + 8 * i), bytes.readUInt32LE(12 + 8 * i)] as const;
  return new Map(Array.from({ length: bytes.readUInt32LE(4) }, pairAt));
}

/** Yields the column data of every row version in these heap pages, including dead and uncommitted versions. */
export function* rowVersions(pages: Buffer): Generator<Buffer> {
  for (let start = 0; start < pages.length; start += BLOCK_SIZE) {
    const page = pages.subarray(start, start + BLOCK_SIZE);
    for (let item = 1; item <= pageMaxOffset(page); item++) {
      if (itemFlags(page, item) !== LP_NORMAL) continue;
      const tuple = pageItem(page, item);
      yield tuple.subarray(tuple.readUInt8(ROW_START_OFFSET));
    }
  }
}
