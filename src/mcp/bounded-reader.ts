/**
 * Splits what Postgres sends into messages (postgres/wire.ts), in constant memory. A row or a message can have a
 * gigabyte, so the reader keeps only the beginning of each value and skips the rest as it arrives.
 *
 *   DataRow ('D')    u16 count, then for each value: i32 length (-1 for NULL), bytes
 *   CopyData ('d')   the bytes of one row
 */
import { StringDecoder } from 'node:string_decoder';
import { ProtocolError } from '../postgres/wire.ts';
import type { CutValue } from './replies.ts';

/** A value in Postgres' text format, or SQL NULL. */
export type Value = string | null | CutValue;

export interface MessageSink {
  /** If false, the reader skips the next row, and calls `skippedRow` instead of `row`. */
  readonly wantsRow: boolean;
  row(values: readonly Value[]): void;
  skippedRow(): void;
  /** Receives every message that is not a row. The payload is truncated to `MESSAGE_BYTES_MAX`. */
  message(type: string, payload: Buffer): void;
}

const VALUE_BYTES_MAX = 8 * 1024;
/** How many bytes of one row's values are kept. Beyond that, each further value is truncated to `VALUE_BYTES_MIN`. */
const ROW_BYTES_MAX = 16 * 1024;
const VALUE_BYTES_MIN = 64;
/** Enough for the largest RowDescription: 1,664 columns of 82 bytes. */
const MESSAGE_BYTES_MAX = 160 * 1024;
const HEADER_BYTES = 5;
const DATA_ROW = 0x44;
const COPY_DATA = 0x64;

/** A step of the parser. It yields when it needs the next chunk. */
type Reading<T> = Generator<undefined, T>;

export class BoundedReader {
  readonly #sink: MessageSink;
  readonly #parser = this.#messages();
  #chunk: Buffer = Buffer.alloc(0);
  #at = 0;

  constructor(sink: MessageSink) {
    this.#sink = sink;
  }

  /** Passes the messages that `chunk` completes to the sink. Throws a `ProtocolError` for an invalid length. */
  push(chunk: Buffer): void {
    this.#chunk = chunk;
    this.#at = 0;
    this.#parser.next();
  }

  *#messages(): Reading<never> {
    const sink = this.#sink;
    for (;;) {
      if (!sink.wantsRow) this.#skipWholeRows();
      const header = yield* this.#read(HEADER_BYTES);
      const [type, length] = [header[0]!, header.readInt32BE(1) - 4];
      if (length < 0) throw new ProtocolError(`message 0x${type.toString(16)} has an invalid length`);
      if (type !== DATA_ROW && type !== COPY_DATA) {
        sink.message(String.fromCharCode(type), yield* this.#read(length, MESSAGE_BYTES_MAX));
      } else if (sink.wantsRow) {
        sink.row(type === DATA_ROW ? yield* this.#row() : [yield* this.#value(length, VALUE_BYTES_MAX)]);
      } else {
        yield* this.#read(length, 0);
        sink.skippedRow();
      }
    }
  }

  /** Skips the rows that are entirely in the chunk without allocating anything, because there can be millions. */
  #skipWholeRows(): void {
    const chunk = this.#chunk;
    while (this.#at + HEADER_BYTES <= chunk.length && (chunk[this.#at] === DATA_ROW || chunk[this.#at] === COPY_DATA)) {
      const end = this.#at + 1 + chunk.readUInt32BE(this.#at + 1);
      if (end > chunk.length) return;
      this.#at = end;
      this.#sink.skippedRow();
    }
  }

  *#row(): Reading<Value[]> {
    const values: Value[] = [];
    let leftBytes = ROW_BYTES_MAX;
    for (let count = (yield* this.#read(2)).readUInt16BE(); count > 0; count--) {
      const length = (yield* this.#read(4)).readInt32BE();
      const keptBytes = Math.max(VALUE_BYTES_MIN, Math.min(VALUE_BYTES_MAX, leftBytes));
      values.push(length < 0 ? null : yield* this.#value(length, keptBytes));
      leftBytes -= Math.min(Math.max(length, 0), keptBytes);
    }
    return values;
  }

  *#value(length: number, keptBytes: number): Reading<Value> {
    const bytes = yield* this.#read(length, keptBytes);
    // Decode a truncated value with StringDecoder, which drops an incomplete character at the end.
    return length <= keptBytes ? bytes.toString() : { truncated_value: new StringDecoder().write(bytes) };
  }

  /** Consumes `length` bytes, and returns the first `keptBytes` of them. */
  *#read(length: number, keptBytes = length): Reading<Buffer> {
    const kept = Buffer.allocUnsafe(Math.min(length, keptBytes));
    for (let done = 0; done < length;) {
      while (this.#at === this.#chunk.length) yield;
      const count = Math.min(length - done, this.#chunk.length - this.#at);
      if (done < kept.length) this.#chunk.copy(kept, done, this.#at, this.#at + count);
      this.#at += count;
      done += count;
    }
    return kept;
  }
}
