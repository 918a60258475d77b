/** Reads a script or standard input: line by line for statements, and in chunks for inline COPY data. */

/** The statement being typed interactively: its prompt, and a way to discard it. */
export interface Draft {
  readonly prompt: string;
  readonly clear: () => void;
}

export interface SourceLines {
  /** The 1-based number of the last line returned. */
  readonly lineNumber: number;
  /** Returns the next line without its newline, or undefined at the end of the input. */
  next(draft: Draft): Promise<string | undefined>;
  /**
   * Yields COPY data up to a `\.` line, which is consumed, or to the end of the input. Binary data always extends to
   * the end of the input.
   */
  copyData(isBinary: boolean): AsyncIterable<Buffer>;
  /** Handles Ctrl-C by discarding the line being typed. Returns false if no line is being typed. */
  interrupt(): boolean;
  close(): void;
}

const NEWLINE = 0x0a;
const END_OF_DATA = Buffer.from('\\.');
const BYTE_ORDER_MARK = '\ufeff';

export class StreamLines implements SourceLines {
  lineNumber = 0;
  readonly #chunks: AsyncIterator<Buffer | string>;
  #rest: Buffer = Buffer.alloc(0);
  #isAtEnd = false;

  constructor(source: AsyncIterable<Buffer | string>) {
    this.#chunks = source[Symbol.asyncIterator]();
  }

  interrupt(): boolean {
    return false;
  }

  /** Stops reading, so that a writer that keeps the stream open does not prevent this process from exiting. */
  close(): void {
    void this.#chunks.return?.();
  }

  async next(): Promise<string | undefined> {
    for (let from = 0; ;) {
      const end = this.#rest.indexOf(NEWLINE, from);
      if (end >= 0) return this.#line(this.#take(end + 1).subarray(0, end));
      from = this.#rest.length;
      if (!(await this.#fill())) return from === 0 ? undefined : this.#line(this.#take(from));
    }
  }

  async *copyData(isBinary: boolean): AsyncGenerator<Buffer> {
    for (;;) {
      const end = isBinary ? -1 : this.#endOfData();
      if (end >= 0) {
        if (end > 0) yield this.#takeCounted(end);
        await this.next();
        return;
      }
      // Hold back an incomplete line, which may turn out to be the `\.` terminator.
      const length = isBinary ? this.#rest.length : this.#rest.lastIndexOf(NEWLINE) + 1;
      if (length > 0) yield this.#takeCounted(length);
      if (await this.#fill()) continue;
      if (this.#rest.length > 0 && !this.#rest.equals(END_OF_DATA)) yield this.#takeCounted(this.#rest.length);
      return;
    }
  }

  /** Returns the offset of the `\.` line that ends COPY data, or -1 if it is not in the buffer. */
  #endOfData(): number {
    for (let from = 0; ;) {
      const at = this.#rest.indexOf(END_OF_DATA, from);
      if (at < 0) return -1;
      const after = this.#rest.subarray(at + 2, at + 4).toString('latin1');
      if ((at === 0 || this.#rest[at - 1] === NEWLINE) && /^\r?\n/.test(after)) return at;
      from = at + 2;
    }
  }

  #line(bytes: Buffer): string {
    this.lineNumber++;
    const text = bytes.toString().replace(/\r$/, '');
    return this.lineNumber === 1 && text.startsWith(BYTE_ORDER_MARK) ? text.slice(1) : text;
  }

  #takeCounted(length: number): Buffer {
    const data = this.#take(length);
    for (let at = data.indexOf(NEWLINE); at >= 0; at = data.indexOf(NEWLINE, at + 1)) this.lineNumber++;
    return data;
  }

  #take(length: number): Buffer {
    const taken = this.#rest.subarray(0, length);
    this.#rest = this.#rest.subarray(length);
    return taken;
  }

  async #fill(): Promise<boolean> {
    if (this.#isAtEnd) return false;
    const { done, value } = await this.#chunks.next();
    if (done === true) {
      this.#isAtEnd = true;
      return false;
    }
    const chunk = typeof value === 'string' ? Buffer.from(value) : value;
    this.#rest = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk]);
    return true;
  }
}
