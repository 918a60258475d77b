/**
 * Tests the hint bit cases that are hard to produce with a real Postgres. test/end-to-end/branches/branch-trees.test.ts
 * covers the rest.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PageRange } from '../../api/pages.ts';
import { checkPointSize, type CheckPoint, decodeCheckPoint } from '../../postgres/checkpoint.ts';
import {
  BLOCK_SIZE,
  pageAddItem,
  pageInit,
  pageItem,
  pageMaxOffset,
  pagePruneXid,
  PAI_IS_HEAP,
  setPageLsn,
  setPagePruneXid,
} from '../../postgres/page.ts';
import { decodeCheckpointState, encodeCheckpointState } from '../ingest/checkpoint-state.ts';
import { KEY_KIND } from '../key.ts';
import { LayerCorruptError } from '../layers/block.ts';
import { TRANSACTION_ABORTED, TRANSACTION_COMMITTED, TRANSACTION_SUB_COMMITTED } from '../redo/derived.ts';
import { type HintSource, setHintBits } from './hint-bits.ts';

const [COMMITTED, ABORTED, RUNNING, SUB_COMMITTED] = [100, 101, 102, 103];
const STATUSES = new Map([
  [COMMITTED, TRANSACTION_COMMITTED],
  [ABORTED, TRANSACTION_ABORTED],
  [SUB_COMMITTED, TRANSACTION_SUB_COMMITTED],
]);
const START_LSN = 5000;
const RANGE: PageRange = { spc: 1663, db: 5, rel: 16384, fork: 0, blk: 0, count: 1, lsn: 9000, hints: 'all' };
let sourceCount = 0;

function source(checkPoint: Partial<CheckPoint> = {}, statuses = STATUSES): HintSource {
  const state = encodeCheckpointState({
    ...decodeCheckpointState(Buffer.concat([Buffer.of(1), Buffer.alloc(39 + checkPointSize(17))])),
    checkPoint: {
      ...decodeCheckPoint(Buffer.alloc(checkPointSize(17)), 0, 17),
      oldestXid: 3,
      nextXid: 1000,
      ...checkPoint,
    },
  });
  return {
    // Use a negative ID for the fake timeline, so that it cannot collide with a real timeline of this process.
    number: --sourceCount,
    ancestor: {},
    index: { startLsn: START_LSN },
    getImage: (key) => {
      if (key.kind !== KEY_KIND.slruPage) return state;
      const page = Buffer.alloc(BLOCK_SIZE);
      for (const [xid, status] of statuses) {
        if (xid >>> 15 === key.rel * 32 + key.blk) page[(xid & 0x7fff) >> 2]! |= status << ((xid & 3) * 2);
      }
      return page;
    },
  };
}

type Tuple = readonly [xmin: number, xmax: number, infomask: number];

function pageOf(tuples: readonly Tuple[], specialBytes = 0): Buffer {
  const page = Buffer.alloc(BLOCK_SIZE);
  pageInit(page, specialBytes);
  for (const [index, [xmin, xmax, infomask]] of tuples.entries()) {
    const tuple = Buffer.alloc(28);
    tuple.writeUInt32LE(xmin, 0);
    tuple.writeUInt32LE(xmax, 4);
    tuple.writeUInt16LE(1, 18);
    tuple.writeUInt16LE(infomask, 20);
    tuple[22] = 24;
    pageAddItem(page, tuple, index + 1, PAI_IS_HEAP);
  }
  return page;
}

function served(page: Buffer, timeline = source(), range = RANGE): Buffer {
  const response = Buffer.concat([Buffer.alloc(16), page]);
  setHintBits(timeline, range, response, 16);
  return response.subarray(16);
}

function infomasks(page: Buffer): number[] {
  return Array.from({ length: pageMaxOffset(page) }, (_, index) => pageItem(page, index + 1).readUInt16LE(20));
}

test('only a committed or aborted XID gets a hint bit, and no other bit changes', () => {
  const cases: readonly (readonly [...Tuple, added: number])[] = [
    [COMMITTED, 0, 0x0800, 0x0100],
    [ABORTED, 0, 0x0800, 0x0200],
    [RUNNING, 0, 0x0800, 0],
    [SUB_COMMITTED, 0, 0x0800, 0],
    [0, 0, 0x0800, 0], // A cancelled speculative insertion.
    // A frozen tuple gets no hint, although clog shows its old xmin as aborted after a wraparound.
    [ABORTED, 0, 0x0b00, 0],
    [COMMITTED, COMMITTED, 0, 0x0500],
    [COMMITTED, ABORTED, 0, 0x0900],
    [COMMITTED, RUNNING, 0, 0x0100],
    [ABORTED, COMMITTED, 0x0300, 0x0400],
    [RUNNING, ABORTED, 0, 0],
    [COMMITTED, COMMITTED, 0x00c0, 0x0100], // An xmax that only locks the row.
    [COMMITTED, COMMITTED, 0x0040, 0x0100], // A row lock in the format before Postgres 9.3.
    // xmax is a multixact. It gets no hint, although its ID equals a committed XID.
    [COMMITTED, COMMITTED, 0x1040, 0x0100],
    [COMMITTED, COMMITTED, 0x0800, 0x0100],
  ];
  const page = pageOf(cases.map(([xmin, xmax, infomask]) => [xmin, xmax, infomask]));
  assert.deepEqual(served(page), pageOf(cases.map(([xmin, xmax, infomask, added]) => [xmin, xmax, infomask | added])));
});

test("`hints: 'old'` sets hint bits only for XIDs older than the oldest running transaction", () => {
  const page = pageOf([COMMITTED, ABORTED].map((xid) => [xid, 0, 0x0800]));
  const old = (oldestActiveXid: number) =>
    infomasks(served(page, source({ oldestActiveXid }), { ...RANGE, hints: 'old' }));
  assert.deepEqual(old(0), [0x0800, 0x0800]);
  assert.deepEqual(old(ABORTED), [0x0900, 0x0800]);
  assert.deepEqual(old(RUNNING), [0x0900, 0x0a00]);
});

test("hint bits are set only for XIDs in clog's range, even if it spans a wraparound", () => {
  const xids = [2 ** 32 - 11, 2 ** 32 - 10, 1, 3, 127, 128];
  const timeline = source(
    { oldestXid: 2 ** 32 - 10, nextXid: 2 ** 32 + 128 },
    new Map(xids.map((xid) => [xid, TRANSACTION_COMMITTED])),
  );
  const page = pageOf(xids.map((xid) => [xid, 0, 0x0800]));
  assert.deepEqual(
    infomasks(served(page, timeline)),
    [0x800, 0x900, 0x800, 0x800, 0x800, 0x800],
    'one clog page is read',
  );
  assert.deepEqual(infomasks(served(page, timeline)), [0x800, 0x900, 0x800, 0x900, 0x900, 0x800]);
});

test('a page gets no hint bits if the compute asks for none, or it is not a heap page', () => {
  const tuples: Tuple[] = [
    [COMMITTED, 0, 0x0800],
    [COMMITTED, 0, 0x0800],
  ];
  const { hints: _, ...exact } = RANGE;
  for (const range of [exact, { ...RANGE, fork: 3 }, { ...RANGE, spc: 0 }]) {
    assert.deepEqual(served(pageOf(tuples), source(), range), pageOf(tuples));
  }
  const foreign = pageOf(tuples);
  pageItem(foreign, 2)[22] = 7;
  const broken = pageOf(tuples);
  for (const page of [pageOf(tuples, 8), pageOf(tuples, 16), foreign, Buffer.alloc(BLOCK_SIZE)]) {
    assert.deepEqual(served(page), page);
  }
  broken.writeUInt16LE(0xfffc, 12);
  assert.deepEqual(served(broken), broken);
});

test('a page is served without hint bits if clog is unreadable', () => {
  const page = pageOf([[COMMITTED, 0, 0x0800]]);
  const getImage = (): never => {
    throw new LayerCorruptError('layer', 0, 'checksum mismatch');
  };
  assert.deepEqual(served(page, { ...source(), getImage }), page);
});

test('pd_prune_xid is cleared on inherited pages and on pages without dead tuples', () => {
  const pruneXid = (xmax: number, lsn: number, timeline = source()): number => {
    const page = pageOf([[COMMITTED, xmax, 0]]);
    setPageLsn(page, lsn);
    setPagePruneXid(page, xmax);
    return pagePruneXid(served(page, timeline));
  };
  assert.equal(pruneXid(COMMITTED, START_LSN + 8), COMMITTED);
  assert.equal(pruneXid(RUNNING, START_LSN + 8), RUNNING);
  assert.equal(pruneXid(ABORTED, START_LSN + 8), 0);
  assert.equal(pruneXid(COMMITTED, START_LSN), 0);
  assert.equal(pruneXid(COMMITTED, START_LSN, { ...source(), ancestor: undefined }), COMMITTED);
});
