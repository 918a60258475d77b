/**
 * Ingests WAL records, in order, into a timeline's history.
 *
 * For each record, it stores a value for every referenced block, the implied changes (implied-changes.ts), the
 * checkpoint state if it changed, and the WAL index entry. All are stored at the record's end LSN and become visible
 * atomically.
 *
 * Truncating or dropping a fork writes only its size key. The old block values stay in the history, but are
 * unreachable: every reader sees a block at or beyond the fork's size as zeros. When the fork grows again, even under a
 * reused file number, each newly covered block gets a value that stops the search for older values. The record's own
 * block is initialised by the record, gets an image, or gets a tombstone first. Skipped blocks, which Postgres added
 * without logging them, get tombstones. Old pages thus never reappear, a truncation has constant cost, and a skipped
 * block costs one byte plus its key. Compaction may drop the values of blocks at or beyond the size.
 *
 * Invariants:
 * - A record is ingested atomically. After an error, the timeline discards the record's puts, and this object must not
 *   be used again.
 * - A fork's size key exists if and only if the fork exists.
 * - A change to a missing visibility map page is dropped, because that page has no bits to clear. A change to a missing
 *   SLRU page creates the page, because the ID that indexes it exists.
 */

import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { FORK_FSM, FORK_INIT, FORK_MAIN, FORK_VM } from '../../postgres/relation.ts';
import type { RelationKey } from '../../postgres/relation.ts';
import { toPgVersion } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { WalBlock, WalRecord } from '../../postgres/wal/record.ts';
import { isPlainCommit, plainCommitTimeUs } from '../../postgres/xact-record.ts';
import { CHECKPOINT_STATE_KEY, KEY_KIND, STATISTICS_KEY, relationBlockKey } from '../key.ts';
import type { Key } from '../key.ts';
import { clearVisibilityChanges, truncateFreeSpace, truncateVisibility } from '../redo/derived.ts';
import type { DerivedChange } from '../redo/derived.ts';
import { applyRecord } from '../redo/redo.ts';
import type { TimelineWriter } from '../timeline/timeline-access.ts';
import { RECORD_HEADER_BYTES, encodeDerived, encodeImage, encodeTombstone } from '../value.ts';
import type { Change } from './change.ts';
import {
  CheckpointTracker,
  decodeCheckpointState,
  encodeCheckpointState,
  withoutUnseenXid,
} from './checkpoint-state.ts';
import { isFileCopy } from './database.ts';
import { copyDatabase, createDatabase, dropDatabase, prepareCopy, putRelationMap } from './databases.ts';
import type { PreparedCopy, PrepareOptions } from './databases.ts';
import { putDecodingFile } from './decoding-files.ts';
import { ForkSizes } from './fork-sizes.ts';
import { FreeSpaceMaps } from './free-space.ts';
import { impliedChanges } from './implied-changes.ts';
import { IngestError } from './ingest-error.ts';
import { ReplicationOrigins } from './origins.ts';
import { SlruStore } from './slru-store.ts';
import { PreparedTransactions } from './prepared.ts';
import { WalIndexWriter } from './wal-index-writer.ts';
import type { WalIndexChunk } from '../timeline/wal-index.ts';

const TOMBSTONE = encodeTombstone();

/**
 * What an `Ingest` knows at `lsn` more exactly than the timeline stores it. Without this, its successor would make
 * searches for changed rows begin earlier than necessary.
 */
export interface Handover {
  readonly lsn: Lsn;
  readonly unseenFullXid: number;
}

export class Ingest {
  readonly #writer: TimelineWriter;
  readonly #version: PgVersion;
  readonly #sizes: ForkSizes;
  readonly #freeSpace: FreeSpaceMaps;
  readonly #slrus: SlruStore;
  readonly #prepared: PreparedTransactions;
  readonly #origins: ReplicationOrigins;
  readonly #checkpoint: CheckpointTracker;
  readonly #index: WalIndexWriter;
  readonly #storesUnseenXid: boolean;
  #copy: PreparedCopy | undefined;
  #usable = true;

  /**
   * Throws unless the timeline that `writer` writes has a checkpoint state. Imported timelines and their descendants
   * have one. `handover` is ignored unless it is from the timeline's last record. `storesUnseenXid` must be false if
   * stored layers follow, because their checkpoint states may not update that field.
   */
  constructor(writer: TimelineWriter, handover?: Handover, storesUnseenXid = true) {
    const state = writer.get(CHECKPOINT_STATE_KEY);
    if (state === undefined) throw new Error('cannot ingest WAL into a timeline without checkpoint state');
    this.#writer = writer;
    this.#storesUnseenXid = storesUnseenXid;
    this.#version = toPgVersion(writer.pgVersion);
    this.#sizes = new ForkSizes(writer);
    this.#freeSpace = new FreeSpaceMaps(writer, this.#sizes);
    this.#slrus = new SlruStore(writer);
    this.#prepared = new PreparedTransactions(writer);
    this.#origins = new ReplicationOrigins(writer);
    const unseenFullXid = handover?.lsn === writer.lastRecordLsn ? handover.unseenFullXid : undefined;
    this.#checkpoint = new CheckpointTracker(decodeCheckpointState(state), this.#version, unseenFullXid);
    // A previous `Ingest` of this timeline may still hold the newest entries of the WAL index (record boundaries and
    // commit times) in memory. Store them before a new index writer starts.
    writer.beforeFlush?.();
    this.#index = new WalIndexWriter(writer);
    writer.beforeFlush = () => this.#index.flush();
    writer.indexTail = () => this.#index.tail;
  }

  /**
   * The part of the WAL index (record boundaries and commit times) that is still only in memory, for searches near the
   * timeline's head. The next record mutates it, so use it immediately.
   */
  get indexTail(): WalIndexChunk | undefined {
    return this.#index.tail;
  }

  get handover(): Handover {
    return { lsn: this.#writer.lastRecordLsn, unseenFullXid: this.#checkpoint.unseenFullXid };
  }

  /**
   * Starts the slow work that must precede `ingest` for this record: copying the pages of a FILE_COPY database
   * creation. Returns undefined for all other records. If the promise rejects, nothing has changed and the call can be
   * retried.
   */
  prepare(record: WalRecord, options: PrepareOptions = {}): Promise<void> | undefined {
    return isFileCopy(record) ? this.#prepareCopies(record, options) : undefined;
  }

  async #prepareCopies(record: WalRecord, options: PrepareOptions): Promise<void> {
    for (const change of impliedChanges(record, this.#version)) {
      if (change.kind === 'copy-database') this.#copy = await prepareCopy(this.#writer, change, record.endLsn, options);
    }
  }

  /**
   * Ingests the next record. Throws IngestError or an error of the timeline. After an error, nothing of the record is
   * stored, and the caller needs a new `Ingest`.
   */
  ingest(record: WalRecord): void {
    if (!this.#usable) throw new Error('cannot continue ingest after an earlier record failed');
    this.#usable = false;
    try {
      this.#take(record);
    } catch (error) {
      this.#writer.discard();
      throw error;
    }
    this.#writer.advance(record.endLsn, record.startLsn);
    this.#usable = true;
  }

  #take(record: WalRecord): void {
    const { blocks, endLsn } = record;
    for (let i = 0; i < blocks.length; i++) this.#takeBlock(record, blocks[i]!);
    if (record.xid !== 0) this.#checkpoint.sawXid(record.xid);
    const commitTimeUs = isPlainCommit(record) ? this.#takePlainCommit(record) : this.#takeChanges(record);
    this.#checkpoint.reach(endLsn);
    if (this.#checkpoint.changed) {
      const state = encodeCheckpointState(this.#checkpoint.state);
      this.#writer.put(
        CHECKPOINT_STATE_KEY,
        endLsn,
        encodeImage(this.#storesUnseenXid ? state : withoutUnseenXid(state)),
      );
      this.#checkpoint.changed = false;
    }
    this.#index.append(record.startLsn, endLsn, commitTimeUs);
  }

  /**
   * Ingests the most common kind of commit record, which has one xid and no data besides its timestamp. Returns that
   * timestamp.
   */
  #takePlainCommit(record: WalRecord): number {
    const { xid, originId, endLsn } = record;
    const timeUs = plainCommitTimeUs(record);
    if (this.#checkpoint.trackCommitTimestamp) this.#slrus.setCommitTimestamps(timeUs, originId, [xid], endLsn);
    this.#slrus.setCommitted(xid, endLsn);
    return timeUs;
  }

  /**
   * Applies the changes that a WAL record implies beyond the blocks that it references, such as transaction statuses.
   * Returns the commit time if the record is a commit.
   */
  #takeChanges(record: WalRecord): number | undefined {
    const changes = impliedChanges(record, this.#version);
    let commitTimeUs: number | undefined;
    for (let i = 0; i < changes.length; i++) {
      const change = changes[i]!;
      if (change.kind === 'commit') commitTimeUs = change.timeUs;
      else this.#apply(change, record);
    }
    return commitTimeUs;
  }

  #takeBlock(record: WalRecord, block: WalBlock): void {
    const { endLsn } = record;
    const { spc, db, rel, fork, blk } = block;
    const restores = block.hasImage && block.applyImage;
    const initialises = block.willInit || restores;
    if (fork === FORK_FSM) this.#freeSpace.forget();
    const size = this.#sizes.get(spc, db, rel, fork) ?? -1;
    if (blk >= size) {
      for (let skipped = Math.max(size, 0); skipped < blk; skipped++) {
        this.#writer.put(relationBlockKey(spc, db, rel, fork, skipped), endLsn, TOMBSTONE);
      }
      if (!initialises) this.#writer.put(relationBlockKey(spc, db, rel, fork, blk), endLsn, TOMBSTONE);
      this.#sizes.set(spc, db, rel, fork, blk + 1, endLsn);
    }
    // If the record restores this block from a full-page image and is larger than a page, store the restored page
    // instead of the record. Otherwise a record with many images would be stored in full once per block.
    if (restores && record.totalLength + RECORD_HEADER_BYTES > BLOCK_SIZE) {
      this.#writer.put(relationBlockKey(spc, db, rel, fork, blk), endLsn, encodeImage(this.#restore(record, block)));
    } else {
      this.#writer.putRecord(record, block, initialises);
    }
  }

  #apply(change: Exclude<Change, { kind: 'commit' }>, record: WalRecord): void {
    const lsn = record.endLsn;
    const checkpoint = this.#checkpoint;
    switch (change.kind) {
      case 'clear-visibility':
        for (const clear of clearVisibilityChanges(change.clears)) {
          const isNamed = record.blocks.some(({ fork, blk }) => fork === FORK_VM && blk === clear.page);
          if (!isNamed) this.#changeMap(change.relation, FORK_VM, clear, lsn);
        }
        return;
      case 'free-space':
        return this.#freeSpace.set(change.relation, change.heapBlock, change.freeBytes, lsn);
      case 'statistics':
        return this.#writer.put(STATISTICS_KEY, lsn, encodeImage(change.deflated));
      case 'decoding-file':
        return putDecodingFile(this.#writer, change, lsn);
      case 'create-fork': {
        const { spc, db, rel, fork } = change.fork;
        if (this.#sizes.get(spc, db, rel, fork) === undefined) this.#sizes.set(spc, db, rel, fork, 0, lsn);
        return;
      }
      case 'truncate-relation':
        return this.#truncate(change, lsn);
      case 'drop-relation':
        for (let fork = FORK_MAIN; fork <= FORK_INIT; fork++) {
          this.#sizes.remove(change.relation.spc, change.relation.db, change.relation.rel, fork, lsn);
        }
        return;
      case 'create-database':
        return createDatabase(this.#writer, change.spc, change.db, lsn);
      case 'copy-database':
        if (this.#copy?.endLsn !== lsn) throw new Error('a record that copies a database must be prepared first');
        return copyDatabase(this.#writer, this.#sizes, change, this.#copy);
      case 'drop-database':
        return dropDatabase(this.#writer, this.#sizes, change.spc, change.db, lsn);
      case 'relation-map':
        return putRelationMap(this.#writer, change.spc, change.db, change.map, lsn);
      case 'zero-slru-page':
        return this.#slrus.zeroPage(change.slru, change.page, lsn);
      case 'change-slru-page':
        return this.#slrus.change(change.slru, change.change, lsn);
      case 'truncate-slru':
        return this.#slrus.truncate(change.slru, change.cutoffPage, this.#version, lsn);
      case 'drop-slru-segment':
        return this.#slrus.dropSegment(change.slru, change.segment, lsn);
      case 'prepare':
        return this.#prepared.add(change.xid, change.file, checkpoint.nextXid, lsn);
      case 'forget-prepared':
        return this.#prepared.remove(change.xid, checkpoint.nextXid, lsn);
      case 'advance-origin':
        return this.#origins.advance(change.origin, change.remoteLsn, change.mayGoBack, lsn);
      case 'drop-origin':
        return this.#origins.drop(change.origin, lsn);
      case 'commit-timestamps':
        if (!checkpoint.trackCommitTimestamp) return;
        return this.#slrus.setCommitTimestamps(change.timeUs, change.origin, change.xids, lsn);
      case 'xids':
        for (const xid of change.xids) checkpoint.sawXid(xid);
        return;
      case 'next-oid':
        return checkpoint.setNextOid(change.nextOid);
      case 'next-multixact':
        return checkpoint.sawMultixact(change.multi, change.offset);
      case 'oldest-xid':
        return checkpoint.advanceOldestXid(change.xid, change.db);
      case 'oldest-multixact':
        return checkpoint.advanceOldestMultixact(change.multi, change.db);
      case 'oldest-commit-timestamp':
        return checkpoint.advanceOldestCommitTs(change.xid);
      case 'oldest-active-xid':
        return checkpoint.setOldestActiveXid(change.xid);
      case 'wal-level':
        return checkpoint.setWalLevel(change.walLevel);
      case 'logical-decoding':
        return checkpoint.setLogicalDecoding(change.on);
      case 'full-page-writes':
        return checkpoint.setFullPageWrites(change.on);
      case 'parameters': {
        const tracked = checkpoint.trackCommitTimestamp;
        checkpoint.setParameters(change.parameters);
        if (tracked && !checkpoint.trackCommitTimestamp) this.#slrus.dropCommitTimestamps(lsn);
        if (checkpoint.trackCommitTimestamp) this.#slrus.beginCommitTimestamps(checkpoint.nextXid, lsn);
        return;
      }
      case 'checkpoint':
        return checkpoint.setCheckpoint(change.checkPoint, change.shutdown, record.startLsn, lsn);
      default:
        throw new IngestError(record, `unknown change ${(change satisfies never as Change).kind}`);
    }
  }

  #truncate(change: Extract<Change, { kind: 'truncate-relation' }>, lsn: Lsn): void {
    const { spc, db, rel } = change.relation;
    this.#freeSpace.forget();
    if (change.main) {
      const size = this.#sizes.get(spc, db, rel, FORK_MAIN);
      if (size === undefined || size > change.blocks)
        this.#sizes.set(spc, db, rel, FORK_MAIN, size === undefined ? 0 : change.blocks, lsn);
    }
    if (change.freeSpace) this.#truncateMap(change.relation, FORK_FSM, truncateFreeSpace(change.blocks), lsn);
    if (change.visibility) this.#truncateMap(change.relation, FORK_VM, truncateVisibility(change.blocks), lsn);
  }

  #truncateMap(
    relation: RelationKey,
    fork: number,
    end: { mapBlocks: number; change: DerivedChange | undefined },
    lsn: Lsn,
  ): void {
    const size = this.#sizes.get(relation.spc, relation.db, relation.rel, fork);
    if (size === undefined) return;
    if (end.change !== undefined) this.#changeMap(relation, fork, end.change, lsn);
    if (size > end.mapBlocks) this.#sizes.set(relation.spc, relation.db, relation.rel, fork, end.mapBlocks, lsn);
  }

  /** Applies a change to a page of a visibility map or free space map, if that page exists. */
  #changeMap(relation: RelationKey, fork: number, change: DerivedChange, lsn: Lsn): void {
    const { spc, db, rel } = relation;
    const size = this.#sizes.get(spc, db, rel, fork);
    if (size === undefined || change.page >= size) return;
    const key: Key = { kind: KEY_KIND.relationBlock, spc, db, rel, fork, blk: change.page };
    this.#writer.put(key, lsn, encodeDerived(change.subtype, change.payload));
  }

  /** Returns the page that the record restores from its full-page image. */
  #restore(record: WalRecord, block: WalBlock): Buffer {
    const page = Buffer.alloc(BLOCK_SIZE);
    applyRecord(page, record, block.id, this.#version);
    return page;
  }
}
