/**
 * The checkpoint state holds the contents that a shutdown checkpoint would have at any LSN, plus the settings in
 * pg_control. Ingest updates it record by record, so that a checkpoint can be forged at any LSN.
 *
 * It is stored as an image under CHECKPOINT_STATE_KEY, and rewritten when it changes. The layout is little-endian:
 *
 *   offset  size  field
 *        0     1  version, 1 or 2
 *        1     1  flags: 1 wal_log_hints, 2 track_commit_timestamp
 *        2     2  u16 wal_level: 0 minimal, 1 replica, 2 logical
 *        4    20  u32 each: max_connections, max_worker_processes, max_wal_senders, max_prepared_transactions,
 *                 max_locks_per_transaction
 *       24     8  u64 start LSN of the last checkpoint record
 *       32     8  u64 end LSN of that record if it is a shutdown checkpoint; 0 for an online checkpoint
 *       40    88  version 1: CheckPoint struct of Postgres 17 (postgres/checkpoint.ts)
 *       40    96  version 2: CheckPoint struct of Postgres 19
 *   last 4     4  u32 unseenXid, in the struct's padding; 0 if unknown, as in every state written before 0.5.0
 *
 * Version 2 is written only if version 1 cannot hold the state, so never before Postgres 19.
 *
 * Invariants:
 * - nextXid is above every xid in the WAL so far. It is rounded up to a multiple of 128, so that the state is rewritten
 *   only once per 128 transactions. A shutdown checkpoint sets the exact value. 128 divides the number of xids on a
 *   clog page and on a subtrans page, so rounding never skips a page's first xid, at which Postgres initialises the
 *   page. The exception is page 0, whose first xid is 3 (serve/startup-pages.ts).
 * - The other counters follow Postgres' redo (xlog_redo, multixact_redo). A shutdown checkpoint sets them exactly;
 *   otherwise they only advance.
 */

import { checkPointSize, decodeCheckPoint, encodeCheckPoint } from '../../postgres/checkpoint.ts';
import type { CheckPoint } from '../../postgres/checkpoint.ts';
import type { ControlFileParameters } from '../../postgres/control-file.ts';
import { readLsn, writeLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { versionFacts } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { idPrecedes } from './slru.ts';

const STATE_HEADER_SIZE = 40;
const FLAG_WAL_LOG_HINTS = 1;
const FLAG_TRACK_COMMIT_TIMESTAMP = 2;
/** For each format version, the Postgres version whose CheckPoint struct it uses. */
const LAYOUTS = { 1: 17, 2: 19 } as const;

const TWO_32 = 2 ** 32;
const FIRST_NORMAL_XID = 3;
const XID_ROUNDING = 128;
const UNSEEN_XID_BYTES = 4;
/** The WAL is divided into steps of this size, at each of which `unseenXid` is brought up to date. */
export const XID_STEP_BYTES = 64 * 1024;

export interface CheckpointState {
  /**
   * The CheckPoint struct as of the last ingested WAL record. Its redo LSN, timeline IDs, time and oldestActiveXid are
   * exceptions: they come from the last checkpoint record.
   */
  readonly checkPoint: CheckPoint;
  readonly parameters: ControlFileParameters;
  /** The start of the last checkpoint record. */
  readonly checkpointLsn: Lsn;
  /**
   * The end of the last checkpoint record if it is a shutdown checkpoint, or 0 if it is an online checkpoint. At this
   * LSN, the cluster is cleanly shut down.
   */
  readonly shutdownLsn: Lsn;
  /**
   * A 32-bit xid above all xids in the WAL up to the start of the step in which the last record ends, or 0 if unknown.
   * Unlike nextXid, it is not rounded. It can be too high after a restart of ingest.
   */
  readonly unseenXid: number;
}

export class CheckpointStateError extends Error {
  override name = 'CheckpointStateError';
}

export function encodeCheckpointState(state: CheckpointState): Buffer {
  const { parameters, checkPoint } = state;
  const version = checkPoint.logicalDecodingEnabled || checkPoint.nextMultiOffset >= TWO_32 ? 2 : 1;
  const bytes = Buffer.alloc(STATE_HEADER_SIZE + checkPointSize(LAYOUTS[version]));
  bytes[0] = version;
  bytes[1] =
    (parameters.walLogHints ? FLAG_WAL_LOG_HINTS : 0) |
    (parameters.trackCommitTimestamp ? FLAG_TRACK_COMMIT_TIMESTAMP : 0);
  bytes.writeUInt16LE(parameters.walLevel, 2);
  bytes.writeUInt32LE(parameters.maxConnections, 4);
  bytes.writeUInt32LE(parameters.maxWorkerProcesses, 8);
  bytes.writeUInt32LE(parameters.maxWalSenders, 12);
  bytes.writeUInt32LE(parameters.maxPreparedTransactions, 16);
  bytes.writeUInt32LE(parameters.maxLocksPerTransaction, 20);
  writeLsn(bytes, state.checkpointLsn, 24);
  writeLsn(bytes, state.shutdownLsn, 32);
  encodeCheckPoint(checkPoint, LAYOUTS[version]).copy(bytes, STATE_HEADER_SIZE);
  bytes.writeUInt32LE(state.unseenXid, bytes.length - UNSEEN_XID_BYTES);
  return bytes;
}

export function decodeCheckpointState(bytes: Buffer): CheckpointState {
  const version = bytes[0] === 2 ? 2 : 1;
  const size = STATE_HEADER_SIZE + checkPointSize(LAYOUTS[version]);
  if (bytes.length !== size || bytes[0] !== version) {
    throw new CheckpointStateError(
      `checkpoint state of ${bytes.length} bytes has version ${bytes[0]}, expected ${size} bytes of version ${version}`,
    );
  }
  return {
    parameters: {
      walLogHints: (bytes[1]! & FLAG_WAL_LOG_HINTS) !== 0,
      trackCommitTimestamp: (bytes[1]! & FLAG_TRACK_COMMIT_TIMESTAMP) !== 0,
      walLevel: bytes.readUInt16LE(2),
      maxConnections: bytes.readUInt32LE(4),
      maxWorkerProcesses: bytes.readUInt32LE(8),
      maxWalSenders: bytes.readUInt32LE(12),
      maxPreparedTransactions: bytes.readUInt32LE(16),
      maxLocksPerTransaction: bytes.readUInt32LE(20),
    },
    checkpointLsn: readLsn(bytes, 24),
    shutdownLsn: readLsn(bytes, 32),
    unseenXid: bytes.readUInt32LE(size - UNSEEN_XID_BYTES),
    checkPoint: decodeCheckPoint(bytes, STATE_HEADER_SIZE, LAYOUTS[version]),
  };
}

/** Clears the only field of a stored state that depends on where ingest was restarted, and not only on the WAL. */
export function withoutUnseenXid(bytes: Buffer): Buffer {
  return Buffer.from(bytes).fill(0, bytes.length - UNSEEN_XID_BYTES);
}

type Mutable<T> = { -readonly [F in keyof T]: T[F] };

/**
 * Maintains the checkpoint state during ingest. `changed` is set when the state must be stored, and the caller clears
 * it after storing.
 */
export class CheckpointTracker {
  changed = false;
  readonly #checkPoint: Mutable<CheckPoint>;
  readonly #offsetsWrap: boolean;
  #parameters: ControlFileParameters;
  #checkpointLsn: Lsn;
  #shutdownLsn: Lsn;
  #unseenXid: number;
  /**
   * `#earlierNextXid` is above all xids in the WAL before this tracker began. `#seenNextXid` is just above those it has
   * seen since.
   */
  #earlierNextXid: number;
  #seenNextXid = 0;
  #storedSeenNextXid = -1;
  #stepEndLsn: Lsn = 0;

  /** `earlierNextXid` is the `unseenFullXid` of the previous tracker, if it ended at the same record. */
  constructor(state: CheckpointState, version: PgVersion, earlierNextXid = state.checkPoint.nextXid) {
    this.#offsetsWrap = versionFacts(version).multixactOffsetBytes === 4;
    this.#checkPoint = { ...state.checkPoint };
    this.#parameters = state.parameters;
    this.#checkpointLsn = state.checkpointLsn;
    this.#shutdownLsn = state.shutdownLsn;
    this.#unseenXid = state.unseenXid;
    this.#earlierNextXid = earlierNextXid;
  }

  /** The current checkpoint state. It is not a copy, so ingesting later records changes it. */
  get state(): CheckpointState {
    return {
      checkPoint: this.#checkPoint,
      parameters: this.#parameters,
      checkpointLsn: this.#checkpointLsn,
      shutdownLsn: this.#shutdownLsn,
      unseenXid: this.#unseenXid,
    };
  }

  get nextXid(): number {
    return this.#checkPoint.nextXid;
  }

  /** A 64-bit xid above all xids in the WAL so far. Unlike `nextXid`, it is not rounded. */
  get unseenFullXid(): number {
    return Math.max(this.#earlierNextXid, this.#seenNextXid);
  }

  get trackCommitTimestamp(): boolean {
    return this.#parameters.trackCommitTimestamp;
  }

  /** Advances nextXid past `xid`, which must be within 2^31 of it (AdvanceNextFullTransactionIdPastXid). */
  sawXid(xid: number): void {
    const { nextXid } = this.#checkPoint;
    if (xid < FIRST_NORMAL_XID) return;
    const next = fullXid(xid, nextXid) + 1;
    if (next > this.#seenNextXid) this.#seenNextXid = next;
    if (next <= nextXid) return;
    const rounded = Math.ceil(next / XID_ROUNDING) * XID_ROUNDING;
    this.#set('nextXid', rounded % TWO_32 < FIRST_NORMAL_XID ? rounded + FIRST_NORMAL_XID : rounded);
  }

  /** Call this after each WAL record. Updates `unseenXid` once in every `XID_STEP_BYTES` of WAL. */
  reach(endLsn: Lsn): void {
    if (endLsn < this.#stepEndLsn) return;
    this.#stepEndLsn = endLsn - (endLsn % XID_STEP_BYTES) + XID_STEP_BYTES;
    // Store the state even if unseenXid stays equal. The stored state may lack it, as after a repair.
    if (this.#storedSeenNextXid === this.#seenNextXid) return;
    this.#storedSeenNextXid = this.#seenNextXid;
    this.#unseenXid = this.unseenFullXid % TWO_32;
    this.changed = true;
  }

  setNextOid(nextOid: number): void {
    this.#set('nextOid', nextOid);
  }

  sawMultixact(nextMulti: number, nextOffset: number): void {
    if (idPrecedes(this.#checkPoint.nextMulti, nextMulti)) this.#set('nextMulti', nextMulti);
    const known = this.#checkPoint.nextMultiOffset;
    if (this.#offsetsWrap ? idPrecedes(known, nextOffset) : known < nextOffset)
      this.#set('nextMultiOffset', nextOffset);
  }

  advanceOldestXid(xid: number, db: number): void {
    if (!idPrecedes(this.#checkPoint.oldestXid, xid)) return;
    this.#set('oldestXid', xid);
    this.#set('oldestXidDb', db);
  }

  advanceOldestMultixact(multi: number, db: number): void {
    if (!idPrecedes(this.#checkPoint.oldestMulti, multi)) return;
    this.#set('oldestMulti', multi);
    this.#set('oldestMultiDb', db);
  }

  advanceOldestCommitTs(xid: number): void {
    const oldest = this.#checkPoint.oldestCommitTsXid;
    if (oldest !== 0 && idPrecedes(oldest, xid)) this.#set('oldestCommitTsXid', xid);
  }

  setOldestActiveXid(xid: number): void {
    this.#set('oldestActiveXid', xid);
  }

  setWalLevel(walLevel: number): void {
    if (this.#parameters.walLevel !== walLevel) this.#setParameters({ ...this.#parameters, walLevel });
  }

  setLogicalDecoding(on: boolean): void {
    this.#set('logicalDecodingEnabled', on);
  }

  setFullPageWrites(on: boolean): void {
    this.#set('fullPageWrites', on);
  }

  /**
   * Applies changed Postgres settings to the checkpoint state. If they enable track_commit_timestamp, timestamps are
   * tracked from the next xid on (CommitTsParameterChange).
   */
  setParameters(parameters: ControlFileParameters): void {
    const tracked = this.#parameters.trackCommitTimestamp;
    this.#setParameters(parameters);
    if (!parameters.trackCommitTimestamp) {
      this.#set('oldestCommitTsXid', 0);
      this.#set('newestCommitTsXid', 0);
    } else if (!tracked && this.#checkPoint.oldestCommitTsXid === 0) {
      this.#set('oldestCommitTsXid', this.#checkPoint.nextXid % TWO_32);
      this.#set('newestCommitTsXid', this.#checkPoint.nextXid % TWO_32);
    }
  }

  setCheckpoint(from: CheckPoint, shutdown: boolean, startLsn: Lsn, endLsn: Lsn): void {
    this.changed = true;
    this.#checkpointLsn = startLsn;
    this.#shutdownLsn = shutdown ? endLsn : 0;
    const to = this.#checkPoint;
    const { nextXid, nextOid, nextMulti, nextMultiOffset, oldestXid, oldestXidDb, oldestMulti, oldestMultiDb } = to;
    const { oldestCommitTsXid, newestCommitTsXid, logicalDecodingEnabled } = to;
    Object.assign(to, from, { oldestMulti, oldestMultiDb });
    this.advanceOldestMultixact(from.oldestMulti, from.oldestMultiDb);
    if (shutdown) {
      this.#earlierNextXid = from.nextXid;
      return;
    }
    // An online checkpoint records the counters as of its start, and the WAL since then may have advanced them. Undo
    // the assignment above, and use a counter from the checkpoint only if it is ahead of the tracked value.
    Object.assign(to, { nextOid, nextMulti, nextMultiOffset, oldestXid, oldestXidDb });
    Object.assign(to, { oldestCommitTsXid, newestCommitTsXid, logicalDecodingEnabled });
    to.nextXid = Math.max(nextXid, from.nextXid);
    this.sawMultixact(from.nextMulti, from.nextMultiOffset);
    this.advanceOldestXid(from.oldestXid, from.oldestXidDb);
  }

  #setParameters(parameters: ControlFileParameters): void {
    this.#parameters = parameters;
    this.changed = true;
  }

  #set<F extends keyof CheckPoint>(field: F, value: CheckPoint[F]): void {
    if (this.#checkPoint[field] === value) return;
    this.#checkPoint[field] = value;
    this.changed = true;
  }
}

/** Returns the 64-bit form of `xid`, which must be within 2^31 of the full xid `near`. */
export function fullXid(xid: number, near: number): number {
  return near + ((xid - near) | 0);
}
