/**
 * Ensures that a basebackup has the clog and multixact pages that Postgres reads at startup. Postgres reads the page
 * that will hold the next ID, and zeroes it from that ID on (TrimCLOG in clog.c, TrimMultiXact in multixact.c). It
 * creates each page when it assigns the page's first ID. It therefore assumes that the page exists, unless the next ID
 * is the first on the page.
 *
 * A wraparound breaks this assumption: XIDs continue at 3 and multixacts at 1, on a page that was never created. A
 * stock Postgres that stops at that point cannot restart. Any missing pages are therefore added to the basebackup as
 * zeros.
 */
import type { BasebackupFile } from '../../api/basebackup.ts';
import type { CheckPoint } from '../../postgres/checkpoint.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { PAGES_PER_SLRU_SEGMENT, slruSegmentPath } from '../ingest/slru.ts';
import { SLRU } from '../key.ts';
import { MULTIXACT_MEMBERS_PER_PAGE, multixactOffsetsPerPage, TRANSACTIONS_PER_CLOG_PAGE } from '../redo/derived.ts';

function startupPages(
  { nextXid, nextMulti, nextMultiOffset }: CheckPoint,
  version: PgVersion,
): readonly (readonly [slru: number, page: number])[] {
  return [
    [SLRU.clog, Math.floor((nextXid % 2 ** 32) / TRANSACTIONS_PER_CLOG_PAGE)],
    [SLRU.multixactOffsets, Math.floor(nextMulti / multixactOffsetsPerPage(version))],
    [SLRU.multixactMembers, Math.floor(nextMultiOffset / MULTIXACT_MEMBERS_PER_PAGE)],
  ];
}

function segmentOf([slru, page]: readonly [slru: number, page: number], version: PgVersion): string {
  return slruSegmentPath(slru, Math.floor(page / PAGES_PER_SLRU_SEGMENT), version);
}

/** Returns the paths of the SLRU segments that Postgres reads at startup. */
export function startupSegments(checkPoint: CheckPoint, version: PgVersion): ReadonlySet<string> {
  return new Set(startupPages(checkPoint, version).map((started) => segmentOf(started, version)));
}

/**
 * Returns the basebackup's `files`, with zero-filled SLRU pages added where necessary. Postgres reads the pages for the
 * checkpoint's next xid and next multixact at startup, so those pages must exist.
 */
export function withStartupPages(
  files: readonly BasebackupFile[],
  checkPoint: CheckPoint,
  version: PgVersion,
): BasebackupFile[] {
  const byPath = new Map(files.map((file) => [file.path, file]));
  for (const started of startupPages(checkPoint, version)) {
    const [, page] = started;
    const path = segmentOf(started, version);
    const there = byPath.get(path)?.bytes ?? Buffer.alloc(0);
    const missing = ((page % PAGES_PER_SLRU_SEGMENT) + 1) * BLOCK_SIZE - there.length;
    if (missing > 0) byPath.set(path, { path, bytes: Buffer.concat([there, Buffer.alloc(missing)]) });
  }
  return [...byPath.values()];
}
