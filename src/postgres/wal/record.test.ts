import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { maxAlign, parseLsn } from '../lsn.ts';
import { isValidRmgr, RM_BRIN, RM_BTREE, RM_HASH, RM_XACT, rmgrName } from '../rmgr.ts';
import { WalError } from './error.ts';
import { recordCrc } from './reader.ts';
import { blockData, decodeWalRecord, findBlock, mainData } from './record.ts';
import type { WalRecord } from './record.ts';
import {
  ASSIGNMENT_17,
  BRIN_INIT_17,
  FPI_PGLZ_17,
  FPI_WITH_HOLE_17,
  HASH_INSERT_17,
  PREPARE_17,
  REAL_RECORDS,
} from './records.test-data.ts';
import type { RealRecord } from './records.test-data.ts';

test('a WAL record with two blocks of one relation decodes as pg_waldump shows it', () => {
  const record = decode(HASH_INSERT_17);
  assert.equal(rmgrName(record.rmid), 'Hash');
  assert.deepEqual([record.rmid, record.xid, record.info, record.totalLength], [RM_HASH, 21437, 0x10, 56]);
  assert.equal(record.prevLsn, parseLsn('0/D1F2428'));
  assert.equal(record.blocks.length, 2);
  const [first, second] = record.blocks;
  assert.ok(first !== undefined && second !== undefined);
  assert.deepEqual([first.spc, first.db, first.rel, first.fork, first.blk], [1663, 5, 16423, 0, 129]);
  assert.deepEqual([second.spc, second.db, second.rel, second.fork, second.blk], [1663, 5, 16423, 0, 0]);
  assert.equal(findBlock(record, 1), second);
  assert.equal(findBlock(record, 2), undefined);
  assert.equal(blockData(record, first).length, 0);
  assert.equal(mainData(record).toString('hex'), '0010');
});

test('the WAL decoder reads page images, WILL_INIT blocks, long data and a top-level xid', () => {
  const image = decode(FPI_WITH_HOLE_17).blocks[0]!;
  assert.ok(image.hasImage && image.applyImage && !image.willInit);
  assert.deepEqual([image.imageLength, image.holeOffset, image.holeLength], [24, 24, 8168]);

  const compressed = decode(FPI_PGLZ_17);
  const block = compressed.blocks[0]!;
  assert.equal(compressed.rmid, RM_BTREE);
  assert.deepEqual([block.imageLength, block.holeOffset, block.holeLength, block.imageInfo], [68, 36, 8100, 7]);
  assert.equal(block.imageOffset + block.imageLength, block.dataOffset);

  const init = decode(BRIN_INIT_17);
  assert.ok(init.rmid === RM_BRIN && init.blocks[0]!.willInit);

  const assignment = decode(ASSIGNMENT_17);
  assert.deepEqual([assignment.topLevelXid, assignment.xid, assignment.rmid], [0x53c2, 0x53c3, RM_XACT]);

  assert.equal(decode(PREPARE_17).mainLength, 256);
});

test('the CRC of every real record is correct and covers the whole record', () => {
  for (const real of REAL_RECORDS) {
    const bytes = Buffer.from(real.hex, 'hex');
    assert.equal(recordCrc(bytes), bytes.readUInt32LE(20));
    assert.equal(maxAlign(parseLsn(real.start) + bytes.length), parseLsn(real.end));
    for (const at of [0, 8, 16, 24, bytes.length - 1]) {
      const damaged = Buffer.from(bytes);
      damaged[at]! ^= 1;
      assert.notEqual(recordCrc(damaged), damaged.readUInt32LE(20));
    }
  }
});

test('a corrupt WAL record either fails with its LSN or decodes without out-of-bounds offsets', async () => {
  await fc.assert(
    fc.property(
      fc.constantFrom(...REAL_RECORDS),
      fc.array(fc.tuple(fc.nat(), fc.nat(255)), { minLength: 1, maxLength: 4 }),
      (real, changes) => {
        const bytes = Buffer.from(real.hex, 'hex');
        for (const [at, value] of changes) bytes[at % bytes.length] = value;
        checkDecodes(bytes);
      },
    ),
    { numRuns: 3000 },
  );
});

test('the WAL decoder rejects arbitrary bytes, or returns only in-bounds offsets', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 120 }), (content) => {
      const bytes = Buffer.concat([Buffer.alloc(24), content]);
      bytes.writeUInt32LE(bytes.length, 0);
      checkDecodes(bytes);
    }),
    { numRuns: 3000 },
  );
});

test('a truncated WAL record is never read out of bounds, even with a matching length field', () => {
  for (const real of REAL_RECORDS) {
    const bytes = Buffer.from(real.hex, 'hex');
    for (let length = 0; length < bytes.length; length++) {
      const cut = Buffer.from(bytes.subarray(0, length));
      assert.throws(() => decodeWalRecord(cut, 4096, 8192), WalError);
      if (length < 4) continue;
      cut.writeUInt32LE(length, 0);
      checkDecodes(cut);
    }
  }
});

test("WAL resource manager IDs get pg_waldump's names, and extension IDs count as valid", () => {
  assert.equal(rmgrName(21), 'LogicalMessage');
  assert.equal(rmgrName(128), 'custom128');
  assert.ok(isValidRmgr(0) && isValidRmgr(21) && !isValidRmgr(22) && !isValidRmgr(127) && isValidRmgr(128));
});

function decode(real: RealRecord): WalRecord {
  return decodeWalRecord(Buffer.from(real.hex, 'hex'), parseLsn(real.start), parseLsn(real.end));
}

function checkDecodes(bytes: Buffer): void {
  let record: WalRecord;
  try {
    record = decodeWalRecord(bytes, 4096, 8192);
  } catch (error) {
    assert.ok(error instanceof WalError && error.lsn === 4096, String(error));
    return;
  }
  let end = 24;
  for (const block of record.blocks) {
    assert.ok(block.imageOffset >= end && block.dataOffset === block.imageOffset + block.imageLength);
    assert.ok(block.fork <= 3 && block.holeOffset + block.holeLength <= 8192);
    end = block.dataOffset + block.dataLength;
  }
  assert.ok(record.mainOffset >= end && record.mainOffset + record.mainLength === bytes.length);
}
