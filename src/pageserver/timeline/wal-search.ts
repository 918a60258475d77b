/**
 * Searches in the WAL index: from an LSN to the last record at or before it, from a time to an LSN, and from an LSN to
 * a time. Each timeline covers the WAL after its own start, so searches continue in its ancestors. wal-index.ts defines
 * the format, and the state at a time.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import type { TimelineReader } from './timeline-access.ts';
import {
  NO_TIME,
  SET_BACK_US,
  WalIndexError,
  bucketOfChunkKey,
  chunkUpTo,
  clockAfter,
  decodeChunk,
  walIndexBucket,
  walIndexChunkKey,
} from './wal-index.ts';
import type { ClockState, WalIndexChunk } from './wal-index.ts';

/** The parts of a timeline and its ancestors that lookups of records by LSN or by time need. */
export interface IndexedTimeline {
  readonly reader: TimelineReader;
  /** The start of the timeline's own history: the branch point or, without an ancestor, the LSN of the import. */
  readonly startLsn: Lsn;
  /**
   * The newest chunk of the index of WAL record boundaries and commit times. Ingest still holds this chunk only in
   * memory (`Ingest.indexTail`).
   */
  readonly tail?: WalIndexChunk | undefined;
  readonly ancestor?: IndexedTimeline | undefined;
  /** The garbage collection horizon, if any. WAL records below it may no longer be indexed. */
  readonly horizonLsn?: Lsn | undefined;
}

export interface RecordPosition {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

/**
 * Returns the last record that ends at or before `lsn`. A branch "at `lsn`" really begins at the end of that record. An
 * LSN beyond the last record gives the last record. Throws WalIndexError if `lsn` is before all history.
 */
export function resolveLsn(timeline: IndexedTimeline, lsn: Lsn): RecordPosition {
  let upTo = lsn;
  for (let at: IndexedTimeline | undefined = timeline; at !== undefined; at = at.ancestor) {
    const position = upTo > at.startLsn || at.ancestor === undefined ? lastRecord(at, upTo) : undefined;
    if (position !== undefined && (position.endLsn > at.startLsn || at.ancestor === undefined)) return position;
    upTo = Math.min(upTo, at.startLsn);
  }
  throw new WalIndexError(`${formatLsn(lsn)} is before the first known record`);
}

export interface TimestampPosition {
  /**
   * How the time relates to the known commits:
   * - `present`: `lsn` is just before the first later commit.
   * - `future`: no commit is later, and `lsn` is the end of the last record.
   * - `past`: every known commit is later, and `lsn` is the start of the history.
   * - `nodata`: no commit is known, and `lsn` is the end of the last record.
   */
  readonly kind: 'present' | 'future' | 'past' | 'nodata';
  readonly lsn: Lsn;
}

/** Returns the LSN of the state at a time in microseconds since 2000-01-01, as defined in wal-index.ts. */
export function lsnForTimestamp(
  timeline: IndexedTimeline,
  timeUs: number,
  headLsn = timeline.reader.lastRecordLsn,
): TimestampPosition {
  let endLsn = headLsn;
  for (;;) {
    const { latestUs, setBackLsn } = clockAt(timeline, endLsn);
    if (latestUs === NO_TIME) return { kind: 'nodata', lsn: headLsn };
    const setBackUs = setBackLsn === 0 ? undefined : timeOfCommit(timeline, setBackLsn);
    if (setBackUs === undefined || setBackUs <= timeUs) {
      if (latestUs <= timeUs) return { kind: 'future', lsn: endLsn };
      const { lsn, timeBefore } = firstLater(timeline, setBackUs === undefined ? 0 : setBackLsn, endLsn, timeUs);
      return { kind: timeBefore === NO_TIME || timeBefore > timeUs ? 'past' : 'present', lsn };
    }
    const { horizonLsn } = ownerOf(timeline, setBackLsn + 1);
    if (horizonLsn !== undefined && setBackLsn <= horizonLsn) return { kind: 'past', lsn: horizonLsn };
    endLsn = resolveLsn(timeline, setBackLsn).endLsn;
  }
}

/**
 * Returns the LSN to use for reading or retaining the state at a time. It takes the result of `lsnForTimestamp`, and
 * moves it back to the end of the preceding commit. It never moves before the timeline's start or garbage collection
 * horizon.
 *
 * The WAL after that commit must be excluded because even uncommitted work can destroy data. For example, DROP DATABASE
 * removes its files before it commits.
 */
export function stateOfTime(timeline: IndexedTimeline, timeUs: number, headLsn?: Lsn): TimestampPosition {
  const { kind, lsn } = lsnForTimestamp(timeline, timeUs, headLsn);
  if (kind !== 'present') return { kind, lsn };
  const { startLsn, horizonLsn = 0 } = ownerOf(timeline, lsn);
  return { kind, lsn: Math.max(lastCommitEnd(timeline, lsn), startLsn, horizonLsn) };
}

/**
 * Returns a state from before the clock was set back, if its last commit is clearly closer to the time than that of
 * `foundLsn`. The WAL then does not show whether the clock was ahead before the step, or behind after it.
 */
export function rivalState(timeline: IndexedTimeline, timeUs: number, foundLsn: Lsn): Lsn | undefined {
  const { latestUs: foundUs, setBackLsn } = clockAt(timeline, foundLsn);
  for (let stepLsn = setBackLsn; stepLsn > (ownerOf(timeline, stepLsn + 1).horizonLsn ?? 0);) {
    const { endLsn } = resolveLsn(timeline, stepLsn);
    const { kind, lsn } = stateOfTime(timeline, timeUs, endLsn);
    if (kind === 'present' && clockAt(timeline, lsn).latestUs >= foundUs + SET_BACK_US) return lsn;
    stepLsn = clockAt(timeline, endLsn).setBackLsn;
  }
  return undefined;
}

/**
 * Returns the oldest state of a retention period from `sinceUs` to `untilUs`. It is like `stateOfTime`, but keeps the
 * commits of that period from before the clock was set back. Otherwise, one commit on a host whose clock is far behind
 * would release all history. A clock that was ahead of `untilUs` retains nothing.
 */
export function oldestRetainedState(timeline: IndexedTimeline, sinceUs: number, untilUs: number): TimestampPosition {
  const oldestLsn = Math.max(timeline.startLsn, timeline.horizonLsn ?? 0);
  let headLsn = timeline.reader.lastRecordLsn;
  for (let clock = clockAt(timeline, headLsn); clock.setBackLsn > oldestLsn;) {
    const { endLsn } = resolveLsn(timeline, clock.setBackLsn);
    clock = clockAt(timeline, endLsn);
    if (clock.latestUs > sinceUs && clock.latestUs <= untilUs) headLsn = endLsn;
  }
  return stateOfTime(timeline, sinceUs, headLsn);
}

const CHUNKS_SEARCHED = 1000;

/**
 * Returns the time of the state at `lsn`, in microseconds since 2000-01-01. This is the latest commit time up to `lsn`,
 * counting only commits since the clock was last set back. Returns undefined if no commit is known. Passing the result
 * to `lsnForTimestamp` gives a state with all commits up to `lsn`, unless the clock was set back later.
 */
export function timestampOfLsn(timeline: IndexedTimeline, lsn: Lsn): number | undefined {
  const { latestUs } = clockAt(timeline, lsn);
  return latestUs === NO_TIME ? undefined : latestUs;
}

/**
 * Returns the end of the last commit record at or before `lsn`. Changes between that commit and `lsn` are uncommitted,
 * so a reader at `lsn` does not see them. Returns `lsn` itself if the last CHUNKS_SEARCHED chunks of the WAL index have
 * no commit.
 */
export function lastCommitEnd(timeline: IndexedTimeline, lsn: Lsn): Lsn {
  let upTo = lsn;
  for (let i = 0; i < CHUNKS_SEARCHED; i++) {
    const chunk = lastChunkWithEndAtMost(ownerOf(timeline, upTo), upTo);
    if (chunk === undefined) return lsn;
    const records = countUpTo(chunk.ends, upTo);
    const commit = chunk.commits.findLast(({ record }) => record < records);
    if (commit !== undefined) return chunk.ends[commit.record]!;
    upTo = chunk.starts[0]!;
  }
  return lsn;
}

/**
 * Returns the WAL index chunk with which a branch at `lsn` begins its own index of WAL records. This is the chunk that
 * has the last record ending at or before `lsn`, with all later records removed.
 */
export function chunkAt(timeline: IndexedTimeline, lsn: Lsn): WalIndexChunk | undefined {
  const owner = ownerOf(timeline, lsn);
  const chunk = lastChunkWithEndAtMost(owner, lsn);
  return chunk && chunkUpTo(chunk, lsn);
}

/**
 * Returns the chunk with the last record that ends at or before `lsn`, from the timeline that has that record. If a
 * chunk is known to start at `lsn`, it need not be decoded.
 */
export function lastOwnChunk(timeline: IndexedTimeline, lsn: Lsn, isChunkStart = false): WalIndexChunk | undefined {
  const owner = ownerOf(timeline, lsn);
  const chunk = lastChunkWithEndAtMost(
    owner,
    lsn,
    walIndexBucket(lsn) - Number(isChunkStart && owner.reader === ownerOf(timeline, lsn + 1).reader),
  );
  const isOwn = chunk !== undefined && chunk.ends[countUpTo(chunk.ends, lsn) - 1]! > owner.startLsn;
  return isOwn || owner.ancestor === undefined ? chunk : lastOwnChunk(owner.ancestor, owner.startLsn);
}

export function clockAt(timeline: IndexedTimeline, lsn: Lsn): ClockState {
  const chunk = lastChunkWithEndAtMost(ownerOf(timeline, lsn), lsn);
  if (chunk === undefined) return { latestUs: NO_TIME, setBackLsn: 0 };
  return clockAfter(chunk, countUpTo(chunk.ends, lsn));
}

/** Returns the timeline whose own WAL contains the record that ends at `lsn`. */
function ownerOf(timeline: IndexedTimeline, lsn: Lsn): IndexedTimeline {
  let owner = timeline;
  while (lsn <= owner.startLsn && owner.ancestor !== undefined) owner = owner.ancestor;
  return owner;
}

/**
 * Returns the time of the commit record that starts at `startLsn`, or undefined if the index of WAL records no longer
 * has that commit.
 */
function timeOfCommit(timeline: IndexedTimeline, startLsn: Lsn): number | undefined {
  // Find the timeline that has the record starting at `startLsn`. `ownerOf` looks records up by their end, so pass
  // `startLsn + 1`. If `startLsn` is a branch point, this selects the child instead of its parent.
  const found = chunkAtOrBefore(ownerOf(timeline, startLsn + 1), walIndexBucket(startLsn));
  const record = found?.chunk.starts.indexOf(startLsn) ?? -1;
  return found?.chunk.commits.find((commit) => commit.record === record)?.timeUs;
}

/** Returns the last WAL record that ends at or before `lsn`, in the timeline or in the history that it inherits. */
function lastRecord(timeline: IndexedTimeline, lsn: Lsn): RecordPosition | undefined {
  const { reader } = timeline;
  if (lsn >= reader.lastRecordLsn) return { startLsn: reader.lastRecordStartLsn, endLsn: reader.lastRecordLsn };
  const found = lastChunkWithEndAtMost(timeline, lsn);
  if (found === undefined) return undefined;
  const index = countUpTo(found.ends, lsn) - 1;
  return { startLsn: found.starts[index]!, endLsn: found.ends[index]! };
}

/** Returns the last WAL index chunk that has a record that ends at or before `lsn`. */
function lastChunkWithEndAtMost(
  timeline: IndexedTimeline,
  lsn: Lsn,
  lastBucket = walIndexBucket(lsn),
): WalIndexChunk | undefined {
  for (let bucket = lastBucket; ; bucket--) {
    const found = chunkAtOrBefore(timeline, bucket);
    if (found === undefined || found.chunk.ends[0]! <= lsn) return found?.chunk;
    bucket = found.bucket;
  }
}

/**
 * Finds the first commit between `fromLsn` and `endLsn` whose timestamp is later than `timeUs`. Returns the LSN just
 * before that commit, and the latest timestamp of any earlier commit (`timeBefore`). The caller guarantees that such a
 * commit exists, and that the clock was not set back in the range.
 */
function firstLater(
  timeline: IndexedTimeline,
  fromLsn: Lsn,
  endLsn: Lsn,
  timeUs: number,
): { lsn: Lsn; timeBefore: number } {
  // Among this timeline and its ancestors, find the oldest that has a commit later than `timeUs`.
  let owner = timeline;
  let ownEndLsn = endLsn;
  for (let at: IndexedTimeline | undefined = timeline; at !== undefined; at = at.ancestor) {
    if (endLsn <= at.startLsn) continue;
    owner = at;
    ownEndLsn = endLsn;
    endLsn = at.startLsn;
    if (fromLsn >= at.startLsn || at.ancestor === undefined || clockAt(at.ancestor, endLsn).latestUs <= timeUs) break;
  }
  // The WAL index has one chunk for each numbered 64 KiB range of WAL. Binary search these ranges for the first commit
  // later than `timeUs`. The ranges up to `low` have no such commit, and the ranges up to `high` have one.
  let low = walIndexBucket(Math.max(owner.startLsn, owner.horizonLsn ?? 0, fromLsn)) - 1;
  let high = Math.max(low + 1, walIndexBucket(ownEndLsn));
  while (high - low > 1) {
    const middle = Math.floor((low + high) / 2);
    const found = chunkAtOrBefore(owner, middle);
    if (found === undefined || found.bucket <= low || latestIn(found.chunk, fromLsn, ownEndLsn) <= timeUs) low = middle;
    else high = found.bucket;
  }
  const chunk = chunkAtOrBefore(owner, high)?.chunk;
  if (chunk === undefined) throw new WalIndexError(`no chunk of the WAL index is at or before ${formatLsn(ownEndLsn)}`);
  const first = chunk.starts[0]!;
  let latest = first > fromLsn ? chunk.timeBefore : NO_TIME;
  // A commit later than `timeUs` exists even before this chunk, so the first such commit lies in WAL that is not
  // indexed. Return the LSN at which the indexed WAL begins. That is the LSN at which the timeline was imported, or its
  // garbage collection horizon.
  if (latest > timeUs) return { lsn: Math.max(owner.startLsn, owner.horizonLsn ?? 0), timeBefore: latest };
  for (const { record, timeUs: commitTimeUs } of chunk.commits) {
    if (chunk.starts[record]! < fromLsn) continue;
    if (commitTimeUs > timeUs) {
      const before = record > 0 ? chunk.ends[record - 1]! : (lastRecord(owner, first)?.endLsn ?? first);
      return { lsn: Math.max(before, owner.startLsn), timeBefore: latest };
    }
    latest = Math.max(latest, commitTimeUs);
  }
  throw new WalIndexError(
    `no commit after ${timeUs} in the chunk at ${formatLsn(first)}, although its time range includes one`,
  );
}

/**
 * Returns the latest commit time in this WAL index chunk or before it. Only commits between `fromLsn` and `endLsn`
 * count.
 */
function latestIn(chunk: WalIndexChunk, fromLsn: Lsn, endLsn: Lsn): number {
  let latest = chunk.starts[0]! > fromLsn ? chunk.timeBefore : NO_TIME;
  for (const { record, timeUs } of chunk.commits) {
    if (chunk.starts[record]! >= fromLsn && chunk.ends[record]! <= endLsn && timeUs > latest) latest = timeUs;
  }
  return latest;
}

function chunkAtOrBefore(
  timeline: IndexedTimeline,
  bucket: number,
): { bucket: number; chunk: WalIndexChunk } | undefined {
  const { reader, tail } = timeline;
  if (tail !== undefined) {
    const tailBucket = walIndexBucket(tail.starts[0]!);
    if (tailBucket <= bucket) return { bucket: tailBucket, chunk: tail };
  }
  const lsn = reader.lastRecordLsn;
  const direct = reader.getImage(walIndexChunkKey(bucket), lsn);
  if (direct !== undefined) return { bucket, chunk: decodeChunk(direct) };
  // No record starts in this 64 KiB range of WAL, as when it lies inside one large record, so it has no index chunk.
  // Search backwards for the nearest chunk, in growing steps.
  for (let end = bucket, width = 16; end > 0; width *= 16) {
    const start = Math.max(0, end - width);
    const last = reader.scan({ start: walIndexChunkKey(start), end: walIndexChunkKey(end) }, lsn).at(-1);
    if (last !== undefined) return { bucket: bucketOfChunkKey(last[0]), chunk: decodeChunk(last[1]) };
    end = start;
  }
  return undefined;
}

/** Returns how many of the ascending `ends` are at or below `lsn`. */
function countUpTo(ends: readonly Lsn[], lsn: Lsn): number {
  let low = 0;
  let high = ends.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (ends[middle]! <= lsn) low = middle + 1;
    else high = middle;
  }
  return low;
}
