/**
 * Buffers the part of a long SQL script that is being parsed. The part is available as bytes, and as latin1 text with
 * one character per byte.
 */

const READ_SIZE_MIN = 1 << 16;

export class ScriptText {
  readonly #chunks: AsyncIterator<Buffer>;
  bytes: Buffer = Buffer.alloc(0);
  #text: string | undefined;
  /** True once `bytes` extends to the end of the script. */
  isWhole = false;
  /** The line number of the first byte in `bytes`. */
  line = 1;

  constructor(chunks: AsyncIterable<Buffer>) {
    this.#chunks = chunks[Symbol.asyncIterator]();
  }

  get text(): string {
    return (this.#text ??= this.bytes.toString('latin1'));
  }

  drop(length: number): void {
    for (let at = this.bytes.indexOf(10); at >= 0 && at < length; at = this.bytes.indexOf(10, at + 1)) this.line++;
    this.bytes = this.bytes.subarray(length);
    this.#text = this.#text?.slice(length);
  }

  /** Doubles the buffer, so that reading a long statement takes linear rather than quadratic time. */
  async more(): Promise<void> {
    const parts = [this.bytes];
    for (let wanted = Math.max(this.bytes.length, READ_SIZE_MIN); wanted > 0 && !this.isWhole;) {
      const { value, done } = await this.#chunks.next();
      if (done === true) {
        this.isWhole = true;
      } else {
        parts.push(value);
        wanted -= value.length;
      }
    }
    if (parts.length === 1) return;
    this.bytes = Buffer.concat(parts);
    this.#text = undefined;
  }

  /** Stops the source, such as a pg_dump that holds locks. Does not wait, because a read of it can still be pending. */
  [Symbol.dispose](): void {
    this.#chunks.return?.().catch(() => {});
  }
}
