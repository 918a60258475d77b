import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeMessage } from '../../../postgres/wire.ts';
import { BinaryRows } from './binary-rows.ts';
import { ShardOids } from './oids.ts';

const [ENUM, ENUM_ARRAY, RECORD] = [20_000, 20_001, 20_002];
/** The OID of each test type on the shard is one higher than on the home shard, so the two ranges overlap. */
const OIDS = new ShardOids({
  oids: [ENUM, ENUM_ARRAY, RECORD].map((home) => [home + 1, home]),
  containers: [
    [ENUM_ARRAY + 1, 'array', null],
    [RECORD + 1, 'record', null],
  ],
});
const COLUMNS = [undefined, OIDS.containerOf(RECORD), OIDS.containerOf(ENUM_ARRAY)];

const words = (...values: number[]): Buffer => Buffer.from(Int32Array.from(values).buffer).swap32();
const item = (...parts: Buffer[]): Buffer => Buffer.concat([words(Buffer.concat(parts).length), ...parts]);
const row = (...items: Buffer[]): Buffer => encodeMessage('D', Buffer.of(0, items.length), ...items);

function sample(shift: number): Buffer {
  const array = item(words(1, 0, ENUM + shift, 1, 1), item(Buffer.from('odd')));
  const record = item(words(2, ENUM + shift, -1, ENUM_ARRAY + shift), array);
  return row(item(words(ENUM + 1)), record, array);
}

function translated(stream: Buffer, pieceBytes: number): Buffer {
  const rows = new BinaryRows(OIDS, COLUMNS);
  const parts: Buffer[] = [];
  for (let from = 0; from < stream.length; from += pieceBytes) {
    const piece = { chunk: Buffer.from(stream), from, to: Math.min(stream.length, from + pieceBytes) };
    rows.translate(piece);
    parts.push(piece.chunk.subarray(piece.from, piece.to));
  }
  return Buffer.concat(parts);
}

test('OIDs in binary rows are translated however the stream is split, and no other byte changes', () => {
  const stream = (shift: number): Buffer =>
    Buffer.concat([sample(shift), row(words(-1), words(-1), words(-1)), sample(shift)]);
  for (let pieceBytes = 1; pieceBytes <= stream(1).length; pieceBytes++)
    assert.deepEqual(translated(stream(1), pieceBytes), stream(0));
});

test('a malformed binary value does not disturb the translation of OIDs in the next row', () => {
  for (const value of [item(), item(Buffer.of(1)), item(words(-5, 7, 2 ** 30)), item(words(1, 7), Buffer.of(1, 2))]) {
    const odd = row(value, value, value);
    assert.deepEqual(translated(Buffer.concat([odd, sample(1)]), 3), Buffer.concat([odd, sample(0)]));
  }
});
