import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';

import { ImageError, lz4Decompress, pglzDecompress } from './image.ts';

test('pglzDecompress decodes a match that overlaps its own output', () => {
  // The pglz input has one literal, then a match at distance 1 with length 3 + 15 + 10. The control byte 0b10 marks
  // them as a literal and a match.
  const target = Buffer.alloc(29);
  pglzDecompress(Buffer.from([0b10, 0x61, 0x0f, 0x01, 10]), target);
  assert.equal(target.toString(), 'a'.repeat(29));
});

test('lz4 sequences with long lengths are decoded', () => {
  // The LZ4 input has one literal, then a match at distance 1 with length 4 + 15 + 3, then two literals.
  const target = Buffer.alloc(25);
  lz4Decompress(Buffer.from([0x1f, 0x61, 0x01, 0x00, 3, 0x20, 0x62, 0x63]), target);
  assert.equal(target.toString(), `${'a'.repeat(23)}bc`);
});

test('an image that decompresses to too few or too many bytes is rejected', () => {
  assert.throws(() => pglzDecompress(Buffer.from([0, 0x61]), Buffer.alloc(2)), ImageError);
  assert.throws(() => pglzDecompress(Buffer.from([0, 0x61, 0x62]), Buffer.alloc(1)), ImageError);
  assert.throws(() => lz4Decompress(Buffer.from([0x10, 0x61]), Buffer.alloc(2)), ImageError);
  assert.throws(() => lz4Decompress(Buffer.from([0x20, 0x61, 0x62]), Buffer.alloc(1)), ImageError);
});

test('decompressing arbitrary bytes either succeeds or throws ImageError', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 300 }), fc.nat(400), (bytes, size) => {
      for (const decompress of [pglzDecompress, lz4Decompress]) {
        try {
          decompress(Buffer.from(bytes), Buffer.alloc(size));
        } catch (error) {
          assert(error instanceof ImageError, String(error));
        }
      }
    }),
    { numRuns: 3000 },
  );
});
