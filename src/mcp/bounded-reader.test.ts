import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { cstring, encodeMessage, ProtocolError } from '../postgres/wire.ts';
import { BoundedReader } from './bounded-reader.ts';
import { SqlOutput } from './sql-output.ts';

const DESCRIPTION = encodeMessage('T', Buffer.from([0, 2]), 'a\0', Buffer.alloc(18), 'b\0', Buffer.alloc(18));

function dataRow(values: readonly (string | null)[]): Buffer {
  const fields = values.flatMap((value) => {
    const length = Buffer.alloc(4);
    length.writeInt32BE(value === null ? -1 : Buffer.byteLength(value));
    return [length, value ?? ''];
  });
  return encodeMessage('D', Buffer.from([0, values.length]), ...fields);
}

test('Postgres messages are parsed the same however the stream is split into chunks', async () => {
  const value = fc.option(fc.string({ unit: 'grapheme' }));
  const rows = fc.array(fc.tuple(value, value), { minLength: 4 });
  await fc.assert(
    fc.property(rows, fc.integer({ min: 1, max: 300 }), (sent, chunkBytes) => {
      const result = [DESCRIPTION, ...sent.map(dataRow), encodeMessage('C', cstring('SELECT'))];
      const stream = Buffer.concat([...result, encodeMessage('n'), ...result]);
      const output = new SqlOutput(3);
      const reader = new BoundedReader(output);
      for (let at = 0; at < stream.length; at += chunkBytes) reader.push(stream.subarray(at, at + chunkBytes));
      const shown = sent.slice(0, 3).map((row) => [...row]);
      const expected = { columns: ['a', 'b'], rows: shown, omitted_rows: sent.length - 3, command: 'SELECT' };
      assert.deepEqual(output.results, [expected, expected]);
    }),
  );
});

test('a 1 GB column value is truncated while it is read', () => {
  const output = new SqlOutput(1);
  const reader = new BoundedReader(output);
  const start = dataRow(['', 'end']).subarray(0, 11);
  start.writeInt32BE(2 ** 30 + 17, 1);
  start.writeInt32BE(2 ** 30, 7);
  reader.push(Buffer.concat([DESCRIPTION, start]));
  const megabyte = Buffer.alloc(2 ** 20, 'x');
  for (let count = 0; count < 1024; count++) reader.push(megabyte);
  reader.push(dataRow(['end']).subarray(7));
  assert.deepEqual(output.results[0]!.rows, [[{ truncated_value: 'x'.repeat(8192) }, 'end']]);
});

test('a Postgres message with an invalid length is rejected', () => {
  assert.throws(() => new BoundedReader(new SqlOutput(1)).push(Buffer.from('E\0\0\0\x03')), ProtocolError);
});
