/**
 * The format of a batch: one object with recent committed WAL of many timelines, one *piece* for each.
 *
 *   wal-batches/<owner epoch>/<time in ms>-<random>-<n>        8, 12, 16 and 8 hex digits
 *
 *   offset  size  field
 *        0     8  magic "STRATAWB"
 *        8     4  version, u32 little-endian: 1
 *       12  n-16  head, zstd-compressed JSON: BatchHead
 *      n-4     4  CRC32C of all preceding bytes, u32
 *        n        the pieces, each zstd-compressed by itself, smallest first
 *
 * The name gives the length of the head, so that one range read fetches it. Large pieces are soon covered by segments,
 * and come last so that a second range read fetches the others.
 *
 * Invariant: a piece ends at the end of a record, and begins at or before the end of the WAL that was already stored.
 */
import { randomBytes } from 'node:crypto';
import { promisify } from 'node:util';
import { constants, zstdCompress, zstdDecompressSync } from 'node:zlib';
import { crc32c } from '../../base/crc32c.ts';
import type { TermHistory } from '../../consensus/messages.ts';
import { ObjectStoreError } from '../../object-store/object-store.ts';
import { epochToHex } from '../../object-store/ownership.ts';
import type { OffloadedHead } from '../offloaded-segment.ts';

/** Unlike a segment, a piece can begin anywhere, and can cross segment boundaries. */
export interface Piece {
  readonly head: OffloadedHead;
  readonly bytes: Buffer;
}

export interface PieceEntry {
  readonly head: OffloadedHead;
  /** The position of the compressed bytes, counted from the first piece. */
  readonly offset: number;
  readonly sizeBytes: number;
  readonly crc32c: number;
}

export interface Completeness {
  /** The node IDs of the writer's group of safekeepers. The times apply only to the timelines of that group. */
  readonly members: readonly number[];
  /** With this batch, the object store has all commits before this time, as far as the safekeeper can tell. */
  readonly completeAtMs: number;
  /** By timeline ID, the earlier times of the timelines for which that does not hold. */
  readonly behind: Readonly<Record<string, number>>;
  /** Relates those times, which are on the writer's clock, to commit timestamps. Optional, and only in a cluster. */
  readonly clocks?: {
    readonly nodeId: number;
    /** By timeline ID, how far the clock of a recent primary is ahead of the writer's. */
    readonly offsetsMs: Readonly<Record<string, number>>;
  };
}

export interface BatchHead extends Completeness {
  readonly pieces: readonly PieceEntry[];
}

export interface BatchName {
  readonly name: string;
  readonly epoch: number;
  readonly headBytes: number;
}

export type Batch = BatchName & BatchHead;

export const BATCH_PREFIX = 'wal-batches/';

const MAGIC = Buffer.from('STRATAWB');
const VERSION = 1;
const FIXED_BYTES = 12;
const CRC_BYTES = 4;
const CHUNK_BYTES_MAX = 1024 * 1024;

const compress = promisify(zstdCompress);

export function parseBatchName(name: string): BatchName | undefined {
  const match = /^wal-batches\/([0-9a-f]{8})\/[0-9a-f]{12}-[0-9a-f]{16}-([0-9a-f]{8})$/.exec(name);
  return match === null ? undefined : { name, epoch: parseInt(match[1]!, 16), headBytes: parseInt(match[2]!, 16) };
}

export async function encodeBatch(
  epoch: number,
  pieces: readonly Piece[],
  completeness: Completeness,
): Promise<{ batch: Batch; object: Buffer }> {
  const entries: PieceEntry[] = [];
  const bodies: Buffer[] = [];
  let offset = 0;
  for (const { head, bytes } of pieces.toSorted((a, b) => a.bytes.length - b.bytes.length)) {
    const body = await pack(bytes);
    entries.push({ head, offset, sizeBytes: body.length, crc32c: crc32c(body, 0, body.length) });
    bodies.push(body);
    offset += body.length;
  }
  const head: BatchHead = { ...completeness, pieces: entries };
  const packed = await pack(Buffer.from(JSON.stringify(head)));
  const object = Buffer.concat([Buffer.alloc(FIXED_BYTES), packed, Buffer.alloc(CRC_BYTES), ...bodies]);
  const headBytes = FIXED_BYTES + packed.length + CRC_BYTES;
  MAGIC.copy(object);
  object.writeUInt32LE(VERSION, 8);
  object.writeUInt32LE(crc32c(object, 0, headBytes - CRC_BYTES), headBytes - CRC_BYTES);
  const unique = `${Date.now().toString(16).padStart(12, '0')}-${randomBytes(8).toString('hex')}`;
  const name = `${BATCH_PREFIX}${epochToHex(epoch)}/${unique}-${headBytes.toString(16).padStart(8, '0')}`;
  return { batch: { name, epoch, headBytes, ...head }, object };
}

/** Decodes the first `headBytes` of a batch. Throws `damaged` if they are corrupt. */
export function decodeBatchHead(name: string, bytes: Buffer): BatchHead {
  const end = bytes.length - CRC_BYTES;
  if (end < FIXED_BYTES || !bytes.subarray(0, 8).equals(MAGIC) || bytes.readUInt32LE(end) !== crc32c(bytes, 0, end))
    throw corruptBatchError(name);
  const version = bytes.readUInt32LE(8);
  if (version !== VERSION) throw new ObjectStoreError('rejected', `${name} has version ${version}: upgrade Strata`);
  return JSON.parse(zstdDecompressSync(bytes.subarray(FIXED_BYTES, end)).toString()) as BatchHead;
}

/** Throws `damaged` if the compressed bytes are corrupt. */
export function decodePiece(name: string, entry: PieceEntry, body: Buffer): Piece {
  const { head } = entry;
  const bytes = crc32c(body, 0, body.length) === entry.crc32c ? zstdDecompressSync(body) : undefined;
  if (bytes?.length !== head.endLsn - head.fromLsn) throw corruptBatchError(name);
  return { head, bytes };
}

/** Groups change one member at a time, and share none. */
export function isOfGroup({ members }: Completeness, group: readonly number[]): boolean {
  return members.some((nodeId) => group.includes(nodeId));
}

export function corruptBatchError(name: string): ObjectStoreError {
  const remedy = 'restore it, or delete it to abandon the commits in it and after it';
  return new ObjectStoreError('damaged', `the object ${name} is corrupt or was altered: ${remedy}`);
}

/**
 * Returns true if a later term of `history` begins before the piece ends. That happens if a lost safekeeper's batch
 * arrives after its log was rebuilt without it.
 */
export function isAbandoned(piece: OffloadedHead, history: TermHistory): boolean {
  const lastTerm = piece.history.at(-1)!.term;
  return history.some(({ term, startLsn }) => term > lastTerm && startLsn < piece.endLsn);
}

function pack(bytes: Buffer): Promise<Buffer> {
  const chunkSize = Math.min(CHUNK_BYTES_MAX, bytes.length + constants.Z_MIN_CHUNK);
  const params = { [constants.ZSTD_c_compressionLevel]: 1 };
  return compress(bytes, { chunkSize, params, pledgedSrcSize: bytes.length });
}
