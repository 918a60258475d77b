/**
 * Looks for two-phase commits of which a shard's recovered WAL has nothing. The time up to which a timeline is complete
 * is only an estimate with one safekeeper, because Postgres acknowledges a commit before the safekeeper has it.
 */
import { COMMIT_PREFIX } from '../api/shards/layout.ts';
import type { Metadata } from '../control/metadata/metadata.ts';
import { branchesWithLayouts, currentLayout, servingShards, startUsOf } from '../control/metadata/shard-layouts.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { RM_HEAP, RM_XACT } from '../postgres/rmgr.ts';
import { WalBoundaryTracker } from '../postgres/wal/boundary-tracker.ts';
import { WalReader } from '../postgres/wal/reader.ts';
import type { WalRecord } from '../postgres/wal/record.ts';
import { parseXactRecord, timestampToDate } from '../postgres/xact-record.ts';
import type { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import type { RecoveredTimeline } from './reconcile/context.ts';
import { ignoreCorruption } from './wal-check.ts';

/** What the last two WAL segments of a shard show. */
interface WalTail {
  /** Infinity if it is unknown. */
  readonly lastCommitMs: number;
  /** The time of each two-phase commit, by name. Infinity for one that is only prepared. */
  readonly commitsMs: ReadonlyMap<string, number>;
}

/** How far the estimate is doubted. */
const WINDOW_MS = 60_000;
const NAME_LENGTH = COMMIT_PREFIX.length + 36;
const HEAP_OPERATION = 0x70;
const HEAP_INSERT = 0x00;
const PAGE_BYTES = 8192;

/** Lowers `completeAtMs` of each home shard to before its branch's first partial commit. */
export async function excludePartialCommits(
  wal: OffloadedWal,
  metadata: Metadata,
  timelines: Map<string, RecoveredTimeline>,
): Promise<void> {
  for (const row of branchesWithLayouts(metadata)) {
    const home = timelines.get(row.timeline_id);
    const others = servingShards(metadata, row).flatMap((shard) => timelines.get(shard.timeline_id) ?? []);
    if (row.deleted_at !== null || home?.completeAtMs === undefined || others.length === 0) continue;
    const tails: WalTail[] = [];
    for (const shard of [home, ...others]) tails.push(await readTail(wal, shard));
    // The branch is restored to the earliest estimate of a shard. That can be long after the last commit.
    const estimateMs = Math.min(...[home, ...others].map((shard) => shard.completeAtMs ?? Infinity));
    const lastMs = Math.min(estimateMs, Math.max(...tails.map(({ lastCommitMs }) => lastCommitMs)));
    const sinceMs = Math.max(lastMs - WINDOW_MS, startUsOf(currentLayout(metadata, row)!) / 1000);
    const completeAtMs = Math.min(home.completeAtMs, firstPartialCommitMs(tails, sinceMs) - 1);
    timelines.set(home.timelineId, { ...home, completeAtMs });
  }
}

/** Every shard takes part in a two-phase commit. Returns Infinity if none since `sinceMs` is partial. */
function firstPartialCommitMs(tails: readonly WalTail[], sinceMs: number): number {
  let firstMs = Infinity;
  for (const [name, atMs] of tails.flatMap(({ commitsMs }) => [...commitsMs])) {
    const lacksIt = ({ lastCommitMs, commitsMs }: WalTail) => lastCommitMs <= atMs && !commitsMs.has(name);
    if (atMs >= sinceMs && tails.some(lacksIt)) firstMs = Math.min(firstMs, atMs);
  }
  return firstMs;
}

async function readTail(wal: OffloadedWal, timeline: RecoveredTimeline): Promise<WalTail> {
  const { fromLsn, bytes } = await lastBytes(wal, timeline);
  const namesByXid = new Map<number, string>();
  const commitsMs = new Map<string, number>();
  let lastCommitMs = fromLsn === timeline.startLsn ? 0 : Infinity;
  for (const record of recordsIn(timeline, fromLsn, bytes)) {
    // The home shard inserts the name into a table.
    const at =
      record.rmid === RM_HEAP && (record.info & HEAP_OPERATION) === HEAP_INSERT
        ? record.bytes.indexOf(COMMIT_PREFIX)
        : -1;
    if (at >= 0) namesByXid.set(record.xid, record.bytes.toString('latin1', at, at + NAME_LENGTH));
    const xact = record.rmid === RM_XACT ? parseXactRecord(record, timeline.pgVersion) : undefined;
    if (xact?.kind === 'prepare' && xact.gid.startsWith(COMMIT_PREFIX)) {
      namesByXid.set(xact.xid, xact.gid);
      commitsMs.set(xact.gid, Infinity);
    } else if (xact?.kind === 'commit') {
      lastCommitMs = timestampToDate(xact.timeUs).getTime();
      for (const xid of [xact.xid, ...xact.subxacts]) {
        if (namesByXid.has(xid)) commitsMs.set(namesByXid.get(xid)!, lastCommitMs);
      }
    }
  }
  return { lastCommitMs, commitsMs };
}

async function lastBytes(wal: OffloadedWal, timeline: RecoveredTimeline): Promise<{ fromLsn: Lsn; bytes: Buffer }> {
  const wantedLsn = Math.max(timeline.startLsn, segmentStart(timeline.endLsn) - WAL_SEGMENT_SIZE);
  const parts: Buffer[] = [];
  let fromLsn = timeline.endLsn;
  while (fromLsn > wantedLsn) {
    const segment = await wal.find(timeline, fromLsn - 1).catch(ignoreCorruption);
    if (segment === undefined) break;
    parts.unshift(segment.bytes.subarray(0, fromLsn - segment.fromLsn));
    fromLsn = segment.fromLsn;
  }
  return { fromLsn, bytes: Buffer.concat(parts) };
}

function* recordsIn({ pgVersion }: RecoveredTimeline, fromLsn: Lsn, bytes: Buffer): Generator<WalRecord> {
  const tracker = new WalBoundaryTracker(fromLsn);
  // A segment can begin inside a record.
  if (fromLsn === segmentStart(fromLsn)) {
    for (let at = 0; tracker.endLsn === fromLsn; at += PAGE_BYTES) {
      if (at >= bytes.length) return;
      tracker.push(bytes.subarray(at, at + PAGE_BYTES));
    }
  }
  const reader = new WalReader(tracker.endLsn, pgVersion);
  reader.push(tracker.endLsn, bytes.subarray(tracker.endLsn - fromLsn));
  for (let record = reader.next(); record !== undefined; record = reader.next()) yield record;
}
