/**
 * Translates the OIDs inside binary values while rows stream from a shard. Lengths never change, so the bytes are
 * rewritten in place. Numbers are big-endian int32 unless noted. An *item* is a length, -1 for NULL, and that many
 * bytes (`array_send`, `record_send`, `range_send` and `multirange_send` in Postgres).
 *
 *   row          message type (1 byte), message length, column count (int16), items
 *   array        dimension count, flags, element OID, 8 bytes for each dimension, items
 *   record       field count, and for each field its OID and an item
 *   range        flags (1 byte), items
 *   multirange   range count, items
 *
 * A domain has the format of its base type. A row is a DataRow, or a CopyData message of a binary COPY, whose first
 * message also has the file header before the column count.
 */
import type { Container, ShardOids } from './oids.ts';

/** A part of a stream of rows, which can begin and end anywhere. */
export interface Piece {
  chunk: Buffer;
  from: number;
  to: number;
}

/** A row or value that is being read. */
interface Frame {
  readonly kind: Container['kind'] | 'row';
  readonly end: number;
  /** The type of the next item, if that can contain OIDs. */
  item: Container | undefined;
}

const WORD_BYTES = 4;
const COLUMN_COUNT_BYTES = 2;
const DIMENSION_BYTES = 8;
export const COPY_HEADER_BYTES = 19;

export class BinaryRows {
  readonly #oids: ShardOids;
  readonly #columns: readonly (Container | undefined)[];
  readonly #frames: Frame[] = [];
  #headerBytes: number;
  #column = 0;
  #dimensionCount = 0;
  /** The stream offset of the next length, dimension count or OID to read, and which of these it is. */
  #next = 1;
  #expected: 'length' | 'dimensions' | 'oid' = 'length';
  #passedBytes = 0;
  /** The first bytes of a 32-bit number that is split between two chunks. */
  #held: Buffer | undefined;

  /** `columns` has the types of the binary columns that can contain OIDs. */
  constructor(oids: ShardOids, columns: readonly (Container | undefined)[], headerBytes = 0) {
    this.#oids = oids;
    this.#columns = columns;
    this.#headerBytes = headerBytes;
  }

  /** Rewrites the piece. If it ends within a number, those bytes move to the start of the next piece. */
  translate(piece: Piece): void {
    if (this.#held !== undefined) {
      piece.chunk = Buffer.concat([this.#held, piece.chunk.subarray(piece.from, piece.to)]);
      [piece.from, piece.to] = [0, piece.chunk.length];
    }
    const { chunk, from, to } = piece;
    const shift = from - this.#passedBytes;
    while (this.#next + shift + WORD_BYTES <= to) this.#read(chunk, this.#next + shift);
    piece.to = Math.min(to, this.#next + shift);
    this.#held = piece.to < to ? Buffer.from(chunk.subarray(piece.to, to)) : undefined;
    this.#passedBytes += piece.to - from;
  }

  #read(chunk: Buffer, at: number): void {
    const frame = this.#frames.at(-1);
    const after = this.#next + WORD_BYTES;
    if (frame === undefined) {
      this.#frames.push({ kind: 'row', end: this.#next + chunk.readInt32BE(at), item: undefined });
      this.#continueAt(after + this.#headerBytes + COLUMN_COUNT_BYTES);
      this.#column = this.#headerBytes = 0;
    } else if (this.#expected === 'length') {
      const item = frame.kind === 'row' ? this.#columns[this.#column++] : frame.item;
      this.#beginItem(item, after, Math.min(frame.end, after + Math.max(0, chunk.readInt32BE(at))));
    } else if (this.#expected === 'dimensions') {
      this.#dimensionCount = chunk.readUInt32BE(at);
      this.#expect('oid', after + WORD_BYTES);
    } else {
      const oid = this.#oids.toHome(chunk.readUInt32BE(at));
      chunk.writeUInt32BE(oid, at);
      frame.item = this.#oids.containerOf(oid);
      if (frame.kind === 'record') this.#expect('length', after);
      else this.#continueAt(frame.item === undefined ? frame.end : after + this.#dimensionCount * DIMENSION_BYTES);
    }
  }

  #beginItem(type: Container | undefined, start: number, end: number): void {
    if (type === undefined) return this.#continueAt(end);
    const { kind, inner } = type;
    this.#frames.push({ kind, end, item: inner === undefined ? undefined : this.#oids.containerOf(inner) });
    if (kind === 'array') this.#expect('dimensions', start);
    else this.#continueAt(start + (kind === 'range' ? 1 : WORD_BYTES));
  }

  /** Moves to the item that begins at `position`, or to the next row. */
  #continueAt(position: number): void {
    let frame = this.#frames.at(-1);
    for (; frame !== undefined && position + WORD_BYTES > frame.end; frame = this.#frames.at(-1))
      position = this.#frames.pop()!.end;
    this.#expected = frame?.kind === 'record' ? 'oid' : 'length';
    this.#next = frame === undefined ? position + 1 : position;
  }

  #expect(meaning: 'length' | 'dimensions' | 'oid', position: number): void {
    if (position + WORD_BYTES > this.#frames.at(-1)!.end) return this.#continueAt(position);
    this.#expected = meaning;
    this.#next = position;
  }
}
