/**
 * Which major of Postgres wrote each part of a timeline's history. After a major upgrade, one page can have records of
 * several majors, and each record must be replayed by the rules of its own. LSNs only rise along a lineage, so a
 * record's LSN identifies its major.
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
  /** The LSN of the first state of this major version, or 0 if there was no upgrade. */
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
