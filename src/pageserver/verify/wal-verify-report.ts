/** The results of a redo verification (wal-verify.ts), by record type. */
import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalBlock } from '../../postgres/wal/record.ts';

/** A difference between redo and Postgres. The report keeps the first one for each record type. */
export interface Mismatch {
  /** The start LSN of the record. */
  readonly lsn: Lsn;
  /**
   * The block on which redo differed from Postgres. Absent if the problem concerns a page that the record changes
   * implicitly, without a block reference.
   */
  readonly block?: Pick<WalBlock, 'id' | 'spc' | 'db' | 'rel' | 'fork' | 'blk'>;
  /** The redo error, or a description of how the replayed page differs from Postgres' page. */
  readonly reason: string;
  /**
   * The page offset of the first differing byte. `expected` and `found` show some bytes from there in hex. Absent if
   * redo failed.
   */
  readonly offset?: number;
  readonly expected?: string;
  readonly found?: string;
}

export interface TypeReport {
  readonly rmgr: string;
  readonly type: string;
  records: number;
  /** The number of replayed pages that were compared with the page image in their WAL record. */
  compared: number;
  /** The number of pages that were restored from a full-page image that redo must apply (BKPIMAGE_APPLY). */
  restored: number;
  /**
   * The number of pages whose earlier contents were unknown, so that they were copied from the record's
   * consistency-check image instead of being verified.
   */
  trusted: number;
  /**
   * The number of pages that could not be compared, because their record has no image of them. The record was still
   * replayed on such a page if the verifier had the page's earlier contents.
   */
  unchecked: number;
  /** The number of unsupported records, which belong to unknown extensions or tablespaces. */
  refused: number;
  /** The number of pages that differ from their image or failed redo. */
  mismatches: number;
  firstMismatch: Mismatch | undefined;
}

export interface VerifyReport {
  readonly version: PgVersion;
  readonly startLsn: Lsn;
  /** End of the last record replayed. */
  readonly endLsn: Lsn;
  /**
   * The reason why the bytes after `endLsn` are not a record. Undefined if the input or the requested range ends there.
   */
  readonly stoppedBy: string | undefined;
  /**
   * The LSN at which valid WAL resumes after `endLsn`, if any. Verification was then stopped by corruption or a missing
   * segment, not by the end of WAL.
   */
  readonly resumesAtLsn: Lsn | undefined;
  readonly records: number;
  readonly compared: number;
  readonly restored: number;
  readonly trusted: number;
  readonly unchecked: number;
  readonly refused: number;
  readonly mismatches: number;
  /** The counts by resource manager and record type, in order of first appearance. */
  readonly types: readonly TypeReport[];
  /**
   * The number of visibility map bits that are set in a replayed page but not in Postgres' own page, and that no later
   * WAL record cleared. These bits are also included in `mismatches`.
   */
  readonly visibilityBitsLeft: number;
}

export function newType(rmgr: string, type: string): TypeReport {
  const counts = { records: 0, compared: 0, restored: 0, trusted: 0, unchecked: 0, refused: 0, mismatches: 0 };
  return { rmgr, type, ...counts, firstMismatch: undefined };
}

/**
 * Adds the counts of one record type's verification report to another. Some record types have several xl_info values,
 * which share one line of the report.
 */
export function addType(to: TypeReport, from: TypeReport): void {
  to.records += from.records;
  to.compared += from.compared;
  to.restored += from.restored;
  to.trusted += from.trusted;
  to.unchecked += from.unchecked;
  to.refused += from.refused;
  to.mismatches += from.mismatches;
  to.firstMismatch ??= from.firstMismatch;
}
