/**
 * zstd for many small pieces, one frame each.
 *
 * Node's zstdCompressSync and zstdDecompressSync create a stream and a zstd context for each call. For pieces of 8 to
 * 64 KiB, that costs as much as the work itself. This module reuses one context of each kind, and calls it as Node's
 * synchronous functions do: through `writeSync` on the stream's handle, which reports the remaining output and input in
 * `_writeState`. A context that has finished a frame starts the next one automatically.
 *
 * `writeSync` and `_writeState` are undocumented, so they are tested once at startup. On any unexpected behaviour, then
 * or later, the documented functions do the work. Errors always come from the documented functions.
 */

import assert from 'node:assert/strict';
import { constants, createZstdCompress, createZstdDecompress, zstdCompressSync, zstdDecompressSync } from 'node:zlib';

const ZSTD_E_END = constants.ZSTD_e_end;
/**
 * Compression options. They raise zstd's minimum match length, because short matches in Postgres' four- and eight-byte
 * aligned data are mostly coincidental. By default, zstd searches for shorter matches in inputs of up to 16 KiB. That
 * saves no space here, and slows down compression and decompression. A hash table that fits into the CPU's
 * first cache compresses as well as the default one, and faster.
 */
const OPTIONS = {
  params: { [constants.ZSTD_c_compressionLevel]: 1, [constants.ZSTD_c_minMatch]: 6, [constants.ZSTD_c_hashLog]: 12 },
};

interface Handle {
  writeSync(
    flush: number,
    input: Uint8Array,
    inputAt: number,
    inputLength: number,
    output: Uint8Array,
    outputAt: number,
    outputLength: number,
  ): void;
}

interface Context {
  readonly handle: Handle;
  /**
   * The state after the last zstd call: the free bytes in the output buffer, and the unread bytes in the input buffer.
   */
  readonly left: Uint32Array;
  readonly hasFailed: () => boolean;
}

let compressor: Context | undefined;
let decompressor: Context | undefined;

/** Returns an upper bound on the compressed size of `length` bytes (at least ZSTD_COMPRESSBOUND). */
export function compressedLengthMax(length: number): number {
  return length + (length >>> 8) + 1024;
}

/**
 * Writes one frame to `out` at offset `at`, and returns its length. `out` must have `compressedLengthMax` bytes of
 * space there.
 */
export function compressTo(raw: Buffer, out: Buffer, at: number): number {
  assert(out.length - at >= compressedLengthMax(raw.length), 'there is room for the frame');
  if (compressor !== undefined) {
    const length = run(compressor, raw, 0, out, at);
    if (length !== undefined && length > 0) return length;
    compressor = undefined;
  }
  return zstdCompressSync(raw, OPTIONS).copy(out, at);
}

/** The maximum ratio of a frame's content to its size: a block holds at most 128 KiB and takes at least 4 bytes. */
const EXPANSION_MAX = (128 * 1024) / 4;
/** The sizes of the frame header's fields, indexed by the descriptor's flags (RFC 8878, 3.1.1.1). */
const CONTENT_SIZE_BYTES = [0, 2, 4, 8] as const;
const DICTIONARY_ID_BYTES = [0, 1, 2, 4] as const;

/**
 * Returns whether the frame at offset `at` can contain `rawLength` bytes, judging by its size and header. Call this
 * before allocating memory for the content.
 */
export function mayHave(stored: Buffer, at: number, rawLength: number): boolean {
  const length = stored.length - at;
  if (length < 6 || rawLength > length * EXPANSION_MAX) return false;
  const descriptor = stored[at + 4]!;
  const isSingleSegment = (descriptor & 0x20) !== 0;
  const sizeBytes = descriptor < 0x40 && isSingleSegment ? 1 : CONTENT_SIZE_BYTES[descriptor >>> 6]!;
  const sizeAt = at + 5 + (isSingleSegment ? 0 : 1) + DICTIONARY_ID_BYTES[descriptor & 3]!;
  if (sizeBytes === 0 || sizeAt + sizeBytes > stored.length) return sizeBytes === 0;
  const size = stored.readUIntLE(sizeAt, Math.min(sizeBytes, 6)) + (sizeBytes === 2 ? 256 : 0);
  return size === rawLength;
}

/** One extra byte of output space reveals a frame that has more content than expected. */
export const SPARE_BYTES = 1;

/**
 * Decompresses the frame at offset `at` into the start of `memory`, which must have `rawLength` + SPARE_BYTES bytes.
 * Throws if the frame is invalid or has more than `rawLength` bytes. The result may be shorter.
 */
export function decompress(
  stored: Buffer,
  at: number,
  rawLength: number,
  memory: Buffer = Buffer.allocUnsafeSlow(rawLength + SPARE_BYTES),
): Buffer {
  if (decompressor !== undefined) {
    if (run(decompressor, stored, at, memory, 0) === rawLength) return memory.subarray(0, rawLength);
    // Replace the zstd context, which may have stopped in the middle of a frame.
    decompressor = makeContext(createZstdDecompress());
  }
  const raw = zstdDecompressSync(stored.subarray(at), {
    chunkSize: Math.max(rawLength, 64),
    maxOutputLength: Math.max(rawLength, 64),
  });
  if (raw.length > rawLength) throw new RangeError(`the decompressed content has ${raw.length} bytes`);
  return memory.subarray(0, raw.copy(memory));
}

/**
 * Compresses or decompresses `input` into `output` in one call of a zstd context. Returns the number of bytes written.
 * Returns undefined if zstd failed, left some input unread, or filled the output completely.
 */
function run(
  { handle, left, hasFailed }: Context,
  input: Uint8Array,
  inputAt: number,
  output: Uint8Array,
  outputAt: number,
): number | undefined {
  handle.writeSync(ZSTD_E_END, input, inputAt, input.length - inputAt, output, outputAt, output.length - outputAt);
  const [outputLeft, inputLeft] = left;
  if (hasFailed() || inputLeft !== 0 || outputLeft === undefined || outputLeft === 0) return undefined;
  return output.length - outputAt - outputLeft;
}

function makeContext(stream: object): Context | undefined {
  if (!('_handle' in stream) || !('_writeState' in stream) || !('on' in stream) || !('destroyed' in stream)) return;
  const { _handle: handle, _writeState: left } = stream;
  if (!isHandle(handle) || !(left instanceof Uint32Array) || left.length !== 2) return undefined;
  // Ignore the zstd stream's `error` events, which would crash the process if they had no listener. `hasFailed` detects
  // the failure instead.
  if (typeof stream.on === 'function') stream.on('error', () => {});
  return { handle, left, hasFailed: () => stream.destroyed !== false };
}

function isHandle(handle: unknown): handle is Handle {
  return (
    typeof handle === 'object' && handle !== null && 'writeSync' in handle && typeof handle.writeSync === 'function'
  );
}

/**
 * Creates reusable zstd contexts for compression and decompression. They rely on undocumented Node internals, so they
 * are tested on sample data, and are discarded if a result is wrong.
 */
function start(): void {
  compressor = makeContext(createZstdCompress(OPTIONS));
  decompressor = makeContext(createZstdDecompress());
  const pieces = ['', 'a', 'strata '.repeat(3000)].map((text) => Buffer.from(text));
  const isRight = pieces.every((piece) => {
    const out = Buffer.alloc(compressedLengthMax(piece.length));
    const frame = out.subarray(0, compressTo(piece, out, 0));
    return zstdDecompressSync(frame).equals(piece) && decompress(frame, 0, piece.length).equals(piece);
  });
  if (!isRight) compressor = decompressor = undefined;
}

start();
