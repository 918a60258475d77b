/**
 * Assembles verified WAL from several sources, to rebuild or repair a log. It reads from the first source, and falls
 * back to the others where a record is corrupt or unreadable. It yields only complete records with a correct CRC, each
 * linked to its predecessor (postgres/wal/whole-records.ts).
 *
 * The output ends at the first record of which no source has an intact copy, so it never has a gap.
 */
import { readWal, type SafekeeperEndpoint, type TimelineIdentity } from '../api/safekeeper.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { ObjectStoreError } from '../object-store/object-store.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import type { WalRecord } from '../postgres/wal/record.ts';
import { WholeRecords } from '../postgres/wal/whole-records.ts';
import type { OffloadedWal } from './offloaded-wal.ts';

/** A source of a log's WAL: a safekeeper or the object store. */
export interface WalOrigin {
  readonly name: string;
  /** The end of the WAL that this safekeeper or object store can supply. */
  readonly endLsn: Lsn;
  /** True if the source's WAL always ends at a record boundary. */
  readonly endsWithRecord: boolean;
  /** Streams WAL from `fromLsn`. May end before `endLsn` if the source has no more. */
  readonly read: (fromLsn: Lsn) => AsyncIterable<Buffer>;
}

export interface WalCorruption {
  readonly origin: string;
  /** The source's WAL is intact before this LSN. */
  readonly lsn: Lsn;
  readonly reason: string;
}

export interface VerifiedWalOptions {
  readonly timeline: TimelineIdentity;
  /** The LSN at which to start. Must be a record boundary. */
  readonly fromLsn: Lsn;
  /** The start of the preceding record, if known. The first record must link back to it. */
  readonly prevLsn?: Lsn | undefined;
  /** The LSN at which to stop. Must be a record boundary; a record that crosses it counts as corrupt. */
  readonly endLsn: Lsn;
  /** The sources, in order of preference. */
  readonly origins: readonly WalOrigin[];
  readonly onDamage: (damage: WalCorruption) => void;
  readonly onRecord?: (record: WalRecord) => void;
}

/**
 * Yields contiguous verified WAL from `fromLsn`. The output ends at a record boundary: at `endLsn`, or where no source
 * has the next record.
 */
export async function* verifiedWal(options: VerifiedWalOptions): AsyncGenerator<Buffer, void, void> {
  const { timeline, fromLsn, endLsn, origins, onDamage, onRecord } = options;
  const version = toPgVersion(timeline.pgVersion);
  const uselessAt = new Map<WalOrigin, Lsn>();
  let { prevLsn } = options;
  for (let lsn = fromLsn; lsn < endLsn;) {
    const origin = origins.find((each) => lsn < each.endLsn && uselessAt.get(each) !== lsn);
    if (origin === undefined) return;
    const whole = new WholeRecords(lsn, version, {
      ...(prevLsn === undefined ? {} : { prevLsn }),
      ...(onRecord === undefined ? {} : { onRecord }),
    });
    const untilLsn = Math.min(endLsn, origin.endLsn);
    let readLsn = lsn;
    let failure: string | undefined;
    try {
      for await (const bytes of origin.read(lsn)) {
        const wanted = bytes.subarray(0, untilLsn - readLsn);
        readLsn += wanted.length;
        for (const piece of whole.push(wanted)) yield piece;
        if (whole.damage !== undefined || readLsn >= untilLsn) break;
      }
    } catch (error) {
      failure = corruptionReason(error);
    }
    const reason = whole.damage?.message ?? failure;
    lsn = whole.endLsn;
    prevLsn = whole.lastRecordStart ?? prevLsn;
    if (lsn >= endLsn) return;
    uselessAt.set(origin, lsn);
    if (reason !== undefined) onDamage({ origin: origin.name, lsn, reason });
    else if (lsn < untilLsn && (origin.endsWithRecord || readLsn === endLsn))
      onDamage({ origin: origin.name, lsn, reason: `no record ends at ${formatLsn(untilLsn)}` });
  }
}

/**
 * Decides whether a read error means that the WAL is corrupt or gone. If so, returns the error's message. Otherwise,
 * throws.
 */
function corruptionReason(error: unknown): string {
  if (error instanceof ObjectStoreError && error.kind !== 'not-found' && error.kind !== 'damaged')
    throw new StrataError('unavailable', `object store: ${error.message}`, { cause: error });
  const { code, message } = toStrataError(error);
  if (code !== 'internal' && code !== 'history-gone') throw error;
  return message;
}

/** Returns a source that reads a safekeeper's flushed WAL, up to `endLsn`. */
export function safekeeperOrigin(
  name: string,
  { tenantId, timelineId }: TimelineIdentity,
  endpoint: SafekeeperEndpoint,
  endLsn: Lsn,
  signal: AbortSignal,
): WalOrigin {
  async function* read(fromLsn: Lsn): AsyncGenerator<Buffer, void, void> {
    for await (const { bytes } of readWal({ ...endpoint, tenantId, timelineId, fromLsn, isRebuild: true, signal }))
      if (bytes.length > 0) yield bytes;
    throw new StrataError('timeout', `${name} did not send all of its WAL of timeline ${timelineId} in time`);
  }
  return { name, endLsn, endsWithRecord: true, read };
}

export function offloadedOrigin(timeline: TimelineIdentity, wal: OffloadedWal): WalOrigin {
  async function* read(fromLsn: Lsn): AsyncGenerator<Buffer, void, void> {
    for (let lsn = fromLsn; ;) {
      const segment = await wal.find(timeline, lsn);
      if (segment === undefined) return;
      yield segment.bytes.subarray(lsn - segment.fromLsn);
      lsn = segment.endLsn;
    }
  }
  return { name: 'the object store', endLsn: Infinity, endsWithRecord: false, read };
}
