/**
 * Verifies a surviving safekeeper's WAL before it is used to rebuild lost WAL. This is needed because disks can corrupt
 * data silently, and a safekeeper's startup checks only the WAL after its commit LSN. When the WAL is later copied, it
 * is verified again, record by record (safekeeper/wal-rebuild.ts).
 *
 * A corrupt record is requested from the object store and the other survivors. If no intact copy exists:
 * - If the pageserver has ingested the record, it is not needed, and the WAL may start at the pageserver's LSN.
 * - Otherwise, the recoverable WAL ends before that record.
 *
 * The pageserver's last ingested record is known to be committed. If the survivor has a different record at that LSN,
 * its WAL came from a deposed leader, and the recoverable WAL ends at the pageserver's LSN.
 */
import type { RebuildCorruption } from '../../api/files/rebuilt-wal.ts';
import type { TimelineIdentity } from '../../api/safekeeper.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { RM_XACT } from '../../postgres/rmgr.ts';
import { toPgVersion } from '../../postgres/version.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { parseXactRecord, timestampToDate } from '../../postgres/xact-record.ts';
import { verifiedWal, type WalCorruption, type WalOrigin } from '../../safekeeper/verified-wal.ts';
import type { SurvivorCheck } from './rebuild-plan.ts';

export interface SurvivorCheckOptions {
  readonly timeline: TimelineIdentity;
  /**
   * WAL sources: first the surviving safekeeper that is being verified, then the others that may have intact copies.
   */
  readonly origins: readonly WalOrigin[];
  /**
   * Returns the LSN from which the surviving safekeeper's WAL can be read. Rejects if the WAL on its disk is corrupt at
   * that LSN.
   */
  readonly resumePoint: () => Promise<Lsn>;
  /** The surviving safekeeper has WAL on disk from `localStartLsn` to `flushLsn`. */
  readonly localStartLsn: Lsn;
  readonly flushLsn: Lsn;
  /**
   * The start and end LSNs of the last WAL record that the pageserver has ingested. `endLsn` is at most the surviving
   * safekeeper's `flushLsn`.
   */
  readonly ingested: { readonly endLsn: Lsn; readonly startLsn: Lsn };
  /**
   * The end of the offloaded WAL in the object store that continues from the pageserver's ingested LSN without a gap.
   */
  readonly offloadedLsn: Lsn | undefined;
  readonly onRead?: (sizeBytes: number) => void;
}

export async function checkSurvivor(options: SurvivorCheckOptions): Promise<SurvivorCheck> {
  const { timeline, origins, localStartLsn, flushLsn, ingested, offloadedLsn } = options;
  const version = toPgVersion(timeline.pgVersion);
  const damage: RebuildCorruption[] = [];
  let lastCommitMs: number | undefined;
  const onRecord = (record: WalRecord): void => {
    lastCommitMs = commitTimeMs(record, version) ?? lastCommitMs;
  };
  /** Verifies a range of WAL, and returns the LSN up to which it is intact. */
  const read = async (
    fromLsn: Lsn,
    endLsn: Lsn,
    prevLsn: Lsn | undefined,
    otherwise: RebuildCorruption['remedy'],
  ): Promise<Lsn> => {
    const found: WalCorruption[] = [];
    const onDamage = (each: WalCorruption): void => void found.push(each);
    let lsn = fromLsn;
    for await (const bytes of verifiedWal({ timeline, fromLsn, prevLsn, endLsn, origins, onDamage, onRecord })) {
      lsn += bytes.length;
      options.onRead?.(bytes.length);
    }
    for (const each of found) damage.push({ ...each, remedy: each.lsn === lsn && lsn < endLsn ? otherwise : 'copied' });
    return lsn;
  };
  let startLsn: Lsn;
  try {
    startLsn = await options.resumePoint();
  } catch (error) {
    const { code, message } = toStrataError(error);
    const later = [ingested.endLsn, offloadedLsn].find(
      (lsn) => lsn !== undefined && lsn >= localStartLsn && lsn <= flushLsn,
    );
    if (code !== 'internal' || later === undefined) throw error;
    damage.push({ origin: origins[0]!.name, lsn: localStartLsn, reason: message, remedy: 'ingested' });
    startLsn = later;
  }
  if (startLsn < ingested.endLsn) {
    const reachedLsn = await read(startLsn, ingested.endLsn, undefined, 'ingested');
    if (reachedLsn < ingested.endLsn) startLsn = ingested.endLsn;
  }
  const fromLsn = Math.max(startLsn, ingested.endLsn);
  const prevLsn = fromLsn === ingested.endLsn ? ingested.startLsn : undefined;
  const soundLsn = await read(fromLsn, flushLsn, prevLsn, 'none');
  return { startLsn, soundLsn, damage, lastCommitMs };
}

/** Returns the commit time of a commit record, and undefined for any other record. */
export function commitTimeMs(record: WalRecord, version: ReturnType<typeof toPgVersion>): number | undefined {
  if (record.rmid !== RM_XACT) return undefined;
  const xact = parseXactRecord(record, version);
  return xact?.kind === 'commit' ? timestampToDate(xact.timeUs).getTime() : undefined;
}
