/**
 * A block is the unit in which a layer file is compressed, checksummed and read.
 *
 *   offset  size  field (little-endian)
 *        0     4  checksum of everything after this field
 *        4     1  type: 1 values, 2 keys, 3 index
 *        5     1  compression: 0 none, 1 zstd (one frame)
 *        6     1  checksum algorithm: 0 CRC32C (older blocks), 1 zlib's CRC-32
 *        7     1  zero
 *        8     4  raw length: of the uncompressed content
 *       12     4  stored length: of the bytes that follow
 *       16     …  the content, compressed or not
 *
 * Each block records its own length, so a file can be walked from its first block without the index. A block with a
 * wrong checksum, type or length is corrupt. It is never used, and the error names the file and offset.
 *
 * CRC-32 is used because Node implements it natively, at twice the speed of CRC32C in JavaScript.
 */

import { crc32 } from 'node:zlib';
import { crc32c } from '../../base/crc32c.ts';
import { StrataError } from '../../base/errors.ts';
import type { ByteRange } from './partial-layer.ts';
import { compressedLengthMax, compressTo, decompress, mayHave, SPARE_BYTES } from '../../base/zstd.ts';
import type { WriteBuffer } from './write-buffer.ts';

export const BLOCK_HEADER_BYTES = 16;
export const BLOCK_TYPE = { values: 1, keys: 2, index: 3 } as const;
export const MAX_BLOCK_BYTES = 1024 * 1024 * 1024 + 65536;

const COMPRESSION_NONE = 0;
const COMPRESSION_ZSTD = 1;
const CHECKSUM_CRC32C = 0;
const CHECKSUM_CRC32 = 1;
/** A block is stored uncompressed unless compression shrinks it below this fraction of its size. */
const WORTHWHILE_FRACTION = 0.9;

export class LayerCorruptError extends StrataError {
  readonly file: string;
  readonly offset: number;
  readonly reason: string;

  constructor(file: string, offset: number, reason: string) {
    super('internal', `layer file ${file} is corrupt at offset ${offset}: ${reason}`);
    this.name = 'LayerDamagedError';
    this.file = file;
    this.offset = offset;
    this.reason = reason;
  }
}

/** The layer file, or part of it, is not on the local disk. If it was evicted, the object store has it. */
export class LayerAbsentError extends LayerCorruptError {
  /** The missing byte range, or undefined if the whole file is missing. */
  readonly missing: ByteRange | undefined;

  constructor(file: string, missing?: ByteRange) {
    super(
      file,
      missing?.start ?? 0,
      missing === undefined ? 'the file is missing' : 'this part of the file is missing',
    );
    this.name = 'LayerAbsentError';
    this.missing = missing;
  }
}

/** The layer is not intact on the local disk, and its object in the object store is missing or corrupt. */
export class LayerLostError extends LayerAbsentError {}

/**
 * Compresses a block, appends it with its header to `out`, and returns its length. Compression is synchronous: for
 * blocks of this size, the overhead of using the thread pool would double the CPU time.
 */
export function appendBlock(out: WriteBuffer, type: number, raw: Buffer): number {
  out.ensure(BLOCK_HEADER_BYTES + compressedLengthMax(raw.length));
  const { bytes, view, length: start } = out;
  const contentAt = start + BLOCK_HEADER_BYTES;
  let compression = COMPRESSION_ZSTD;
  let storedLength = compressTo(raw, bytes, contentAt);
  if (storedLength >= raw.length * WORTHWHILE_FRACTION) {
    compression = COMPRESSION_NONE;
    storedLength = raw.length;
    bytes.set(raw, contentAt);
  }
  view.setUint8(start + 4, type);
  view.setUint8(start + 5, compression);
  view.setUint8(start + 6, CHECKSUM_CRC32);
  view.setUint8(start + 7, 0);
  view.setUint32(start + 8, raw.length, true);
  view.setUint32(start + 12, storedLength, true);
  const end = contentAt + storedLength;
  view.setUint32(start, crc32(bytes.subarray(start + 4, end)), true);
  out.length = end;
  return end - start;
}

/** Allocates a buffer of `sizeBytes`. */
export type Memory = (sizeBytes: number) => Buffer;

/**
 * Verifies and decodes a block that was read at `offset` of `file`. The content is placed at the start of a buffer from
 * `memory`, which is called at most once. Without `memory`, the result may be a view of `block`.
 */
export function decodeBlock(block: Buffer, type: number, file: string, offset: number, memory?: Memory): Buffer {
  checkBlock(block, file, offset);
  const storedLength = storedBlockBytes(block) - BLOCK_HEADER_BYTES;
  if (block[4] !== type) throw new LayerCorruptError(file, offset, `block has type ${block[4]}, expected ${type}`);
  const rawLength = block.readUInt32LE(8);
  let raw: Buffer;
  if (block[5] === COMPRESSION_NONE) {
    const stored = block.subarray(BLOCK_HEADER_BYTES);
    raw = memory === undefined ? stored : copied(stored, memory(stored.length));
  } else if (block[5] === COMPRESSION_ZSTD && rawLength <= MAX_BLOCK_BYTES) {
    if (!mayHave(block, BLOCK_HEADER_BYTES, rawLength)) {
      throw new LayerCorruptError(file, offset, `${storedLength} compressed bytes cannot expand to ${rawLength} bytes`);
    }
    raw = decompressBlock(block, rawLength, file, offset, memory?.(rawLength + SPARE_BYTES));
  } else {
    throw new LayerCorruptError(file, offset, `unknown compression method ${block[5]} for ${rawLength} bytes`);
  }
  if (raw.length !== rawLength) {
    throw new LayerCorruptError(
      file,
      offset,
      `content has ${raw.length} bytes, but the block header specifies ${rawLength}`,
    );
  }
  return raw;
}

/** Returns a block's total length, as stated in its header. */
export function storedBlockBytes(header: Buffer): number {
  return BLOCK_HEADER_BYTES + header.readUInt32LE(12);
}

/** Verifies the length and checksum of a block read at `offset` of `file`. Throws LayerCorruptError on a mismatch. */
export function checkBlock(block: Buffer, file: string, offset: number): void {
  if (block.length < BLOCK_HEADER_BYTES) {
    throw new LayerCorruptError(file, offset, `${block.length} bytes are too few for a block`);
  }
  const length = storedBlockBytes(block);
  if (length !== block.length) {
    throw new LayerCorruptError(file, offset, `block has ${block.length} bytes, but its header specifies ${length}`);
  }
  const checksumKind = block[6]!;
  if (checksumKind > CHECKSUM_CRC32) {
    throw new LayerCorruptError(file, offset, `unknown checksum kind ${checksumKind}`);
  }
  const checksum = checksumKind === CHECKSUM_CRC32C ? crc32c(block, 4) : crc32(block.subarray(4));
  if (checksum !== block.readUInt32LE(0)) {
    throw new LayerCorruptError(
      file,
      offset,
      `checksum is ${hex(checksum)}, but the block header specifies ${hex(block.readUInt32LE(0))}`,
    );
  }
}

function copied(from: Buffer, to: Buffer): Buffer {
  from.copy(to);
  return to;
}

function decompressBlock(
  block: Buffer,
  rawLength: number,
  file: string,
  offset: number,
  memory: Buffer | undefined,
): Buffer {
  try {
    return decompress(block, BLOCK_HEADER_BYTES, rawLength, memory);
  } catch (error) {
    throw new LayerCorruptError(file, offset, `zstd: ${(error as Error).message}`);
  }
}

function hex(value: number): string {
  return value.toString(16).padStart(8, '0');
}
