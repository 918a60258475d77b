/**
 * Records which Postgres major version wrote each part of a timeline's history. After a major upgrade, one page can
 * have WAL records from several versions, and each record must be replayed by the rules of the version that wrote it.
 * LSNs only increase from ancestor to descendant, so a record's LSN determines its version.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { TimelineIndex } from './timeline-index.ts';

/**
 * The Postgres major versions of a timeline and its ancestors, by LSN. It is plain data, so that it can be sent to
 * another thread.
 */
export interface WalVersions {
  readonly pgVersion: PgVersion;
  /** The LSN from which the history uses this major version: the LSN of the upgrade, or 0 if there was none. */
  readonly fromLsn: Lsn;
  readonly earlier: WalVersions | undefined;
}

export function walVersionsOf({ pgVersion, startLsn }: TimelineIndex, inherited: WalVersions | undefined): WalVersions {
  if (inherited?.pgVersion === pgVersion) return inherited;
  return { pgVersion, fromLsn: inherited === undefined ? 0 : startLsn, earlier: inherited };
}

export function versionAt(versions: WalVersions, lsn: Lsn): PgVersion {
  let found = versions;
  while (found.earlier !== undefined && lsn < found.fromLsn) found = found.earlier;
  return found.pgVersion;
}
