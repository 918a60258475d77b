/**
 * Decodes CLOG and CommitTs records, which create and truncate pages of transaction statuses and commit timestamps.
 *
 *   clog zero page       page
 *   clog truncate        page, u32 oldest xid, u32 its database
 *   commit_ts zero page  page
 *   commit_ts truncate   page, u32 oldest xid
 *
 * `page` has 4 bytes up to Postgres 16, and 8 bytes from 17. (Postgres: clog.h, commit_ts.h, clog_redo,
 * commit_ts_redo.)
 */

import { versionFacts } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { XLR_RMGR_INFO_MASK, mainData } from '../../postgres/wal/record.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { SLRU } from '../key.ts';
import { IngestError } from './ingest-error.ts';
import type { Change } from './change.ts';

const ZERO_PAGE = 0x00;
const TRUNCATE = 0x10;

export function clogChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  const main = mainData(record);
  const { page, size } = readPageNumber(main, version);
  switch (record.info & XLR_RMGR_INFO_MASK) {
    case ZERO_PAGE:
      return [{ kind: 'zero-slru-page', slru: SLRU.clog, page }];
    case TRUNCATE:
      // Advance oldestXid to the xid in this clog truncation record. Postgres' own redo leaves that to the next
      // checkpoint, and only notes the xid as the oldest whose status can be looked up. Advancing it now is safe,
      // because that checkpoint would set the same value.
      return [
        { kind: 'oldest-xid', xid: main.readUInt32LE(size), db: main.readUInt32LE(size + 4) },
        { kind: 'truncate-slru', slru: SLRU.clog, cutoffPage: page },
      ];
    default:
      throw IngestError.unknownRecord(record);
  }
}

export function commitTsChanges(record: WalRecord, version: PgVersion): readonly Change[] {
  const main = mainData(record);
  const { page, size } = readPageNumber(main, version);
  switch (record.info & XLR_RMGR_INFO_MASK) {
    case ZERO_PAGE:
      return [{ kind: 'zero-slru-page', slru: SLRU.commitTs, page }];
    case TRUNCATE:
      return [
        { kind: 'oldest-commit-timestamp', xid: main.readUInt32LE(size) },
        { kind: 'truncate-slru', slru: SLRU.commitTs, cutoffPage: page },
      ];
    default:
      throw IngestError.unknownRecord(record);
  }
}

/** Reads the page number at the start of an SLRU record's main data. SLRU page numbers are below 2^32. */
export function readPageNumber(main: Buffer, version: PgVersion): { page: number; size: number } {
  const size = versionFacts(version).redo.slruPageNumberBytes;
  return { page: size === 8 ? Number(main.readBigInt64LE(0)) : main.readUInt32LE(0), size };
}
