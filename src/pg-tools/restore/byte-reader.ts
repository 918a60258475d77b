/** Reads exact numbers of bytes from a stream of chunks. */
import { CliError } from '../../base/cli-error.ts';

export class ByteReader {
  readonly #chunks: AsyncIterator<Buffer>;
  #bytes: Buffer = Buffer.alloc(0);

  constructor(chunks: AsyncIterable<Buffer>) {
    this.#chunks = chunks[Symbol.asyncIterator]();
  }

  async read(size: number): Promise<Buffer> {
    if (this.#bytes.length < size) await this.#fill(size);
    const bytes = this.#bytes.subarray(0, size);
    this.#bytes = this.#bytes.subarray(size);
    return bytes;
  }

  /** Yields the next `size` bytes as they arrive, without buffering all of them. */
  async *readPieces(size: number): AsyncGenerator<Buffer> {
    for (let left = size; left > 0;) {
      if (this.#bytes.length === 0) await this.#fill(1);
      const piece = await this.read(Math.min(left, this.#bytes.length));
      left -= piece.length;
      yield piece;
    }
  }

  async #fill(size: number): Promise<void> {
    const parts = [this.#bytes];
    for (let length = this.#bytes.length; length < size;) {
      const { value, done } = await this.#chunks.next();
      if (done === true) throw new CliError('the dump is incomplete: unexpected end of file');
      parts.push(value);
      length += value.length;
    }
    this.#bytes = Buffer.concat(parts);
  }
}
