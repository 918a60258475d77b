/**
 * Splits a stream's chunks into typed messages (u8 type, then a u32 length that includes itself). Messages of a *bulk*
 * type, such as rows and COPY data, are never reassembled. Consecutive bulk messages in one chunk form one piece, and a
 * bulk message that spans chunks is returned in several pieces.
 */
import { ProtocolError } from '../../postgres/wire.ts';
import { SessionError } from './session-error.ts';

const HEADER_BYTES = 5;
/** Postgres' own limit for a large message (PQ_LARGE_MESSAGE_LIMIT), plus the type byte. */
const MAX_MESSAGE_BYTES = 0x3fffffff + 1;
/**
 * The size limit for a message that must be buffered whole. Buffering takes several copies, in a process that all
 * projects share.
 */
const HELD_BYTES_MAX = 256 * 1024 * 1024;
const COPIED_BYTES_MAX = 64 * 1024;
const NO_BYTES = Buffer.alloc(0);

export class MessageSplitter {
  readonly #bulkTypes: readonly [number, number?];
  #chunk: Buffer = NO_BYTES;
  #at = 0;
  /** The buffered input chunks after the one being parsed, and their total size. */
  #later: Buffer[] = [];
  #laterBytes = 0;
  /** The remaining bytes of the row or COPY data message that is being passed on in pieces. */
  #bulkLeft = 0;
  #bulkLeftBefore = 0;
  /**
   * The message, or part of a message, that was parsed last: its type, its input chunk, and its range in that chunk.
   */
  type = 0;
  chunk: Buffer = NO_BYTES;
  from = 0;
  to = 0;

  constructor(bulkTypes: readonly [number, number?]) {
    this.#bulkTypes = bulkTypes;
  }

  get bufferedBytes(): number {
    return this.#chunk.length - this.#at + this.#laterBytes;
  }

  /** True if the bytes returned last ended in the middle of a protocol message. */
  get isInsideMessage(): boolean {
    return this.#bulkLeft > 0;
  }

  push(chunk: Buffer): void {
    if (this.#at === this.#chunk.length && this.#later.length === 0) {
      this.#chunk = chunk;
      this.#at = 0;
    } else {
      this.#later.push(copyOf(chunk));
      this.#laterBytes += chunk.length;
    }
  }

  /** Discards all buffered input. */
  clear(): void {
    this.#chunk = this.chunk = NO_BYTES;
    this.#at = 0;
    this.#later = [];
    this.#laterBytes = 0;
    this.#bulkLeft = 0;
  }

  /** Puts whole messages back at the front of the input, so that `next` returns them again. */
  putBack(bytes: Buffer): void {
    const rest = this.#chunk.subarray(this.#at);
    if (rest.length > COPIED_BYTES_MAX) {
      this.#later.unshift(rest);
      this.#laterBytes += rest.length;
    }
    this.#chunk = rest.length > COPIED_BYTES_MAX ? bytes : Buffer.concat([bytes, rest]);
    this.chunk = NO_BYTES;
    this.#at = 0;
  }

  /**
   * Undoes the last read, so that the next read returns the same protocol message, or the same part of a message,
   * again.
   */
  unread(): void {
    this.#at = this.from;
    this.#bulkLeft = this.#bulkLeftBefore;
  }

  /** The bytes of the protocol message, or part of a message, that was parsed last. */
  get bytes(): Buffer {
    const { chunk, from, to } = this;
    return from === 0 && to === chunk.length ? chunk : chunk.subarray(from, to);
  }

  next(): Buffer | undefined {
    return this.find() ? this.bytes : undefined;
  }

  /**
   * Finds the next protocol message. For rows and COPY data, it may find several messages or part of one. Returns false
   * if more input is needed. Throws ProtocolError for an invalid length.
   */
  find(): boolean {
    this.#bulkLeftBefore = this.#bulkLeft;
    if (this.#find()) return true;
    this.#keepRest();
    this.chunk = NO_BYTES;
    return false;
  }

  /** Copies the unread rest of the chunk, so that it does not keep a large shared buffer alive. */
  #keepRest(): void {
    if (this.#at === 0 && this.#chunk.length === this.#chunk.buffer.byteLength) return;
    this.#chunk = this.#at === this.#chunk.length ? NO_BYTES : copyOf(this.#chunk.subarray(this.#at));
    this.#at = 0;
  }

  #find(): boolean {
    if (this.#bulkLeft > 0) {
      if (!this.#has(1)) return false;
      const bytes = Math.min(this.#bulkLeft, this.#chunk.length - this.#at);
      this.#bulkLeft -= bytes;
      return this.#take(this.#at + bytes);
    }
    if (!this.#has(HEADER_BYTES)) return false;
    const type = this.#chunk[this.#at]!;
    const bytes = messageBytes(this.#chunk, this.#at);
    this.type = type;
    if (type !== this.#bulkTypes[0] && type !== this.#bulkTypes[1]) {
      if (bytes > HELD_BYTES_MAX) throw tooLong(bytes);
      return this.#has(bytes) && this.#take(this.#at + bytes);
    }
    const chunk = this.#chunk;
    let end = this.#at + bytes;
    while (end + HEADER_BYTES <= chunk.length && chunk[end] === type) end += messageBytes(chunk, end);
    this.#bulkLeft = Math.max(0, end - chunk.length);
    return this.#take(Math.min(end, chunk.length));
  }

  /**
   * Returns true if at least `bytes` unread bytes are buffered. In that case, it also joins input chunks as needed to
   * make those bytes contiguous.
   */
  #has(bytes: number): boolean {
    const here = this.#chunk.length - this.#at;
    if (here >= bytes) return true;
    if (here + this.#laterBytes < bytes) return false;
    this.#chunk = this.#join(bytes);
    this.#at = 0;
    return true;
  }

  /** Joins the rest of the current chunk with enough later chunks to have at least `bytes` bytes. */
  #join(bytes: number): Buffer {
    const parts = [this.#chunk.subarray(this.#at)];
    let length = parts[0]!.length;
    let count = 0;
    while (length < bytes) {
      const part = this.#later[count++]!;
      parts.push(part);
      length += part.length;
      this.#laterBytes -= part.length;
    }
    this.#later = this.#later.slice(count);
    return parts[0]!.length === 0 && count === 1 ? parts[1]! : Buffer.concat(parts, length);
  }

  #take(to: number): true {
    this.chunk = this.#chunk;
    this.from = this.#at;
    this.to = this.#at = to;
    return true;
  }
}

/** Copies the bytes into their own allocation, outside Node's buffer pool. */
function copyOf(bytes: Buffer): Buffer {
  const copy = Buffer.allocUnsafeSlow(bytes.length);
  bytes.copy(copy);
  return copy;
}

function tooLong(bytes: number): SessionError {
  const limit = `${HELD_BYTES_MAX / 1024 / 1024} MiB`;
  return new SessionError('54000', `a message of ${bytes} bytes exceeds the pool's limit of ${limit}`, {
    hint: 'Use COPY, or a direct connection.',
  });
}

function messageBytes(chunk: Buffer, at: number): number {
  const bytes = 1 + chunk.readUInt32BE(at + 1);
  if (bytes < HEADER_BYTES || bytes > MAX_MESSAGE_BYTES) {
    throw new ProtocolError(`invalid length ${bytes - 1} for message type 0x${chunk[at]!.toString(16)}`);
  }
  return bytes;
}
