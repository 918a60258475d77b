/**
 * A timeline's WAL index records where every WAL record ends, and when every commit happened.
 *
 * It answers two questions exactly. One is which record is the last at an LSN: a branch must begin at the end of a
 * record, and a forged checkpoint must link to the previous record. The other is which LSN corresponds to a time.
 *
 * WAL is divided into buckets of 64 KiB. The records that start in a bucket form one chunk, stored as an image under
 * the key { kind: WAL index, spc: high half, db: low half of the bucket number }. A bucket in which no record starts
 * has no chunk. A chunk is little-endian, with LEB128 varints:
 *
 *   offset  size  field
 *        0     1  version, 2
 *        1     6  start LSN of the first record
 *        7     8  f64: the latest commit time before this chunk and since the clock was last set back, in
 *                 microseconds since 2000-01-01; NaN if there is no such commit
 *       15     6  start LSN of the last commit before this chunk at which the clock was set back; 0 if none
 *       21     -  varint number of records, varint number of commits
 *        -     -  per record: varint (end - previous record's end) / 8; the first counts from its own start.
 *                 A record that does not directly follow the previous one (apart from a page header) is preceded
 *                 by 0 and varint (start - previous record's end) / 8, and its length counts from its start.
 *        -     -  per commit: varint (record index - previous commit's record index), then zigzag varint
 *                 (time - previous commit's time). The first subtracts the latest time before the chunk, or 0.
 *
 * A record of up to 1 KiB takes one byte, and a commit about five more. The index is thus 1 to 2% of the WAL, or less
 * if records are large.
 *
 * Times are compared in WAL order, as with Postgres' recovery_target_time: the state at time t ends just before the
 * first commit later than t. Postgres reads a commit's time before it inserts the record, so concurrent commits may be
 * logged out of time order. Then no state has exactly the commits up to t. The chosen state has every commit that was
 * in the WAL at t, and so every acknowledged commit, and no commit later than t.
 *
 * A commit at least SET_BACK_US earlier than the latest previous commit means that the clock was set back. The clock is
 * assumed to have been ahead, so the times after the step are the correct ones. The WAL is split into *divisions* at
 * such steps, and t is looked up in the newest division that began at or before t. States whose timestamps recur in a
 * later division can be reached only by LSN.
 *
 * Each chunk stores the latest time before it, which never decreases within a division, so a lookup is a binary search.
 * Each chunk also stores where its division began, so divisions are traversed from newest to oldest.
 *
 * Invariants:
 * - Records enter the index in WAL order.
 * - The chunk of the last bucket (the *tail*) stays in memory until a record starts in a later bucket or the timeline
 *   is flushed. A flushed tail is later written again, extended.
 * - A timeline's index covers only the WAL after the timeline's start. Earlier LSNs use the ancestor's index, because
 *   the child does not inherit the tail that the ancestor had in memory at the branch point. The child's first chunk
 *   continues the ancestor's chunk as of the branch point.
 *
 * Postgres sources: XLogReadRecord in xlogreader.c (record ends), RecordTransactionCommit in xact.c (commit times).
 */

import assert from 'node:assert/strict';

import { skipPageHeader } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { walIndexKey } from '../key.ts';
import type { Key } from '../key.ts';

const BUCKET_SIZE = 65536;
const CHUNK_VERSION = 2;
const CHUNK_HEADER_SIZE = 21;
/**
 * The header size of a chunk in version 1 of this format. That version did not store the LSN at which Postgres' clock
 * was last set back.
 */
const CHUNK_HEADER_SIZE_1 = 15;
/**
 * If a commit's timestamp is at least this much older than the latest earlier commit's, the system clock is assumed to
 * have been set back. The value is far above the normal disorder of timestamps, which arises because a backend reads
 * the clock before it logs its commit. It is below typical manual clock adjustments.
 */
export const SET_BACK_US = 10_000_000;
/** Stands for the latest commit time while there has been no commit. It is less than every real time. */
export const NO_TIME = -Infinity;

export class WalIndexError extends Error {
  override name = 'WalIndexError';
}

/** A decoded chunk of the WAL index. WAL record i starts at LSN `starts[i]` and ends at `ends[i]`. */
export interface WalIndexChunk {
  /** The latest commit time before this chunk of the WAL index and since the clock was last set back, or NO_TIME. */
  readonly timeBefore: number;
  /**
   * The start LSN of the last commit before this WAL index chunk whose timestamp shows that the clock was set back, or
   * 0 if there is none.
   */
  readonly setBackLsn: Lsn;
  readonly starts: readonly Lsn[];
  readonly ends: readonly Lsn[];
  /**
   * The commits in this chunk, in WAL order. `record` is the commit's position in `starts` and `ends`, and `timeUs` is
   * its timestamp.
   */
  readonly commits: readonly { readonly record: number; readonly timeUs: number }[];
}

export function walIndexBucket(startLsn: Lsn): number {
  return Math.floor(startLsn / BUCKET_SIZE);
}

export function walIndexChunkKey(bucket: number): Key {
  return walIndexKey(Math.floor(bucket / 2 ** 32), bucket >>> 0, 0, 0, 0);
}

export function bucketOfChunkKey(key: Key): number {
  return key.spc * 2 ** 32 + key.db;
}

/**
 * What the commit timestamps up to a position in the WAL show about Postgres' system clock: the latest time, and where
 * the clock was last set back.
 */
export interface ClockState {
  /**
   * The latest commit time since Postgres' system clock was last set back, or NO_TIME if there has been no commit yet.
   */
  readonly latestUs: number;
  /**
   * The start LSN of the last commit record whose timestamp shows that Postgres' system clock was set back, or 0 if
   * there is none.
   */
  readonly setBackLsn: Lsn;
}

export function isSetBack(latestUs: number, commitTimeUs: number): boolean {
  return commitTimeUs <= latestUs - SET_BACK_US;
}

/**
 * Returns the latest commit time, and where the clock was last set back, after the first `recordCount` records of a WAL
 * index chunk.
 */
export function clockAfter(chunk: WalIndexChunk, recordCount = chunk.ends.length): ClockState {
  let { timeBefore: latestUs, setBackLsn } = chunk;
  for (const { record, timeUs } of chunk.commits) {
    if (record >= recordCount) break;
    if (isSetBack(latestUs, timeUs)) setBackLsn = chunk.starts[record]!;
    else if (timeUs <= latestUs) continue;
    latestUs = timeUs;
  }
  return { latestUs, setBackLsn };
}

/** Returns the WAL index chunk truncated to the records that end at or before `lsn`, or undefined if there are none. */
export function chunkUpTo(chunk: WalIndexChunk, lsn: Lsn): WalIndexChunk | undefined {
  const count = chunk.ends.findLastIndex((end) => end <= lsn) + 1;
  if (count === 0) return undefined;
  return {
    ...chunk,
    starts: chunk.starts.slice(0, count),
    ends: chunk.ends.slice(0, count),
    commits: chunk.commits.filter(({ record }) => record < count),
  };
}

/**
 * Collects the WAL index entries for the newest 64 KiB of WAL in their encoded form, which is one or two bytes for most
 * records.
 */
export class WalIndexTail {
  #before: ClockState;
  #now: ClockState;
  #bucketEnd: Lsn = 0;
  readonly #chunk = new ChunkEncoder();

  /**
   * Prepares to append entries to a timeline's index of WAL records. `chunk` is the last stored chunk of that index, if
   * any.
   */
  constructor(chunk: WalIndexChunk | undefined) {
    this.#before = { latestUs: chunk?.timeBefore ?? NO_TIME, setBackLsn: chunk?.setBackLsn ?? 0 };
    this.#now = chunk === undefined ? this.#before : clockAfter(chunk);
    if (chunk !== undefined) {
      this.#chunk.addAll(chunk);
      this.#bucketEnd = (walIndexBucket(chunk.starts[0]!) + 1) * BUCKET_SIZE;
    }
  }

  /**
   * Adds a WAL record to the index of record boundaries and commit times. Pass `commitTimeUs` if the record is a
   * commit. The index has one chunk for each 64 KiB range (bucket) of WAL. If the record is the first of a new bucket,
   * returns the previous bucket's completed chunk and that bucket's number.
   */
  append(startLsn: Lsn, endLsn: Lsn, commitTimeUs?: number): { bucket: number; bytes: Buffer } | undefined {
    let complete: { bucket: number; bytes: Buffer } | undefined;
    const chunk = this.#chunk;
    assert(chunk.count === 0 || startLsn >= chunk.lastEnd, 'records enter the index in the order of the log');
    if (startLsn >= this.#bucketEnd) {
      complete = this.encode();
      this.#before = this.#now;
      this.#bucketEnd = (walIndexBucket(startLsn) + 1) * BUCKET_SIZE;
      chunk.begin();
    }
    if (commitTimeUs !== undefined) {
      chunk.addCommit(commitTimeUs, this.#before.latestUs);
      const { latestUs, setBackLsn } = this.#now;
      if (isSetBack(latestUs, commitTimeUs)) this.#now = { latestUs: commitTimeUs, setBackLsn: startLsn };
      else if (commitTimeUs > latestUs) this.#now = { latestUs: commitTimeUs, setBackLsn };
    }
    chunk.add(startLsn, endLsn);
    return complete;
  }

  /** The end LSN of the last record in the WAL index's in-memory chunk, or undefined if that chunk is empty. */
  get lastEnd(): Lsn | undefined {
    return this.#chunk.count === 0 ? undefined : this.#chunk.lastEnd;
  }

  /** The WAL index's newest, in-memory chunk in decoded form, or undefined if it is empty. */
  get chunk(): WalIndexChunk | undefined {
    const encoded = this.encode();
    return encoded && decodeChunk(encoded.bytes);
  }

  /** Encodes the WAL index's newest, in-memory chunk. Returns undefined if it has no records. */
  encode(): { bucket: number; bytes: Buffer } | undefined {
    if (this.#chunk.count === 0) return undefined;
    const { latestUs, setBackLsn } = this.#before;
    return { bucket: walIndexBucket(this.#chunk.firstStart), bytes: this.#chunk.encode(latestUs, setBackLsn) };
  }
}

export function encodeChunk(chunk: WalIndexChunk): Buffer {
  const encoder = new ChunkEncoder();
  encoder.addAll(chunk);
  return encoder.encode(chunk.timeBefore, chunk.setBackLsn);
}

/** Encodes a chunk of the WAL index incrementally, one record at a time. */
class ChunkEncoder {
  count = 0;
  firstStart: Lsn = 0;
  lastEnd: Lsn = 0;
  readonly #records = new VarintWriter();
  readonly #commits = new VarintWriter();
  #commitCount = 0;
  #lastCommit = 0;
  #lastTimeUs = 0;

  /** Resets the encoder for the next chunk of the WAL index. */
  begin(): void {
    this.count = 0;
    this.#records.at = 0;
    this.#commits.at = 0;
    this.#commitCount = 0;
  }

  add(startLsn: Lsn, endLsn: Lsn): void {
    let lastEnd = this.lastEnd;
    if (this.count === 0) {
      this.firstStart = lastEnd = startLsn;
    } else if (startLsn !== lastEnd && startLsn !== skipPageHeader(lastEnd)) {
      this.#records.put(0);
      this.#records.put((startLsn - lastEnd) / 8);
      lastEnd = startLsn;
    }
    this.#records.put((endLsn - lastEnd) / 8);
    this.lastEnd = endLsn;
    this.count++;
  }

  /** Marks the next added record as a commit. `timeBefore` is the latest commit time before the chunk. */
  addCommit(timeUs: number, timeBefore: number): void {
    if (this.#commitCount === 0) {
      this.#lastCommit = 0;
      this.#lastTimeUs = timeBefore === NO_TIME ? 0 : timeBefore;
    }
    const delta = timeUs - this.#lastTimeUs;
    this.#commits.put(this.count - this.#lastCommit);
    this.#commits.put(delta < 0 ? -delta * 2 - 1 : delta * 2);
    this.#commitCount++;
    this.#lastCommit = this.count;
    this.#lastTimeUs = timeUs;
  }

  addAll({ starts, ends, commits, timeBefore }: WalIndexChunk): void {
    let commit = 0;
    for (let record = 0; record < starts.length; record++) {
      if (commits[commit]?.record === record) this.addCommit(commits[commit++]!.timeUs, timeBefore);
      this.add(starts[record]!, ends[record]!);
    }
  }

  encode(timeBefore: number, setBackLsn: Lsn): Buffer {
    const counts = new VarintWriter();
    counts.put(this.count);
    counts.put(this.#commitCount);
    const recordsAt = CHUNK_HEADER_SIZE + counts.at;
    const commitsAt = recordsAt + this.#records.at;
    const bytes = Buffer.allocUnsafe(commitsAt + this.#commits.at);
    bytes[0] = CHUNK_VERSION;
    bytes.writeUIntLE(this.firstStart, 1, 6);
    bytes.writeDoubleLE(timeBefore === NO_TIME ? NaN : timeBefore, 7);
    bytes.writeUIntLE(setBackLsn, 15, 6);
    counts.bytes.copy(bytes, CHUNK_HEADER_SIZE, 0, counts.at);
    this.#records.bytes.copy(bytes, recordsAt, 0, this.#records.at);
    this.#commits.bytes.copy(bytes, commitsAt, 0, this.#commits.at);
    return bytes;
  }
}

export function decodeChunk(bytes: Buffer): WalIndexChunk {
  const headerSize = bytes[0] === 1 ? CHUNK_HEADER_SIZE_1 : CHUNK_HEADER_SIZE;
  if (bytes.length < headerSize + 2 || (bytes[0] !== CHUNK_VERSION && bytes[0] !== 1)) {
    throw new WalIndexError(`chunk of ${bytes.length} bytes has version ${bytes[0]}, expected ${CHUNK_VERSION}`);
  }
  const timeBefore = bytes.readDoubleLE(7);
  const setBackLsn = bytes[0] === 1 ? 0 : bytes.readUIntLE(15, 6);
  const input = new VarintReader(bytes, headerSize);
  const recordCount = input.get();
  const commitCount = input.get();
  const starts: Lsn[] = [];
  const ends: Lsn[] = [];
  const commits: { record: number; timeUs: number }[] = [];
  let start = bytes.readUIntLE(1, 6);
  let previousEnd = start;
  for (let i = 0; i < recordCount; i++) {
    if (i > 0) start = skipPageHeader(previousEnd);
    let length = input.get();
    if (length === 0) {
      start = previousEnd += input.get() * 8;
      length = input.get();
    }
    previousEnd += length * 8;
    starts.push(start);
    ends.push(previousEnd);
  }
  let record = 0;
  let timeUs = Number.isNaN(timeBefore) ? 0 : timeBefore;
  for (let i = 0; i < commitCount; i++) {
    record += input.get();
    const zigzag = input.get();
    timeUs += zigzag % 2 === 0 ? zigzag / 2 : -(zigzag + 1) / 2;
    commits.push({ record, timeUs });
  }
  if (input.at !== bytes.length) {
    throw new WalIndexError(`chunk of ${bytes.length} bytes has ${bytes.length - input.at} bytes after its commits`);
  }
  return { timeBefore: Number.isNaN(timeBefore) ? NO_TIME : timeBefore, setBackLsn, starts, ends, commits };
}

/** Writes LEB128 varints, exact up to 2^53. Bit operators alone would handle only 32 bits. */
class VarintWriter {
  bytes: Buffer = Buffer.alloc(64);
  at = 0;

  put(value: number): void {
    if (this.at + 8 > this.bytes.length) this.bytes = Buffer.concat([this.bytes, Buffer.alloc(this.bytes.length)]);
    const { bytes } = this;
    let rest = value;
    for (; rest >= 2 ** 31; rest = Math.floor(rest / 0x80)) bytes[this.at++] = (rest & 0x7f) | 0x80;
    let small = rest | 0;
    for (; small >= 0x80; small >>>= 7) bytes[this.at++] = (small & 0x7f) | 0x80;
    bytes[this.at++] = small;
  }
}

class VarintReader {
  readonly #bytes: Buffer;
  at: number;

  constructor(bytes: Buffer, at: number) {
    this.#bytes = bytes;
    this.at = at;
  }

  get(): number {
    let value = 0;
    let scale = 1;
    for (;;) {
      const byte = this.#bytes[this.at++];
      if (byte === undefined) throw new WalIndexError(`chunk of ${this.#bytes.length} bytes ends inside a number`);
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) return value;
      scale *= 0x80;
    }
  }
}
