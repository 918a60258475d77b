/**
 * Rebuilds this safekeeper's copy of a timeline's WAL, after a majority of safekeepers has lost that WAL. The WAL comes
 * from the object store or from other safekeepers. Records from other safekeepers are verified as they arrive
 * (verified-wal.ts). The WAL is durable when these functions resolve.
 */
import type { TimelineIdentity, WalSource } from '../api/safekeeper.ts';
import { StrataError } from '../base/errors.ts';
import type { Logger } from '../base/log.ts';
import { hasChanged, timeLimitSignal } from '../base/time-limit.ts';
import type { Token } from '../base/trust/credentials.ts';
import type { LogPosition } from '../consensus/term-history.ts';
import { formatLsn, type Lsn, segmentStart } from '../postgres/lsn.ts';
import { FlushMark } from './flush-mark.ts';
import type { OffloadedWal } from './offloaded-wal.ts';
import { offloadedOrigin, safekeeperOrigin, verifiedWal, type WalCorruption } from './verified-wal.ts';
import { type WalExtent, wholeExtent } from './wal-extent.ts';
import { WalStore } from './wal-store.ts';

const COPY_TIMEOUT_MS = 10 * 60_000;

/**
 * Recreates a timeline's WAL on this disk from the object store, so that it ends at `endLsn`. Only the last segment is
 * downloaded. If `endLsn` equals `logStartLsn`, the WAL is empty and nothing is downloaded.
 */
export async function fetchWal(
  directory: string,
  identity: TimelineIdentity,
  logStartLsn: Lsn,
  endLsn: Lsn,
  wal: OffloadedWal | undefined,
): Promise<WalExtent> {
  const store = new WalStore(directory, identity, logStartLsn);
  if (endLsn === logStartLsn) {
    await store.create();
    return wholeExtent(logStartLsn);
  }
  if (wal === undefined) throw new StrataError('bad-request', 'this safekeeper has no object store to rebuild from');
  const localStartLsn = Math.max(logStartLsn, segmentStart(endLsn - 1));
  if (localStartLsn === logStartLsn) await store.create();
  for (let lsn = localStartLsn; lsn < endLsn;) {
    const bytes = await wal.read(identity, lsn, endLsn);
    await store.fill(lsn, bytes);
    lsn += bytes.length;
  }
  return { logStartLsn, localStartLsn, offloadedLsn: endLsn };
}

/**
 * The sources from which a timeline's WAL can be copied. The safekeeper with the longest WAL is tried first, and the
 * object store last.
 */
export interface CopySources {
  readonly safekeepers: readonly WalSource[];
  readonly token: Token;
  readonly wal: OffloadedWal | undefined;
}

/**
 * Copies and verifies all WAL from `logStartLsn` to `end`, which must be record boundaries. Throws `unavailable` if the
 * sources lack an intact copy of any part, rather than leaving a gap.
 */
export async function copyWal(
  directory: string,
  identity: TimelineIdentity,
  logStartLsn: Lsn,
  end: LogPosition,
  sources: CopySources,
  log: Logger,
): Promise<WalExtent> {
  const { safekeepers, token, wal } = sources;
  let lsn = logStartLsn;
  const signal = timeLimitSignal({
    step: `copying the WAL of timeline ${identity.timelineId}`,
    limitMs: COPY_TIMEOUT_MS,
    isProgressing: hasChanged(() => lsn),
    outcome: 'it was cancelled; try again',
  });
  const origins = safekeepers.map(({ nodeId, address, endLsn }) =>
    safekeeperOrigin(`safekeeper ${nodeId}`, identity, { address, token }, endLsn, signal),
  );
  if (wal !== undefined) origins.push(offloadedOrigin(identity, wal));
  const store = new WalStore(directory, identity, logStartLsn);
  await store.create();
  const found: string[] = [];
  const onDamage = ({ origin, lsn, reason }: WalCorruption): void => {
    log.error(
      { timelineId: identity.timelineId, origin, lsn: formatLsn(lsn), reason },
      'the WAL being copied is corrupt',
    );
    found.push(`${origin}: ${reason}`);
  };
  for await (const bytes of verifiedWal({
    timeline: identity,
    fromLsn: lsn,
    endLsn: end.flushLsn,
    origins,
    onDamage,
  })) {
    await store.fill(lsn, bytes);
    lsn += bytes.length;
  }
  if (lsn < end.flushLsn) {
    throw new StrataError(
      'unavailable',
      `the WAL of timeline ${identity.timelineId} is intact only up to ${formatLsn(lsn)}, ` +
        `not ${formatLsn(end.flushLsn)} (${found.join('; ')})`,
    );
  }
  // Record how far the copied WAL is durable (the flush mark), so that a later loss of this WAL is detected as
  // corruption.
  const mark = new FlushMark(directory, () => {});
  await mark.lower(end);
  await mark.release();
  return wholeExtent(logStartLsn);
}
