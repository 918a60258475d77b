/**
 * Extracts frames (frames.ts) from a stream of bulk data, by copying each payload into memory that the caller provides.
 * The caller can thus reuse both the socket's buffer and the payloads. Allocating them for each read and each frame
 * causes page faults and a full garbage collection every few dozen megabytes.
 */
import { checkFrameLength, type Frame, FRAME_HEADER_BYTES } from './frames.ts';

export class FrameAssembler {
  readonly #allocate: (sizeBytes: number) => Buffer;
  readonly #header = Buffer.alloc(FRAME_HEADER_BYTES);
  /** The payload that is arriving, or undefined while the header is. */
  #payload: Buffer | undefined;
  #filledBytes = 0;
  #chunk: Buffer = Buffer.alloc(0);
  #at = 0;

  constructor(allocate: (sizeBytes: number) => Buffer) {
    this.#allocate = allocate;
  }

  /** The caller may overwrite `chunk`, or push another, once `next` has returned undefined. */
  push(chunk: Buffer): void {
    this.#chunk = chunk;
    this.#at = 0;
  }

  /** Returns the next complete frame, or undefined if more bytes are needed. */
  next(): Frame | undefined {
    if (this.#payload === undefined) {
      if (!this.#fill(this.#header)) return undefined;
      const length = this.#header.readUInt32LE(0);
      checkFrameLength(this.#header[4]!, length);
      this.#payload = this.#allocate(length);
    }
    const payload = this.#payload;
    if (!this.#fill(payload)) return undefined;
    this.#payload = undefined;
    return { type: this.#header[4]!, payload };
  }

  /** Returns true if `target` is complete. */
  #fill(target: Buffer): boolean {
    const count = this.#chunk.copy(target, this.#filledBytes, this.#at);
    this.#at += count;
    this.#filledBytes += count;
    if (this.#filledBytes < target.length) return false;
    this.#filledBytes = 0;
    return true;
  }
}
