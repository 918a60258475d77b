/**
 * The interfaces through which ingest writes a timeline and readers read it. timeline.ts has the durable
 * implementation.
 */

import type { Lsn } from '../../postgres/lsn.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import type { WalIndexChunk } from './wal-index.ts';
import type { Key, KeyRange, RelationFork } from '../key.ts';
import type { KeyImage } from './read.ts';

/** A key and an encoded value (value.ts). */
export type KeyValue = readonly [key: Key, value: Buffer];

/**
 * Receives the changes of WAL records, in WAL order. All methods except `putBulk` are synchronous. A record is applied
 * completely or, after `discard`, not at all.
 */
export interface TimelineWriter extends Pick<TimelineReader, 'pgVersion' | 'lastRecordLsn' | 'getPages'> {
  /**
   * Stores a copy of an encoded value (value.ts) under `key` and `lsn`, the end of its record. It becomes visible with
   * `advance`.
   */
  put(key: Key, lsn: Lsn, value: Buffer): void;
  /**
   * Stores a record as a change of one of its blocks. Equivalent to encoding it (value.ts) and calling `put` at its end
   * LSN.
   */
  putRecord(record: WalRecord, block: WalBlock, needsNoPrior: boolean): void;
  /**
   * Stores a batch of values that is too large for memory. The values belong to the next WAL record, which ends at
   * `endLsn`.
   *
   * The keys must be strictly ascending. No other value of that record is allowed within their key range. The values
   * become visible when `advance` reaches `endLsn`, and are dropped if it never does. A second call replaces the batch
   * of the first call.
   */
  putBulk(pieces: AsyncIterable<readonly KeyValue[]>, endLsn: Lsn, signal?: AbortSignal): Promise<void>;
  /**
   * Returns the newest image of `key`, or undefined if the key does not exist. This includes values that were stored
   * since the last `advance`, and are not yet visible to readers. The caller must not modify the result.
   */
  get(key: Key): Buffer | undefined;
  /**
   * Returns the existing keys in the range with their values, in key order. This includes values that were stored since
   * the last `advance`, and are not yet visible to readers.
   */
  scan(range: KeyRange): KeyImage[];
  /**
   * Makes everything up to `endLsn` visible, and wakes its waiters. `recordStartLsn` is the start of the record that
   * ends at `endLsn`.
   */
  advance(endLsn: Lsn, recordStartLsn: Lsn): void;
  /** Discards the values stored since the last `advance`. Call it after a WAL record has failed to ingest. */
  discard(): void;
  /**
   * A callback that ingest sets, and that the timeline calls between records before a flush. It stores the newest,
   * in-memory chunk of the WAL index (record boundaries and commit times) at `lastRecordLsn`, so that the flushed layer
   * includes that chunk.
   */
  beforeFlush?: () => void;
  /**
   * A callback that ingest sets. It returns the newest chunk of the WAL index (record boundaries and commit times),
   * which is still only in memory. The next record changes that chunk, so use the result immediately.
   */
  indexTail?: () => WalIndexChunk | undefined;
  /**
   * For a branch with no records of its own yet, returns its ancestor's last WAL index chunk, truncated at the branch
   * point. Otherwise returns undefined.
   */
  inheritedIndex?(): WalIndexChunk | undefined;
}

/**
 * Reads a timeline, including its ancestors, as of an LSN. The caller must first wait for any LSN above
 * `lastRecordLsn`.
 */
export interface TimelineReader {
  readonly pgVersion: PgVersion;
  /** The end LSN of the last WAL record that has been ingested and is visible to readers. */
  readonly lastRecordLsn: Lsn;
  /** The start LSN of the last WAL record that is visible to readers. The next record's xl_prev points to it. */
  readonly lastRecordStartLsn: Lsn;
  /** Returns the value at `lsn`, or undefined if the key did not exist. The caller must not modify it. */
  getImage(key: Key, lsn: Lsn): Buffer | undefined;
  /** Returns `count` consecutive pages from `firstBlk`. Pages without a value or beyond the fork's end are zeros. */
  getPages(fork: RelationFork, firstBlk: number, count: number, lsn: Lsn): Buffer;
  /** Returns the keys in the range that existed at `lsn`, in order. */
  scan(range: KeyRange, lsn: Lsn): KeyImage[];
  /**
   * Resolves when the timeline has ingested WAL up to `lsn`. Rejects with `timeout` if the wait times out, and with
   * `unavailable` if the signal aborts or ingest has stopped.
   */
  waitLsn(lsn: Lsn, timeoutMs: number, signal?: AbortSignal): Promise<void>;
}
