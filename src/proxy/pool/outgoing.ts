/**
 * Collects the output for a stream during one event loop turn, and sends it in one write. Messages that were adjacent
 * in an incoming chunk are forwarded as one slice of it.
 */
import type { Connection } from '../native/connections.ts';

/** Output up to this size is concatenated, which is cheaper than a write with several buffers. */
const COPIED_BYTES_MAX = 32 * 1024;

export class Outgoing {
  /** The buffers that are waiting to be written, except the last one, which is `#chunk`. */
  #parts: Buffer[] = [];
  #bytes = 0;
  /**
   * The most recently added buffer that is waiting to be written. Only its bytes from `#from` to `#to` will be written.
   * If the next output directly follows them in the same buffer, `#to` is advanced instead of adding a buffer.
   */
  #chunk: Buffer | undefined;
  #from = 0;
  #to = 0;

  get isEmpty(): boolean {
    return this.#chunk === undefined;
  }

  get size(): number {
    return this.#bytes;
  }

  clear(): void {
    this.#parts = [];
    this.#bytes = 0;
    this.#chunk = undefined;
  }

  add(chunk: Buffer, from = 0, to = chunk.length): void {
    this.#bytes += to - from;
    if (chunk === this.#chunk && from === this.#to) {
      this.#to = to;
      return;
    }
    if (this.#chunk !== undefined) this.#parts.push(this.#last(this.#chunk));
    this.#chunk = chunk;
    this.#from = from;
    this.#to = to;
  }

  /** Writes the pending output. Returns false if the caller should wait for 'drain'. */
  flush(stream: Connection): boolean {
    if (this.#chunk === undefined) return true;
    const last = this.#last(this.#chunk);
    const parts = this.#parts;
    const bytes = this.#bytes;
    this.#chunk = undefined;
    this.#bytes = 0;
    if (parts.length > 0) this.#parts = [];
    if (stream.destroyed || stream.writableEnded) return true;
    if (parts.length === 0) return stream.write(last);
    parts.push(last);
    if (bytes <= COPIED_BYTES_MAX) return stream.write(Buffer.concat(parts, bytes));
    stream.cork();
    let isFree = true;
    for (const part of parts) isFree = stream.write(part);
    stream.uncork();
    return isFree;
  }

  #last(chunk: Buffer): Buffer {
    return this.#from === 0 && this.#to === chunk.length ? chunk : chunk.subarray(this.#from, this.#to);
  }
}
