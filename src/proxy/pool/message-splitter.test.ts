import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { encodeMessage } from '../../postgres/wire.ts';
import { MessageSplitter } from './message-splitter.ts';

test('split input is reassembled into messages; only rows and COPY data come in pieces', async () => {
  const messages = fc.array(fc.tuple(fc.constantFrom('C', 'D', 'Z', 'd'), fc.uint8Array({ maxLength: 40 })));
  const cuts = fc.array(fc.nat(400));
  await fc.assert(
    fc.property(messages, cuts, (contents, places) => {
      const whole = contents.map(([type, payload]) => encodeMessage(type, Buffer.from(payload)));
      const bytes = Buffer.concat(whole);
      const borders = [0, ...places.filter((at) => at < bytes.length).toSorted((a, b) => a - b), bytes.length];
      const cutter = new MessageSplitter([0x44, 0x64]);
      const pieces: { type: number; bytes: Buffer }[] = [];
      for (let index = 1; index < borders.length; index++) {
        cutter.push(bytes.subarray(borders[index - 1], borders[index]));
        while (cutter.find()) pieces.push({ type: cutter.type, bytes: Buffer.from(cutter.bytes) });
      }
      assert.deepEqual(Buffer.concat(pieces.map((piece) => piece.bytes)), bytes);
      const isWhole = ({ type }: { type: number }): boolean => type !== 0x44 && type !== 0x64;
      const expected = whole.map((message) => ({ type: message[0]!, bytes: message })).filter(isWhole);
      assert.deepEqual(pieces.filter(isWhole), expected);
      assert.equal(cutter.isInsideMessage, false);
      assert.equal(cutter.bufferedBytes, 0);
    }),
  );
});
