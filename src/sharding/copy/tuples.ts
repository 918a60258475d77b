/**
 * The rows of the binary format. Numbers are big-endian.
 *
 *   header   signature (11 bytes), flags (int32), length of the extension (int32), extension
 *   tuple    number of fields (int16), and for each field its length (int32, -1 for NULL) and its bytes
 *   trailer  -1 (int16), optional
 */
import { Rejection } from '../rejection.ts';
import { ALL_SHARDS, type Batch, checkRowSize, FIRST_SHARD, type RowReader } from './batch.ts';
import type { CopyFormat } from './format.ts';
import type { KeyShards } from './key-shards.ts';

const SIGNATURE = Buffer.from('PGCOPY\n\xff\r\n\0', 'latin1');
const HEADER_BYTES = 19;

export class TupleReader implements RowReader {
  line = 1;
  readonly #format: CopyFormat;
  readonly #shards: KeyShards;
  #part: 'header' | 'tuples' | 'end' = 'header';
  /**
   * Scan state of a binary COPY tuple that has only partly arrived: the next field's index, and the offsets of the
   * length words of that field and of the shard key.
   */
  #field = 0;
  #fieldOffset = 2;
  #keyOffset = 0;

  constructor(format: CopyFormat, shards: KeyShards) {
    this.#format = format;
    this.#shards = shards;
  }

  read(data: Buffer, isLast: boolean, batch: Batch): number {
    let start = 0;
    while (start < data.length) {
      if (this.#part === 'end') throw malformed('data follows the trailer');
      const end = this.#part === 'header' ? this.#readHeader(data, batch) : this.#readTuple(data, start, batch);
      if (end < 0) break;
      start = end;
    }
    if (!isLast) return start;
    // The input has ended. If a header or row is incomplete, forward its bytes anyway, so that Postgres decides whether
    // that is an error.
    batch.add(this.#part === 'header' ? ALL_SHARDS : FIRST_SHARD, data.length);
    return data.length;
  }

  /**
   * Reads the header of COPY's binary format. Returns the offset at which the header ends, or -1 if more data is
   * needed.
   */
  #readHeader(data: Buffer, batch: Batch): number {
    if (data.length < HEADER_BYTES) return -1;
    const end = HEADER_BYTES + data.readInt32BE(HEADER_BYTES - 4);
    if (end < HEADER_BYTES || !SIGNATURE.equals(data.subarray(0, SIGNATURE.length))) {
      throw malformed('the header is invalid');
    }
    if (end > data.length) return -1;
    batch.add(ALL_SHARDS, end);
    this.#part = 'tuples';
    return end;
  }

  #readTuple(data: Buffer, start: number, batch: Batch): number {
    const { columnCount, keyIndex } = this.#format;
    if (start + 2 > data.length) return -1;
    const count = data.readInt16BE(start);
    if (count === -1) {
      batch.add(ALL_SHARDS, start + 2);
      this.#part = 'end';
      return start + 2;
    }
    if (count !== columnCount) throw malformed(`a row has ${count} fields instead of ${columnCount}`);
    let at = start + this.#fieldOffset;
    let field = this.#field;
    for (; field < count && at + 4 <= data.length; field++) {
      const length = data.readInt32BE(at);
      if (length < -1) throw malformed(`a field has the length ${length}`);
      if (field === keyIndex) this.#keyOffset = at - start;
      at += 4 + Math.max(length, 0);
    }
    if (field < count || at > data.length) {
      checkRowSize(at - start);
      this.#field = field;
      this.#fieldOffset = at - start;
      return -1;
    }
    const key = start + this.#keyOffset + 4;
    const keyLength = data.readInt32BE(key - 4);
    batch.add(keyLength < 0 ? FIRST_SHARD : this.#shards.shardOf(data, key, key + keyLength), at);
    this.#field = 0;
    this.#fieldOffset = 2;
    this.line++;
    return at;
  }
}

function malformed(problem: string): Rejection {
  return new Rejection('ST-S013', `in the binary data, ${problem}`);
}
