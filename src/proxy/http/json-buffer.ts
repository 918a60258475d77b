/**
 * A growable JSON output buffer with a size limit. UTF-8 from Postgres is copied into the response as bytes, without
 * being decoded to strings.
 */
import { tooLarge } from './sql-error.ts';

const FIRST_BYTES = 4096;
const QUOTE = 0x22;
const BACKSLASH = 0x5c;
const FIRST_PRINTABLE = 0x20;
/**
 * The JSON escapes of the control characters. All use the form \u00XX, because short forms such as \n exist for only a
 * few.
 */
const ESCAPES = Array.from({ length: FIRST_PRINTABLE }, (_, byte) => `\\u${byte.toString(16).padStart(4, '0')}`);
const LONGEST_ESCAPE = 6;
/**
 * A long value is JSON-escaped in pieces of this size. The output buffer then needs worst-case space for only one
 * piece, rather than for the whole value.
 */
const PIECE_BYTES = 16 * 1024;
/** Byte ranges of at least this length are copied with a native call, which is then faster than a JavaScript loop. */
const LONG_RUN_BYTES = 48;

export class JsonBuffer {
  readonly #maxBytes: number;
  #bytes = Buffer.allocUnsafe(FIRST_BYTES);
  #length = 0;

  /** Creates a JSON output buffer that throws a SqlError if more than `maxBytes` bytes are written to it. */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  /** Returns all bytes that were written. Nothing may be written afterwards. */
  finish(): Buffer {
    if (this.#length > this.#maxBytes) throw tooLarge('response', this.#maxBytes);
    return this.#bytes.subarray(0, this.#length);
  }

  /** Appends text that is already valid JSON. */
  raw(json: string): void {
    this.#reserve(3 * json.length);
    this.#length += this.#bytes.write(json, this.#length, 'utf8');
  }

  /** Appends the UTF-8 bytes of `source` from `start` to `end` as a JSON string. */
  string(source: Buffer, start: number, end: number): void {
    this.#byte(QUOTE);
    for (let at = start; at < end; at += PIECE_BYTES) this.#escape(source, at, Math.min(end, at + PIECE_BYTES));
    this.#byte(QUOTE);
  }

  #byte(value: number): void {
    this.#reserve(1);
    this.#bytes[this.#length++] = value;
  }

  #escape(source: Buffer, start: number, end: number): void {
    this.#reserve(LONGEST_ESCAPE * (end - start));
    const bytes = this.#bytes;
    let length = this.#length;
    let from = start;
    while (from < end) {
      let to = from;
      while (to < end && isPlain(source[to]!)) to++;
      if (to - from >= LONG_RUN_BYTES) {
        length += source.copy(bytes, length, from, to);
        from = to;
      } else {
        while (from < to) bytes[length++] = source[from++]!;
      }
      if (from === end) break;
      const byte = source[from++]!;
      if (byte < FIRST_PRINTABLE) {
        length += bytes.write(ESCAPES[byte]!, length, 'latin1');
      } else {
        bytes[length++] = BACKSLASH;
        bytes[length++] = byte;
      }
    }
    this.#length = length;
  }

  #reserve(count: number): void {
    const needed = this.#length + count;
    if (needed <= this.#bytes.length) return;
    if (this.#length > this.#maxBytes) throw tooLarge('response', this.#maxBytes);
    const larger = Buffer.allocUnsafe(Math.max(needed, 2 * this.#bytes.length));
    this.#bytes.copy(larger, 0, 0, this.#length);
    this.#bytes = larger;
  }
}

function isPlain(byte: number): boolean {
  return byte >= FIRST_PRINTABLE && byte !== QUOTE && byte !== BACKSLASH;
}
