/**
 * The pages of transaction statuses and multixacts that a starting Postgres reads: those of the next ids, as it clears what lies behind them (TrimCLOG in
 * clog.c, TrimMultiXact in multixact.c). It takes them for there unless the next id is the first of its page, and makes a page when its first id is given out.
 *
 * After a wraparound that is not so: ids go on at 3, and multixacts at 1, on a page that nobody has made yet. A stock Postgres that stops right there does not
 * start again. So whatever is not there is added, as zeroes.
 */
import type { BasebackupFile } from '../../api/basebackup.ts';
import type { CheckPoint } from '../../postgres/checkpoint.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { PAGES_PER_SLRU_SEGMENT, slruSegmentPath } from '../ingest/slru.ts';
import { SLRU } from '../key.ts';
import { MULTIXACT_MEMBERS_PER_PAGE, multixactOffsetsPerPage, TRANSACTIONS_PER_CLOG_PAGE } from '../redo/derived.ts';

function startedPages(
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

/** The files with these pages. */
export function startedSegments(checkPoint: CheckPoint, version: PgVersion): ReadonlySet<string> {
  return new Set(startedPages(checkPoint, version).map((started) => segmentOf(started, version)));
}

/** The files, among them the pages of the checkpoint's next ids. */
export function withStartedPages(
  files: readonly BasebackupFile[],
  checkPoint: CheckPoint,
  version: PgVersion,
): BasebackupFile[] {
  const byPath = new Map(files.map((file) => [file.path, file]));
  for (const started of startedPages(checkPoint, version)) {
    const [, page] = started;
    const path = segmentOf(started, version);
    const there = byPath.get(path)?.bytes ?? Buffer.alloc(0);
    const missing = ((page % PAGES_PER_SLRU_SEGMENT) + 1) * BLOCK_SIZE - there.length;
    if (missing > 0) byPath.set(path, { path, bytes: Buffer.concat([there, Buffer.alloc(missing)]) });
  }
  return [...byPath.values()];
}
