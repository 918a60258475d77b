/**
 * Reads from a safekeeper the page images that `wal_consistency_checking` wrote, and compares pages under Postgres's
 * masks.
 */
import { readWal } from '../../src/api/safekeeper.ts';
import { restoreImage } from '../../src/pageserver/redo/image.ts';
import { maskPage } from '../../src/pageserver/redo/redo.ts';
import type { Lsn } from '../../src/postgres/lsn.ts';
import { PD_ALL_VISIBLE, pageFlags, pageIsNew, setPageLsn } from '../../src/postgres/page.ts';
import { BLOCK_SIZE } from '../../src/postgres/page-size.ts';
import { FORK_MAIN, FORK_VM, forkName, type RelationForkKey } from '../../src/postgres/relation.ts';
import { RM_HEAP, RM_HEAP2 } from '../../src/postgres/rmgr.ts';
import { type PgVersion, toPgVersion } from '../../src/postgres/version.ts';
import { WalReader } from '../../src/postgres/wal/reader.ts';
import type { WalRecord } from '../../src/postgres/wal/record.ts';

export const PAGE_HEADER_BYTES = 24;

/** A page image from the WAL: the page's bytes after the record that ends at `lsn`. */
export interface Image {
  readonly fork: RelationForkKey;
  readonly blk: number;
  readonly lsn: Lsn;
  readonly rmid: number;
  readonly page: Buffer;
}

/** Reads a timeline's WAL records from `startLsn` to `endLsn`, and yields one batch per chunk of WAL. */
export async function* readRecords(source: {
  port: number;
  token: string;
  tenantId: string;
  timelineId: string;
  pgVersion: number;
  startLsn: Lsn;
  endLsn: Lsn;
}): AsyncGenerator<WalRecord[], void, void> {
  const { port, token, tenantId, timelineId, startLsn, endLsn } = source;
  const reader = new WalReader(startLsn, toPgVersion(source.pgVersion));
  const address = { host: '127.0.0.1', port };
  for await (const chunk of readWal({ address, token, tenantId, timelineId, fromLsn: startLsn })) {
    reader.push(chunk.lsn, chunk.bytes);
    const records: WalRecord[] = [];
    for (let record = reader.next(); record !== undefined; record = reader.next()) {
      if (record.endLsn > endLsn) break;
      records.push(record);
    }
    yield records;
    if (chunk.lsn + chunk.bytes.length >= endLsn) return;
  }
}

export function imagesOf(record: WalRecord): Image[] {
  return record.blocks
    .filter((block) => block.hasImage)
    .map((block) => {
      const page = Buffer.alloc(BLOCK_SIZE);
      restoreImage(page, record, block);
      // Set the page LSN as redo does when it restores an image.
      if (block.applyImage && !pageIsNew(page)) setPageLsn(page, record.endLsn);
      const { spc, db, rel, fork, blk } = block;
      return { fork: { spc, db, rel, fork }, blk, lsn: record.endLsn, rmid: record.rmid, page };
    });
}

/**
 * Describes how two pages differ, or returns undefined if they are equal. Ignores the bytes that Postgres masks in its
 * WAL consistency checks. Pass `isSettled` if Postgres has finished changing the page; visibility map pages must then
 * have identical bits.
 */
export function differenceOf(
  ours: Buffer,
  theirs: Buffer,
  rmid: number,
  fork: number,
  blk: number,
  pgVersion: PgVersion,
  isSettled = false,
): string | undefined {
  const [a, b] = [Buffer.from(ours), Buffer.from(theirs)];
  if (a.equals(b)) return undefined;
  if (fork === FORK_VM && isSettled) {
    return a.subarray(PAGE_HEADER_BYTES).equals(b.subarray(PAGE_HEADER_BYTES)) ? undefined : 'visibility bits differ';
  }
  const isHeap = fork === FORK_MAIN && (rmid === RM_HEAP || rmid === RM_HEAP2);
  if (isHeap && ((pageFlags(a) ^ pageFlags(b)) & PD_ALL_VISIBLE) !== 0) return 'PD_ALL_VISIBLE differs';
  try {
    maskPage(a, rmid, blk, pgVersion);
    maskPage(b, rmid, blk, pgVersion);
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
  if (a.equals(b)) return undefined;
  const at = a.findIndex((byte, offset) => byte !== b[offset]);
  const hex = (page: Buffer): string => page.toString('hex', at, at + 16);
  return `byte ${at}: ${hex(a)}, Postgres has ${hex(b)}`;
}

export function nameOf({ spc, db, rel, fork }: RelationForkKey): string {
  return `${spc}/${db}/${rel}${forkName(fork)}`;
}
