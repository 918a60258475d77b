/**
 * The extent file records which part of a timeline's WAL is on this disk, and which part is in the object store. It is
 * stored next to the control file.
 *
 *   offset  size  field
 *        0     8  magic "STRATAWX"
 *        8     4  version, u32 little-endian: 1
 *       12     4  length n of the payload, u32
 *       16     n  payload, JSON: WalExtent
 *     16+n     4  CRC32C of bytes 0 to 16+n, u32
 *
 * It is written to `extent.partial`, fsynced and renamed to `extent`, and then the directory is fsynced. If the file is
 * missing, the whole log is on disk and none of it is known to be offloaded.
 *
 * Invariant: a deletion is durably recorded here before any segment is removed, so all WAL that the extent lists as
 * local exists.
 */
import { join } from 'node:path';
import { crc32c } from '../base/crc32c.ts';
import { readDecoded, replaceFile } from '../base/disk/durable-file.ts';
import type { Lsn } from '../postgres/lsn.ts';

export interface WalExtent {
  /**
   * The LSN at which this safekeeper's copy of the WAL begins. It is the timeline's start, or later if the copy was
   * rebuilt without the oldest WAL.
   */
  readonly logStartLsn: Lsn;
  /**
   * The LSN of the oldest WAL byte that is still on this disk. It is `logStartLsn` at first, and a segment boundary
   * once old segments have been deleted.
   */
  readonly localStartLsn: Lsn;
  /** All WAL from `logStartLsn` to this LSN has been seen in the object store. */
  readonly offloadedLsn: Lsn;
}

export const EXTENT_FILE_NAME = 'extent';

const MAGIC = Buffer.from('STRATAWX');
const VERSION = 1;
const HEADER_BYTES = 16;
const CRC_BYTES = 4;

/** Returns the local and offloaded ranges for WAL that is entirely on this disk and has not been offloaded. */
export function wholeExtent(startLsn: Lsn): WalExtent {
  return { logStartLsn: startLsn, localStartLsn: startLsn, offloadedLsn: startLsn };
}

export function encodeWalExtent(extent: WalExtent): Buffer {
  const payload = Buffer.from(JSON.stringify(extent));
  const file = Buffer.alloc(HEADER_BYTES + payload.length + CRC_BYTES);
  MAGIC.copy(file);
  file.writeUInt32LE(VERSION, 8);
  file.writeUInt32LE(payload.length, 12);
  payload.copy(file, HEADER_BYTES);
  file.writeUInt32LE(crc32c(file, 0, HEADER_BYTES + payload.length), HEADER_BYTES + payload.length);
  return file;
}

/**
 * Decodes the file that records which WAL is local and which is offloaded. Throws an Error that describes the defect if
 * the bytes are invalid.
 */
export function decodeWalExtent(file: Buffer): WalExtent {
  const end = file.length - CRC_BYTES;
  const isSound =
    file.length >= HEADER_BYTES + CRC_BYTES &&
    file.subarray(0, MAGIC.length).equals(MAGIC) &&
    file.readUInt32LE(8) === VERSION &&
    HEADER_BYTES + file.readUInt32LE(12) === end;
  if (!isSound) throw new Error(`file of ${file.length} bytes is not a WAL extent file of version ${VERSION}`);
  const [stored, computed] = [file.readUInt32LE(end), crc32c(file, 0, end)];
  if (stored !== computed) {
    throw new Error(`extent has CRC ${stored.toString(16)}, but the computed CRC is ${computed.toString(16)}`);
  }
  return JSON.parse(file.toString('utf8', HEADER_BYTES, end)) as WalExtent;
}

/** Durably replaces the extent file, which records which WAL is local and which is offloaded. */
export async function writeWalExtent(directory: string, extent: WalExtent): Promise<void> {
  await replaceFile(join(directory, EXTENT_FILE_NAME), encodeWalExtent(extent));
}

/** Reads which WAL is local and which is offloaded. Returns undefined if the directory has no extent file. */
export async function readWalExtent(directory: string): Promise<WalExtent | undefined> {
  return readDecoded(join(directory, EXTENT_FILE_NAME), decodeWalExtent);
}
