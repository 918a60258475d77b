/**
 * Limits the WAL on a compute's disk that is not yet durable to `WAL_LIMIT_BYTES` beyond what a quorum has received.
 * Small transactions never reach this limit. A large transaction waits at the limit until the safekeepers have received
 * more, as commits do (backpressure.ts). The limit is not based on the commit LSN, because that stays before a record
 * until the whole record has arrived, and one record can exceed the limit. The shim enforces the limit (shim/wal/wal.c,
 * which also has the file format).
 */
import { closeSync, constants, openSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE, writeLsn } from '../../postgres/lsn.ts';
import type { Proposer } from '../../proposer/proposer.ts';

/**
 * The limit on unreplicated WAL. It is several times the size of Postgres' WAL buffers, which is the most that Postgres
 * writes at once.
 */
const WAL_LIMIT_BYTES = 16 * WAL_SEGMENT_SIZE;
/**
 * The limit while acknowledged commits are late at the safekeeper, so that a bulk load cannot outrun the upload
 * interval. It cannot block for ever: late WAL is already flushed, and its arrival lifts this limit.
 */
const LATE_LIMIT_BYTES = 2 * WAL_SEGMENT_SIZE;

/** Limits the unreplicated WAL of the Postgres that runs in this directory, for as long as the proposer lives. */
export function limitWal(instanceDir: string, proposer: Proposer, isLate = (): boolean => false): void {
  let [endLsn, highestLsn]: [Lsn, Lsn] = [0, 0];
  const move = (takenLsn: Lsn): void => {
    highestLsn = Math.max(highestLsn, takenLsn);
    const nextLsn = segmentStart(highestLsn) + (isLate() ? LATE_LIMIT_BYTES : WAL_LIMIT_BYTES);
    if (nextLsn === endLsn) return;
    try {
      writeInPlace(join(instanceDir, 'wal-room'), nextLsn);
      endLsn = nextLsn;
    } catch (error) {
      // On a full copy-on-write file system, even overwriting the WAL limit file can fail. The safekeepers' next
      // acknowledgement retries the write.
      if (endLsn === 0 || !isDiskFull(error)) throw error;
    }
  };
  proposer.on('taken', move);
  move(proposer.commitLsn);
}

/** Overwrites the file in place, so a concurrent reader gets either the previous LSN or the new one. */
function writeInPlace(path: string, lsn: Lsn): void {
  const bytes = Buffer.alloc(8);
  writeLsn(bytes, lsn, 0);
  const file = openSync(path, constants.O_WRONLY | constants.O_CREAT, 0o644);
  try {
    writeSync(file, bytes, 0, bytes.length, 0);
  } finally {
    closeSync(file);
  }
}
