/**
 * Frames delimit the messages in a TCP stream between the platform's components.
 *
 *   offset  size  field
 *        0     4  payload length, little-endian, not counting these 5 bytes
 *        4     1  type, whose meaning the service defines
 *        5     n  payload
 */
import { StrataError } from '../errors.ts';

export const FRAME_HEADER_BYTES = 5;
const DEFAULT_MAX_PAYLOAD_BYTES = 1 << 30;

export interface Frame {
  readonly type: number;
  readonly payload: Buffer;
}

/** Encodes a frame. The payload parts are copied once. */
export function encodeFrame(type: number, ...parts: readonly Uint8Array[]): Buffer {
  return encodeFrameStart(type, parts, 0);
}

/** Encodes a frame without the last `restBytes` of its payload, which the caller sends next. */
export function encodeFrameStart(type: number, parts: readonly Uint8Array[], restBytes: number): Buffer {
  let length = 0;
  for (const part of parts) length += part.length;
  const frame = Buffer.allocUnsafe(FRAME_HEADER_BYTES + length);
  frame.writeUInt32LE(length + restBytes, 0);
  frame[4] = type;
  let offset = FRAME_HEADER_BYTES;
  for (const part of parts) {
    frame.set(part, offset);
    offset += part.length;
  }
  return frame;
}

/**
 * Frees the ArrayBuffer behind `bytes` immediately, if it holds only `bytes` and a header of `headerBytes`. Large
 * buffers that are left to the garbage collector cause full collections.
 */
export function freeIfUnshared(bytes: Buffer, headerBytes = 0): void {
  const memory = bytes.buffer as ArrayBuffer;
  if (memory.byteLength > 0 && memory.byteLength === headerBytes + bytes.length) memory.transfer(0);
}

export function checkFrameLength(type: number, length: number, maxBytes = DEFAULT_MAX_PAYLOAD_BYTES): void {
  if (length <= maxBytes) return;
  throw new StrataError('bad-request', `frame of type ${type} is too large: ${length} bytes, the limit is ${maxBytes}`);
}

/** Extracts frames from chunks as they arrive. Payloads may share memory with a pushed chunk. */
export class FrameReader {
  /**
   * A frame longer than this limit is rejected as soon as its header arrives. The limit may be raised once the sender
   * is authenticated.
   */
  maxPayloadBytes: number;
  readonly #ownsChunks: boolean;
  #chunks: Buffer[] = [];
  #bufferedBytes = 0;

  /** With `ownsChunks`, the reader may free a pushed chunk, so the caller must not use it again. */
  constructor(maxPayloadBytes = DEFAULT_MAX_PAYLOAD_BYTES, { ownsChunks = false } = {}) {
    this.#ownsChunks = ownsChunks;
    this.maxPayloadBytes = maxPayloadBytes;
  }

  push(chunk: Buffer): void {
    if (chunk.length === 0) return;
    this.#chunks.push(chunk);
    this.#bufferedBytes += chunk.length;
  }

  /**
   * Copies the buffered bytes of an incomplete frame, so that the caller can overwrite the buffer that it passed to
   * `push`.
   */
  keepRest(): void {
    if (this.#bufferedBytes > 0) this.#chunks = [Buffer.concat(this.#chunks)];
  }

  /**
   * Returns the next complete frame, or undefined if more bytes are needed. Throws if the frame's payload exceeds
   * `maxPayloadBytes`.
   */
  next(): Frame | undefined {
    if (this.#bufferedBytes < FRAME_HEADER_BYTES) return undefined;
    const header = this.#first(FRAME_HEADER_BYTES);
    const length = header.readUInt32LE(0);
    const type = header[4] ?? 0;
    checkFrameLength(type, length, this.maxPayloadBytes);
    const whole = FRAME_HEADER_BYTES + length;
    if (this.#bufferedBytes < whole) return undefined;
    const bytes = this.#first(whole);
    this.#chunks[0] = bytes.subarray(whole);
    if (bytes.length === whole) this.#chunks.shift();
    this.#bufferedBytes -= whole;
    return { type, payload: bytes.subarray(FRAME_HEADER_BYTES, whole) };
  }

  /**
   * Lets the caller read a large frame in pieces, which avoids copying its chunks into one buffer. Returns the received
   * part of an incomplete frame, if the frame has the given `type` and at least `leastBytes` of its payload have
   * arrived. The caller must read the remaining payload with the method `rest` before the next frame.
   */
  nextPartial(type: number, leastBytes: number): { readonly payload: Buffer; readonly leftBytes: number } | undefined {
    if (this.#bufferedBytes < FRAME_HEADER_BYTES + leastBytes) return undefined;
    const bytes = this.#first(FRAME_HEADER_BYTES + leastBytes);
    const length = bytes.readUInt32LE(0);
    if (bytes[4] !== type || length > this.maxPayloadBytes || FRAME_HEADER_BYTES + length <= this.#bufferedBytes) {
      return undefined;
    }
    this.#chunks.shift();
    this.#bufferedBytes -= bytes.length;
    const payload = bytes.subarray(FRAME_HEADER_BYTES);
    return { payload, leftBytes: length - payload.length };
  }

  /**
   * Returns up to `maxBytes` more bytes of the frame whose beginning `nextPartial` returned, without copying them.
   * Returns undefined if no more bytes have arrived.
   */
  rest(maxBytes: number): Buffer | undefined {
    const first = this.#chunks[0];
    if (first === undefined) return undefined;
    const bytes = first.subarray(0, maxBytes);
    if (bytes.length === first.length) this.#chunks.shift();
    else this.#chunks[0] = first.subarray(bytes.length);
    this.#bufferedBytes -= bytes.length;
    return bytes;
  }

  /**
   * Returns the first buffered chunk of the stream. If that chunk is shorter than `bytes`, first concatenates all
   * buffered chunks into one.
   */
  #first(bytes: number): Buffer {
    const first = this.#chunks[0];
    if (first !== undefined && first.length >= bytes) return first;
    const joined = Buffer.concat(this.#chunks);
    if (this.#ownsChunks) for (const chunk of this.#chunks) freeIfUnshared(chunk);
    this.#chunks = [joined];
    return joined;
  }
}
