import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeBatchHead, decodePiece, encodeBatch, parseBatchName, type Piece } from './batch-format.ts';

function piece(timelineId: string, text: string): Piece {
  const identity = { tenantId: 'a', timelineId, startLsn: 8, pgVersion: 17, systemId: '7' };
  const history = [{ term: 0, startLsn: 8 }];
  return { head: { ...identity, fromLsn: 16, endLsn: 16 + text.length, history }, bytes: Buffer.from(text) };
}

function decode(name: string, object: Buffer): Piece[] {
  const { headBytes } = parseBatchName(name)!;
  return decodeBatchHead(name, object.subarray(0, headBytes)).pieces.map((entry) =>
    decodePiece(name, entry, object.subarray(headBytes + entry.offset).subarray(0, entry.sizeBytes)),
  );
}

test('a batch round-trips with its smallest piece first, and any flipped byte is rejected', async () => {
  const pieces = [piece('b', 'a longer piece'), piece('c', 'short')];
  const { batch, object } = await encodeBatch(26, pieces, { members: [1], completeAtMs: 5, behind: {} });
  assert.match(batch.name, /^wal-batches\/0000001a\//);
  assert.equal(object.toString('latin1', 0, 12), 'STRATAWB\x01\0\0\0');
  assert.deepEqual(decode(batch.name, object), pieces.toReversed());
  for (let at = 0; at < object.length; at++) {
    const damaged = Buffer.from(object);
    damaged[at]! ^= 1;
    assert.throws(() => decode(batch.name, damaged), { kind: 'damaged' });
  }
});
