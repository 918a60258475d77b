import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { test } from 'node:test';
import { FrameAssembler } from './frame-assembler.ts';
import { encodeFrame, FRAME_HEADER_BYTES, FrameReader, freeIfUnshared } from './frames.ts';

const STREAMED = 7;

test('FrameReader decodes frames, whole or in parts, however the byte stream is split', async () => {
  const frames = fc.array(
    fc.record({ type: fc.constantFrom(1, STREAMED), payload: fc.uint8Array({ maxLength: 300 }) }),
  );
  await fc.assert(
    fc.property(frames, fc.array(fc.integer({ min: 1, max: 90 }), { minLength: 1 }), (written, cuts) => {
      const stream = Buffer.concat(written.map(({ type, payload }) => encodeFrame(type, payload)));
      const reader = new FrameReader();
      const read: { type: number; payload: Buffer }[] = [];
      let left = 0;
      for (let at = 0, cut = 0; at < stream.length; cut++) {
        const length = cuts[cut % cuts.length]!;
        reader.push(stream.subarray(at, at + length));
        at += length;
        for (let isDone = false; !isDone;) {
          const last = read.at(-1);
          const rest = left > 0 ? reader.rest(left) : undefined;
          if (left > 0 && rest === undefined) break;
          if (rest !== undefined) {
            last!.payload = Buffer.concat([last!.payload, rest]);
            left -= rest.length;
            continue;
          }
          const whole = reader.next();
          const partial = whole === undefined ? reader.nextPartial(STREAMED, 10) : undefined;
          if (whole !== undefined) read.push({ type: whole.type, payload: Buffer.from(whole.payload) });
          if (partial !== undefined) {
            assert(partial.payload.length >= 10 && partial.leftBytes > 0);
            read.push({ type: STREAMED, payload: Buffer.from(partial.payload) });
            left = partial.leftBytes;
          }
          isDone = whole === undefined && partial === undefined;
        }
      }
      assert.equal(left, 0);
      assert.deepEqual(
        read.map(({ type, payload }) => [type, payload.toString('hex')]),
        written.map(({ type, payload }) => [type, Buffer.from(payload).toString('hex')]),
      );
    }),
  );
});

test('freeing the memory of one frame never corrupts another frame', async () => {
  const frames = fc.array(fc.record({ sizeBytes: fc.nat(20_000), isFreed: fc.boolean() }));
  const cuts = fc.array(fc.integer({ min: 1, max: 30_000 }), { minLength: 1 });
  await fc.assert(
    fc.property(frames, cuts, fc.boolean(), (written, lengths, isAligned) => {
      const payloads = written.map(({ sizeBytes }, index) => Buffer.alloc(sizeBytes, index + 1));
      const encoded = payloads.map((payload) => encodeFrame(1, payload));
      const reader = new FrameReader(undefined, { ownsChunks: true });
      const read: Buffer[] = [];
      for (const stream of isAligned ? encoded : [Buffer.concat(encoded)]) {
        for (let at = 0, cut = 0; at < stream.length; cut++) {
          const piece = stream.subarray(at, at + lengths[cut % lengths.length]!);
          at += piece.length;
          reader.push(Buffer.from(new Uint8Array(piece).buffer));
          for (let frame = reader.next(); frame !== undefined; frame = reader.next()) {
            if (written[read.length]!.isFreed) freeIfUnshared(frame.payload, FRAME_HEADER_BYTES);
            read.push(frame.payload);
          }
        }
      }
      const isKept = (_: Buffer, index: number): boolean => !written[index]!.isFreed;
      assert.deepEqual(read.filter(isKept), payloads.filter(isKept));
    }),
  );
});

test('FrameAssembler keeps no reference to a chunk, however the byte stream is split', async () => {
  const frames = fc.array(fc.record({ type: fc.nat(255), payload: fc.uint8Array({ maxLength: 300 }) }));
  await fc.assert(
    fc.property(frames, fc.integer({ min: 1, max: 400 }), (written, chunkBytes) => {
      const stream = Buffer.concat(written.map(({ type, payload }) => encodeFrame(type, payload)));
      const assembler = new FrameAssembler((sizeBytes) => Buffer.alloc(sizeBytes));
      const chunk = Buffer.alloc(chunkBytes);
      const read = [];
      for (let at = 0; at < stream.length; at += chunkBytes) {
        assembler.push(chunk.subarray(0, stream.copy(chunk, 0, at)));
        for (let frame = assembler.next(); frame !== undefined; frame = assembler.next()) read.push(frame);
      }
      assert.deepEqual(
        read,
        written.map(({ type, payload }) => ({ type, payload: Buffer.from(payload) })),
      );
    }),
  );
  const assembler = new FrameAssembler(() => assert.fail('allocated'));
  assembler.push(Buffer.from('HTTP/1.1 400'));
  assert.throws(() => assembler.next(), /too large/);
});
