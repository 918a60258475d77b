/**
 * How much WAL Postgres may have on its own disk that is not safe yet: `WAL_ROOM_BYTES` beyond what a quorum has taken in. What commits in small pieces never has so much;
 * one large transaction waits there until the safekeepers have taken in more of it, as commits do (backpressure.ts). The commit LSN is not the measure: it stays
 * before a record until all of that is there, and one record can be larger than the room. The shim holds Postgres to it (shim/wal/wal.c, which has the file's bytes).
 */
import { closeSync, constants, openSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE, writeLsn } from '../../postgres/lsn.ts';
import type { Proposer } from '../../proposer/proposer.ts';

/** Several times what Postgres writes at once, its WAL buffers. */
const WAL_ROOM_BYTES = 16 * WAL_SEGMENT_SIZE;

/** Bounds the WAL of the Postgres in this instance folder, as long as the proposer lives. */
export function boundWal(instanceDir: string, proposer: Proposer): void {
  let endLsn: Lsn = 0;
  const move = (takenLsn: Lsn): void => {
    const nextLsn = segmentStart(takenLsn) + WAL_ROOM_BYTES;
    if (nextLsn <= endLsn) return;
    try {
      writeInPlace(join(instanceDir, 'wal-room'), nextLsn);
      endLsn = nextLsn;
    } catch (error) {
      // A copy-on-write file system needs space even for this. The next acknowledgement tries again.
      if (endLsn === 0 || !isDiskFull(error)) throw error;
    }
  };
  proposer.on('taken', move);
  move(proposer.commitLsn);
}

/** Whoever reads meanwhile gets the LSN before or this one. */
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
