/** Collects the destinations of consecutive rows, and then copies the rows into one buffer for each shard. */
import { Rejection } from '../rejection.ts';

export const ALL_SHARDS = -1;
/**
 * The shard that gets the COPY rows whose shard key is missing or NULL. Postgres on that shard then reports the error.
 */
export const FIRST_SHARD = 0;
export const ROW_BYTES_MAX = 256 * 1024 * 1024;

/** Splits COPY data into rows. Each implementation handles one kind of COPY format. */
export interface RowReader {
  /** The number of the current line, as Postgres counts it. */
  readonly line: number;
  /**
   * Adds each complete COPY row in `data` to `batch`, which sorts rows by shard. Returns the number of bytes consumed.
   * The next call's data must begin with the unconsumed bytes.
   */
  read(data: Buffer, isLast: boolean, batch: Batch): number;
}

export function checkRowSize(sizeBytes: number): void {
  if (sizeBytes > ROW_BYTES_MAX) throw new Rejection('ST-S012', `a row has more than ${ROW_BYTES_MAX} bytes`);
}

const EMPTY = Buffer.alloc(0);

export class Batch {
  readonly #sizes: number[];
  /**
   * The destination of each run of consecutive COPY rows that go to the same shard. A run is stored as two numbers: its
   * shard index and its end offset. The first run begins at offset 0.
   */
  readonly #runs: number[] = [];
  #length = 0;
  #end = 0;

  constructor(shardCount: number) {
    this.#sizes = Array.from({ length: shardCount }, () => 0);
  }

  /** Adds a row that starts where the previous row ended, and ends at `end`. */
  add(shard: number, end: number): void {
    const sizeBytes = end - this.#end;
    checkRowSize(sizeBytes);
    if (shard !== ALL_SHARDS) this.#sizes[shard]! += sizeBytes;
    else for (let each = 0; each < this.#sizes.length; each++) this.#sizes[each]! += sizeBytes;
    if (this.#length === 0 || this.#runs[this.#length - 2] !== shard) {
      this.#runs[this.#length] = shard;
      this.#length += 2;
    }
    this.#runs[this.#length - 1] = this.#end = end;
  }

  /**
   * Returns the collected COPY rows as one buffer per shard, and starts a new, empty collection. The result shares no
   * memory with `data`.
   */
  take(data: Buffer): Buffer[] {
    const outputs = this.#sizes.map((size) => (size === 0 ? EMPTY : Buffer.allocUnsafe(size)));
    const offsets = this.#sizes.fill(0);
    for (let run = 0, start = 0; run < this.#length; run += 2) {
      const shard = this.#runs[run]!;
      const end = this.#runs[run + 1]!;
      const last = shard === ALL_SHARDS ? outputs.length - 1 : shard;
      for (let each = Math.max(shard, 0); each <= last; each++) {
        offsets[each]! += data.copy(outputs[each]!, offsets[each], start, end);
      }
      start = end;
    }
    this.#sizes.fill(0);
    this.#length = this.#end = 0;
    return outputs;
  }
}
