/**
 * Replication origins track how far the changes from each remote server have been replayed. See origin.h and origin.c.
 *
 * Postgres reads pg_logical/replorigin_checkpoint at startup and writes it at each checkpoint. Its integers are
 * little-endian:
 *
 *   offset      size  field
 *        0         4  magic, 0x1257dade
 *        4    16 × n  per origin: u16 id (roident in pg_replication_origin), 6 zero bytes, u64 remote LSN
 *   4 + 16n        4  CRC32C of all preceding bytes
 *
 * The resource manager has two WAL records. 0x00 sets an origin's LSN (u64 LSN, u16 id, u8 whether it may move
 * backwards), and 0x10 drops an origin (u16 id). Replay also takes the remote LSN from the records that end
 * transactions (xact-record.ts).
 *
 * The remote LSN is an arbitrary value from the remote server. It is clamped to 2^53 − 1, which no real server reaches.
 */
import { crc32c } from '../base/crc32c.ts';
import { readLsn, writeLsn } from './lsn.ts';
import type { Lsn } from './lsn.ts';
import { WalError } from './wal/error.ts';
import { mainData, XLR_RMGR_INFO_MASK } from './wal/record.ts';
import type { WalRecord } from './wal/record.ts';

export const ORIGINS_FILE_PATH = 'pg_logical/replorigin_checkpoint';

const MAGIC = 0x1257dade;
const HEADER_SIZE = 4;
const ENTRY_SIZE = 16;
const CRC_SIZE = 4;

const SET = 0x00;
const DROP = 0x10;

/** Maps each origin id to the remote LSN up to which its changes have been replayed. */
export type OriginProgress = ReadonlyMap<number, Lsn>;

export type OriginRecord =
  | { readonly kind: 'set'; readonly origin: number; readonly remoteLsn: Lsn; readonly mayGoBack: boolean }
  | { readonly kind: 'drop'; readonly origin: number };

export function encodeOriginsFile(progress: OriginProgress): Buffer {
  const bytes = Buffer.alloc(HEADER_SIZE + progress.size * ENTRY_SIZE + CRC_SIZE);
  bytes.writeUInt32LE(MAGIC, 0);
  let at = HEADER_SIZE;
  for (const [origin, remoteLsn] of [...progress].sort(([a], [b]) => a - b)) {
    bytes.writeUInt16LE(origin, at);
    writeLsn(bytes, remoteLsn, at + 8);
    at += ENTRY_SIZE;
  }
  bytes.writeUInt32LE(crc32c(bytes, 0, at), at);
  return bytes;
}

/** Decodes a replorigin_checkpoint file. Returns undefined if it is malformed or corrupt. */
export function decodeOriginsFile(bytes: Buffer): OriginProgress | undefined {
  const end = bytes.length - CRC_SIZE;
  if (end < HEADER_SIZE || (end - HEADER_SIZE) % ENTRY_SIZE !== 0 || bytes.readUInt32LE(0) !== MAGIC) return undefined;
  if (bytes.readUInt32LE(end) !== crc32c(bytes, 0, end)) return undefined;
  const progress = new Map<number, Lsn>();
  for (let at = HEADER_SIZE; at < end; at += ENTRY_SIZE) {
    progress.set(bytes.readUInt16LE(at), readRemoteLsn(bytes, at + 8));
  }
  return progress;
}

export function parseOriginRecord(record: WalRecord): OriginRecord {
  const main = mainData(record);
  switch (record.info & XLR_RMGR_INFO_MASK) {
    case SET:
      return {
        kind: 'set',
        remoteLsn: readRemoteLsn(main, 0),
        origin: main.readUInt16LE(8),
        mayGoBack: main[10] !== 0,
      };
    case DROP:
      return { kind: 'drop', origin: main.readUInt16LE(0) };
    default:
      throw new WalError(record.startLsn, `unknown replication origin record with info 0x${record.info.toString(16)}`);
  }
}

export function readRemoteLsn(bytes: Buffer, offset: number): Lsn {
  return Math.min(readLsn(bytes, offset), Number.MAX_SAFE_INTEGER);
}
