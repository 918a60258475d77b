/**
 * The CheckPoint struct: the main data of a checkpoint record, and part of the control file (pg_control.h).
 * It has 88 bytes in 15 to 18:
 *
 *   0   u64  redo LSN
 *   8   u32  timeline id
 *   12  u32  previous timeline id
 *   16  u8   full_page_writes
 *   20  i32  wal_level, from 17 on (zero padding before)
 *   24  u64  next full transaction id (epoch in the high half)
 *   32  u32  next oid
 *   36  u32  next multixact
 *   40  u32  next multixact offset
 *   44  u32  oldest xid
 *   48  u32  database of the oldest xid
 *   52  u32  oldest multixact
 *   56  u32  database of the oldest multixact
 *   64  i64  time, in seconds since 1970
 *   72  u32  oldest xid with a commit timestamp
 *   76  u32  newest xid with a commit timestamp
 *   80  u32  oldest running xid (online checkpoints only)
 *
 * From 19 it has 96 bytes. The first 24 are the same:
 *
 *   24  u8   whether logical decoding is enabled
 *   32       next full transaction id, oid and multixact, as above
 *   48  u64  next multixact offset
 *   56       oldest xid and multixact with their databases, as above
 *   72       time and the remaining fields, as above
 */

import { readLsn, writeLsn } from './lsn.ts';
import type { Lsn } from './lsn.ts';
import type { PgVersion } from './version.ts';

export const WAL_LEVEL_MINIMAL = 0;
export const WAL_LEVEL_REPLICA = 1;
export const WAL_LEVEL_LOGICAL = 2;

export interface CheckPoint {
  readonly redo: Lsn;
  readonly timelineId: number;
  readonly prevTimelineId: number;
  readonly fullPageWrites: boolean;
  /** The wal_level, as a WAL_LEVEL_* constant. Always 0 in Postgres 15 and 16, whose struct lacks this field. */
  readonly walLevel: number;
  /**
   * Whether logical decoding is enabled. Present from Postgres 19, where a logical slot enables it even with wal_level
   * = replica.
   */
  readonly logicalDecodingEnabled?: boolean;
  /** The next transaction ID to assign, as a full ID: epoch * 2^32 + xid. */
  readonly nextXid: number;
  readonly nextOid: number;
  readonly nextMulti: number;
  readonly nextMultiOffset: number;
  readonly oldestXid: number;
  readonly oldestXidDb: number;
  readonly oldestMulti: number;
  readonly oldestMultiDb: number;
  /** The checkpoint's time, in seconds since 1970. */
  readonly time: number;
  readonly oldestCommitTsXid: number;
  readonly newestCommitTsXid: number;
  readonly oldestActiveXid: number;
}

export function checkPointSize(version: PgVersion): number {
  return layoutOf(version).size;
}

/** Decodes the CheckPoint struct at `offset`. Throws a RangeError if the buffer is too short. */
export function decodeCheckPoint(bytes: Buffer, offset: number, version: PgVersion): CheckPoint {
  const { next, oldest, time, size } = layoutOf(version);
  if (offset + size > bytes.length) {
    throw new RangeError(`checkpoint of ${size} bytes at offset ${offset} does not fit in ${bytes.length} bytes`);
  }
  const u32 = (at: number): number => bytes.readUInt32LE(offset + at);
  return {
    redo: readLsn(bytes, offset),
    timelineId: u32(8),
    prevTimelineId: u32(12),
    fullPageWrites: bytes[offset + 16] !== 0,
    walLevel: hasWalLevel(version) ? bytes.readInt32LE(offset + 20) : 0,
    ...(version >= 19 ? { logicalDecodingEnabled: bytes[offset + 24] !== 0 } : {}),
    nextXid: readLsn(bytes, offset + next),
    nextOid: u32(next + 8),
    nextMulti: u32(next + 12),
    nextMultiOffset: version >= 19 ? readLsn(bytes, offset + next + 16) : u32(next + 16),
    oldestXid: u32(oldest),
    oldestXidDb: u32(oldest + 4),
    oldestMulti: u32(oldest + 8),
    oldestMultiDb: u32(oldest + 12),
    time: Number(bytes.readBigInt64LE(offset + time)),
    oldestCommitTsXid: u32(time + 8),
    newestCommitTsXid: u32(time + 12),
    oldestActiveXid: u32(time + 16),
  };
}

export function encodeCheckPoint(checkPoint: CheckPoint, version: PgVersion): Buffer {
  const { next, oldest, time, size } = layoutOf(version);
  const bytes = Buffer.alloc(size);
  writeLsn(bytes, checkPoint.redo, 0);
  bytes.writeUInt32LE(checkPoint.timelineId, 8);
  bytes.writeUInt32LE(checkPoint.prevTimelineId, 12);
  bytes[16] = checkPoint.fullPageWrites ? 1 : 0;
  if (hasWalLevel(version)) bytes.writeInt32LE(checkPoint.walLevel, 20);
  if (version >= 19) bytes[24] = checkPoint.logicalDecodingEnabled ? 1 : 0;
  writeLsn(bytes, checkPoint.nextXid, next);
  bytes.writeUInt32LE(checkPoint.nextOid, next + 8);
  bytes.writeUInt32LE(checkPoint.nextMulti, next + 12);
  if (version >= 19) writeLsn(bytes, checkPoint.nextMultiOffset, next + 16);
  else bytes.writeUInt32LE(checkPoint.nextMultiOffset, next + 16);
  bytes.writeUInt32LE(checkPoint.oldestXid, oldest);
  bytes.writeUInt32LE(checkPoint.oldestXidDb, oldest + 4);
  bytes.writeUInt32LE(checkPoint.oldestMulti, oldest + 8);
  bytes.writeUInt32LE(checkPoint.oldestMultiDb, oldest + 12);
  bytes.writeBigInt64LE(BigInt(checkPoint.time), time);
  bytes.writeUInt32LE(checkPoint.oldestCommitTsXid, time + 8);
  bytes.writeUInt32LE(checkPoint.newestCommitTsXid, time + 12);
  bytes.writeUInt32LE(checkPoint.oldestActiveXid, time + 16);
  return bytes;
}

function hasWalLevel(version: PgVersion): boolean {
  return version >= 17;
}

/**
 * Returns the size of the CheckPoint struct in this Postgres version, and the byte offsets of the fields whose position
 * depends on the version.
 */
function layoutOf(version: PgVersion): { next: number; oldest: number; time: number; size: number } {
  return version >= 19 ? { next: 32, oldest: 56, time: 72, size: 96 } : { next: 24, oldest: 44, time: 64, size: 88 };
}
