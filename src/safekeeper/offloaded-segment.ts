/**
 * The format of WAL in the object store. An object holds committed WAL of one timeline within one segment. It starts at
 * the segment's first byte, or at the start of the log.
 *
 *   wal/<tenant id>/<timeline id>/<first LSN>-<end LSN>                  16 hex digits each
 *   wal/<tenant id>/<timeline id>/<first LSN>-<end LSN>-<owner epoch>    after a recovery; 8 hex digits
 *
 *   offset  size  field
 *        0     8  magic "STRATAWL"
 *        8     4  version, u32 little-endian: 1
 *       12     4  length n of the head, u32
 *       16     4  uncompressed length m of the WAL, u32
 *       20     n  head, JSON: OffloadedHead
 *     20+n     k  the WAL, zstd-compressed; k follows from the object's length
 *   20+n+k     4  CRC32C of all preceding bytes, u32
 *
 * Committed WAL never changes, so a name determines its WAL. Repeated or late puts by any safekeeper are therefore
 * harmless. An object that ends inside its segment is superseded by any object with the same start and a later end, and
 * is deleted some time after that object exists.
 */
import { promisify } from 'node:util';
import { constants, createZstdCompress, zstdDecompress } from 'node:zlib';
import { crc32c } from '../base/crc32c.ts';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import type { TermHistory } from '../consensus/messages.ts';
import { formatLsn, type Lsn, lsnFromHex, lsnToHex, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { epochToHex } from '../object-store/ownership.ts';

export interface OffloadedHead extends TimelineIdentity {
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn;
  /**
   * The timeline's term history up to `endLsn`: each election term, with the LSN at which its leader began to write.
   */
  readonly history: TermHistory;
}

export interface OffloadedSegment extends OffloadedHead {
  readonly bytes: Buffer;
}

export interface OffloadedName {
  readonly name: string;
  /** The owner epoch. Absent for epoch 0. */
  readonly epoch?: number;
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn;
}

const MAGIC = Buffer.from('STRATAWL');
const VERSION = 1;
const FIXED_BYTES = 20;
const CRC_BYTES = 4;
/**
 * Process the WAL in large chunks, because each chunk costs a round trip to the thread pool. WAL repeats itself only
 * over short distances, so a window and a hash table that fit into the CPU's cache compress as well, and faster.
 */
const ZSTD_OPTIONS = {
  chunkSize: 1024 * 1024,
  params: { [constants.ZSTD_c_compressionLevel]: 1, [constants.ZSTD_c_windowLog]: 17, [constants.ZSTD_c_hashLog]: 12 },
};
/** The number of leading hex digits that all LSNs of one segment share. */
const SEGMENT_DIGITS = 10;

const decompress = promisify(zstdDecompress);

export const OFFLOADED_PREFIX = 'wal/';

export function offloadedPrefix(tenantId: string, timelineId: string): string {
  return `${OFFLOADED_PREFIX}${tenantId}/${timelineId}/`;
}

/** Returns the common name prefix of all objects of the segment that contains `lsn`. */
export function segmentPrefix(tenantId: string, timelineId: string, lsn: Lsn): string {
  return offloadedPrefix(tenantId, timelineId) + lsnToHex(segmentStart(lsn)).slice(0, SEGMENT_DIGITS);
}

export function offloadedName(
  { tenantId, timelineId, fromLsn, endLsn }: Pick<OffloadedHead, 'tenantId' | 'timelineId' | 'fromLsn' | 'endLsn'>,
  epoch = 0,
): string {
  const owner = epoch === 0 ? '' : `-${epochToHex(epoch)}`;
  return `${offloadedPrefix(tenantId, timelineId)}${lsnToHex(fromLsn)}-${lsnToHex(endLsn)}${owner}`;
}

/** Returns undefined if `name` is not a valid name of offloaded WAL. */
export function parseOffloadedName(name: string): OffloadedName | undefined {
  const match = /\/([0-9A-F]{16})-([0-9A-F]{16})(?:-([0-9A-F]{8}))?$/i.exec(name);
  if (match === null) return undefined;
  const [fromLsn, endLsn] = [lsnFromHex(match[1]!), lsnFromHex(match[2]!)];
  if (fromLsn >= endLsn || endLsn > segmentStart(fromLsn) + WAL_SEGMENT_SIZE) return undefined;
  return { name, fromLsn, endLsn, ...(match[3] === undefined ? {} : { epoch: parseInt(match[3], 16) }) };
}

export async function encodeOffloaded({ bytes, ...head }: OffloadedSegment): Promise<Buffer> {
  const payload = Buffer.from(JSON.stringify(head));
  const packed = (await createZstdCompress(ZSTD_OPTIONS).end(bytes).toArray()) as Buffer[];
  const fixed = Buffer.alloc(FIXED_BYTES);
  MAGIC.copy(fixed);
  fixed.writeUInt32LE(VERSION, 8);
  fixed.writeUInt32LE(payload.length, 12);
  fixed.writeUInt32LE(bytes.length, 16);
  const object = Buffer.concat([fixed, payload, ...packed, Buffer.alloc(CRC_BYTES)]);
  object.writeUInt32LE(crc32c(object, 0, object.length - CRC_BYTES), object.length - CRC_BYTES);
  return object;
}

/** Decodes and verifies an object. Throws an Error that describes the defect if the object is invalid. */
export async function decodeOffloaded(name: string, object: Buffer): Promise<OffloadedSegment> {
  const expected = parseOffloadedName(name);
  if (object.length < FIXED_BYTES + CRC_BYTES || !object.subarray(0, MAGIC.length).equals(MAGIC)) {
    throw new Error(`${name}: object of ${object.length} bytes is not a safekeeper WAL segment`);
  }
  const end = object.length - CRC_BYTES;
  const [stored, computed] = [object.readUInt32LE(end), crc32c(object, 0, end)];
  if (stored !== computed) {
    throw new Error(`${name}: stored CRC is ${stored.toString(16)}, but the computed CRC is ${computed.toString(16)}`);
  }
  const version = object.readUInt32LE(8);
  if (version !== VERSION) throw new Error(`${name}: version ${version}, expected ${VERSION}`);
  const headEnd = FIXED_BYTES + object.readUInt32LE(12);
  const head = JSON.parse(object.toString('utf8', FIXED_BYTES, headEnd)) as OffloadedHead;
  const bytes = await decompress(object.subarray(headEnd, end));
  const isWhole = bytes.length === object.readUInt32LE(16) && bytes.length === head.endLsn - head.fromLsn;
  if (!isWhole || head.fromLsn !== expected?.fromLsn || head.endLsn !== expected.endLsn) {
    throw new Error(
      `${name}: contains ${bytes.length} bytes, ${formatLsn(head.fromLsn)} to ${formatLsn(head.endLsn)}, ` +
        'which does not match its name',
    );
  }
  return { ...head, bytes };
}
