/**
 * Splits the data of `COPY ... FROM STDIN` by shard key while it streams. Every shard runs the client's own statement,
 * so rows are forwarded byte for byte, and headers and trailers go to all shards. Data that an unsharded Postgres would
 * reject is rejected either here or by a shard. The encoding of the client and of the database must be UTF-8.
 */
import type { BucketRange } from '../../api/shards/layout.ts';
import type { KeyType } from '../keys.ts';
import { Rejection } from '../rejection.ts';
import { Batch, checkRowSize, ROW_BYTES_MAX, type RowReader } from './batch.ts';
import type { CopyFormat } from './format.ts';
import { KeyShards } from './key-shards.ts';
import { LineReader } from './lines.ts';
import { TupleReader } from './tuples.ts';

const EMPTY = Buffer.alloc(0);
const RETAINED_BYTES_MAX = 1024 * 1024;

/** Splits one COPY stream by shard. An instance cannot be used after it has thrown a `Rejection`. */
export class CopySplitter {
  readonly #reader: RowReader;
  readonly #batch: Batch;
  /** The COPY data that is not routed yet. It starts with a row that has only partly arrived. */
  #pending: Buffer = EMPTY;
  #pendingBytes = 0;

  /** `shards` has each shard's bucket range. The ranges must be contiguous and in order. */
  constructor(format: CopyFormat, keyType: KeyType, shards: readonly BucketRange[]) {
    const keys = new KeyShards(keyType, format.kind === 'binary', shards);
    this.#reader = format.kind === 'binary' ? new TupleReader(format, keys) : new LineReader(format, keys);
    this.#batch = new Batch(shards.length);
  }

  /**
   * Takes a CopyData payload, which may be cut anywhere, and returns the bytes to send to each shard now (possibly
   * none). Neither the result nor the splitter keeps a reference to `chunk`. Throws `Rejection`.
   */
  push(chunk: Buffer): Buffer[] {
    return this.#split(chunk, false);
  }

  /**
   * Call when the client sends CopyDone. Returns the bytes that remain to be sent to each shard. Throws `Rejection` if
   * those last bytes cannot be routed.
   */
  end(): Buffer[] {
    return this.#split(EMPTY, true);
  }

  #split(chunk: Buffer, isLast: boolean): Buffer[] {
    let data = chunk;
    if (this.#pendingBytes > 0) {
      this.#append(chunk);
      data = this.#pending.subarray(0, this.#pendingBytes);
    }
    const used = this.#read(data, isLast);
    const outputs = this.#batch.take(data);
    if (used > 0 || data === chunk) {
      if (this.#pending.length > RETAINED_BYTES_MAX) this.#pending = EMPTY;
      this.#pendingBytes = 0;
      if (used < data.length) this.#append(data.subarray(used));
    }
    return outputs;
  }

  #read(data: Buffer, isLast: boolean): number {
    try {
      const used = this.#reader.read(data, isLast, this.#batch);
      checkRowSize(data.length - used);
      return used;
    } catch (error) {
      if (!(error instanceof Rejection)) throw error;
      throw new Rejection(error.code, `COPY, line ${this.#reader.line}: ${error.message}`);
    }
  }

  #append(bytes: Buffer): void {
    const needed = this.#pendingBytes + bytes.length;
    if (needed > this.#pending.length) {
      const larger = Buffer.allocUnsafe(Math.max(needed, Math.min(2 * needed, ROW_BYTES_MAX + RETAINED_BYTES_MAX)));
      this.#pending.copy(larger, 0, 0, this.#pendingBytes);
      this.#pending = larger;
    }
    this.#pendingBytes += bytes.copy(this.#pending, this.#pendingBytes);
  }
}
