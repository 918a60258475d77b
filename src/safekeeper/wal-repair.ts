/**
 * Verifies the committed WAL on this disk record by record, and repairs corrupt or missing ranges from other
 * safekeepers. Committed WAL never changes, so they have identical bytes. Startup scans only the end of the WAL, and
 * reads are not verified. Without this check, silent corruption would persist until the other disks lost the same
 * record.
 *
 * Invariants:
 * - A repair writes only complete records with a correct CRC, which continue the intact local WAL (verified-wal.ts) and
 *   lie below the commit LSN.
 * - A source supplies only WAL that it knows to be committed. Its later WAL may come from a deposed leader.
 *
 * The first record on this disk cannot be verified if it begins in a deleted segment. If that part of the WAL is
 * missing, it is restored from the object store.
 */
import { constants } from 'node:fs';
import { open, stat } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';
import { readWal, type WalSource } from '../api/safekeeper.ts';
import { syncDirectory } from '../base/disk/durable-file.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { hasChanged, timeLimitSignal } from '../base/time-limit.ts';
import type { Token } from '../base/trust/credentials.ts';
import { formatLsn, type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { toPgVersion } from '../postgres/version.ts';
import { WholeRecords } from '../postgres/wal/whole-records.ts';
import { offloadedOrigin, verifiedWal, type WalOrigin } from './verified-wal.ts';
import type { Timeline } from './timeline.ts';
import { resumePoint } from './wal-cursor.ts';
import { segmentPath, WalFileReader, WalStore } from './wal-store.ts';

export interface RepairOptions {
  readonly timeline: Timeline;
  /** The other safekeepers, each with its commit LSN. */
  readonly sources: readonly WalSource[];
  /** The token for reading from `sources`. */
  readonly token: Token;
  /**
   * Returns true while the repair can still write to the timeline's directory. That ends when the timeline fails, or is
   * replaced by a rebuilt copy.
   */
  readonly isHere: () => boolean;
  /** Called for each corrupt location. The WAL before `lsn` is intact. */
  readonly onDamage: (lsn: Lsn, reason: string) => void;
}

const CHECK_BYTES = 1024 * 1024;
/** The pause after each `CHECK_BYTES` of verified WAL, so that commits are not starved. */
const REST_MS = 10;
const REPAIR_TIMEOUT_MS = 5 * 60_000;

/**
 * Verifies and repairs the timeline's committed WAL, and returns the number of repaired locations. Throws `unavailable`
 * if no source has an intact copy of a corrupt record.
 */
export async function repairWal(options: RepairOptions): Promise<number> {
  const { timeline, onDamage } = options;
  const { commitLsn, kept: retained, identity } = timeline;
  const held = { lsn: retained.localStartLsn };
  const letGo = retained.hold(held);
  let count = 0;
  const noted = (lsn: Lsn, reason: string): void => {
    count++;
    onDamage(lsn, reason);
  };
  try {
    let lsn = await firstBoundary(options, noted);
    let prevLsn: Lsn | undefined;
    let repairBytes = 0;
    let repairedLsn: Lsn = -1;
    for (;;) {
      const sound = await intactPrefix(timeline, lsn, prevLsn, commitLsn);
      if (sound === undefined) return count;
      // Count each corrupt location only once. If the check stops again within the range that was just repaired, it has
      // found more of the corruption that was already counted.
      const isNew = sound.endLsn > repairedLsn;
      if (!isNew && sound.endLsn === lsn && repairBytes > commitLsn - lsn) {
        const { timelineId } = identity;
        throw new StrataError('unavailable', `timeline ${timelineId} is still corrupt at ${formatLsn(lsn)}`);
      }
      ({ endLsn: lsn, lastRecordStart: prevLsn } = sound);
      if (isNew) noted(lsn, sound.reason);
      repairBytes = isNew ? CHECK_BYTES : 2 * repairBytes;
      repairedLsn = await repairRange(options, lsn, prevLsn, commitLsn, lsn + repairBytes);
    }
  } finally {
    letGo();
  }
}

/** Returns the first record boundary on this disk, where verification can start. */
async function firstBoundary(options: RepairOptions, onDamage: RepairOptions['onDamage']): Promise<Lsn> {
  const { timeline } = options;
  const { localStartLsn } = timeline.kept;
  try {
    return await resumePoint(timeline);
  } catch (error) {
    const segment = await timeline.offloadedWal?.find(timeline.identity, localStartLsn);
    if (segment === undefined) throw error;
    onDamage(localStartLsn, toStrataError(error).message);
    const endLsn = Math.min(segment.endLsn, segmentStart(localStartLsn) + WAL_SEGMENT_SIZE);
    await writeWal(
      options,
      localStartLsn,
      segment.bytes.subarray(localStartLsn - segment.fromLsn, endLsn - segment.fromLsn),
    );
    return await resumePoint(timeline);
  }
}

interface IntactPrefix {
  readonly endLsn: Lsn;
  readonly lastRecordStart: Lsn | undefined;
  /** Describes the corruption that follows `endLsn`. */
  readonly reason: string;
}

/**
 * Verifies the local WAL from `fromLsn` to `endLsn`. Returns undefined if all of it is intact. Otherwise, returns where
 * the intact part ends, and why.
 */
async function intactPrefix(
  timeline: Timeline,
  fromLsn: Lsn,
  prevLsn: Lsn | undefined,
  endLsn: Lsn,
): Promise<IntactPrefix | undefined> {
  const version = toPgVersion(timeline.identity.pgVersion);
  const whole = new WholeRecords(fromLsn, version, prevLsn === undefined ? {} : { prevLsn });
  const files = new WalFileReader(timeline.directory);
  let failure: string | undefined;
  try {
    for (let lsn = fromLsn; lsn < endLsn && whole.damage === undefined;) {
      const bytes = await files.read(lsn, Math.min(endLsn, lsn + CHECK_BYTES));
      lsn += bytes.length;
      whole.push(bytes);
      if (lsn < endLsn) await sleep(REST_MS);
    }
  } catch (error) {
    failure = toStrataError(error).message;
  } finally {
    await files.close();
  }
  if (whole.endLsn >= endLsn) return undefined;
  const reason = whole.damage?.message ?? failure ?? `no record ends at ${formatLsn(endLsn)}`;
  return { endLsn: whole.endLsn, lastRecordStart: whole.lastRecordStart ?? prevLsn, reason };
}

/**
 * Overwrites the local WAL from `fromLsn` to `untilLsn`, or slightly beyond, with verified WAL from other copies.
 * Returns the LSN up to which it has written.
 */
async function repairRange(
  options: RepairOptions,
  fromLsn: Lsn,
  prevLsn: Lsn | undefined,
  endLsn: Lsn,
  untilLsn: Lsn,
): Promise<Lsn> {
  const { timeline, sources, token } = options;
  const { identity, offloadedWal } = timeline;
  const gone = new AbortController();
  let lsn = fromLsn;
  const signal = AbortSignal.any([
    gone.signal,
    timeLimitSignal({
      step: `repairing the WAL of timeline ${identity.timelineId}`,
      limitMs: REPAIR_TIMEOUT_MS,
      isProgressing: hasChanged(() => lsn),
      outcome: 'it was cancelled; try again',
    }),
  ]);
  const origins = sources.map((source) => committedOrigin(timeline, source, token, signal));
  if (offloadedWal !== undefined) origins.push(offloadedOrigin(identity, offloadedWal));
  try {
    for await (const bytes of verifiedWal({
      timeline: identity,
      fromLsn,
      prevLsn,
      endLsn,
      origins,
      onDamage: () => {},
    })) {
      await writeWal(options, lsn, bytes);
      lsn += bytes.length;
      if (lsn >= untilLsn) break;
    }
  } finally {
    gone.abort();
  }
  if (lsn > fromLsn) return lsn;
  const { timelineId } = identity;
  throw new StrataError(
    'unavailable',
    `no intact copy of the WAL of timeline ${timelineId} exists at ${formatLsn(fromLsn)}`,
  );
}

function committedOrigin(
  { identity: { tenantId, timelineId } }: Timeline,
  { nodeId, address, endLsn }: WalSource,
  token: Token,
  signal: AbortSignal,
): WalOrigin {
  async function* read(fromLsn: Lsn): AsyncGenerator<Buffer, void, void> {
    for await (const { bytes } of readWal({ address, token, tenantId, timelineId, fromLsn, signal }))
      if (bytes.length > 0) yield bytes;
  }
  return { name: `safekeeper ${nodeId}`, endLsn, endsWithRecord: true, read };
}

/** Durably overwrites the local WAL at `fromLsn` with `bytes`. */
async function writeWal({ timeline, isHere }: RepairOptions, fromLsn: Lsn, bytes: Buffer): Promise<void> {
  const { directory, identity, kept: retained } = timeline;
  for (let lsn = fromLsn; lsn < fromLsn + bytes.length; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
    if (!isHere())
      throw new StrataError('conflict', `the WAL of timeline ${identity.timelineId} was replaced concurrently`);
    const path = segmentPath(directory, lsn);
    const size = await stat(path).then(
      (found) => found.size,
      () => undefined,
    );
    // Fail if the missing WAL segment is still being appended to. Recreating it would not help, because the writer has
    // the deleted file open and would keep writing there.
    if (size === undefined && segmentStart(lsn) + WAL_SEGMENT_SIZE > timeline.commitLsn)
      throw new StrataError('unavailable', `${path} was removed while it was being written`);
    // Recreate the first segment with the page headers that precede the log's start.
    if (size === undefined && segmentStart(lsn) === segmentStart(retained.logStartLsn))
      await new WalStore(directory, identity, retained.logStartLsn).create();
    const file = await open(path, constants.O_RDWR | constants.O_CREAT, 0o600);
    try {
      if (size !== WAL_SEGMENT_SIZE) await file.truncate(WAL_SEGMENT_SIZE);
      const part = bytes.subarray(lsn - fromLsn, segmentStart(lsn) + WAL_SEGMENT_SIZE - fromLsn);
      for (let at = 0; at < part.length;)
        at += (await file.write(part, at, part.length - at, segmentOffset(lsn) + at)).bytesWritten;
      await file.sync();
    } finally {
      await file.close();
    }
    if (size === undefined) await syncDirectory(directory);
  }
}
