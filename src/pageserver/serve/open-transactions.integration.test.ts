import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import * as fc from 'fast-check';
import { makeRecord, type RecordToMake, u32 } from '../../../test/ingest/make-record.ts';
import { importCluster } from '../../../test/pageserver/repair-writer.ts';
import { createLog } from '../../base/log.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE, pageInit } from '../../postgres/page.ts';
import { RM_STANDBY, RM_XACT, RM_XLOG } from '../../postgres/rmgr.ts';
import { CheckpointTracker, XID_STEP_BYTES } from '../ingest/checkpoint-state.ts';
import { Ingest } from '../ingest/ingest.ts';
import { CHECKPOINT_STATE_KEY } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import { replayValue } from '../timeline/replay.ts';
import { encodeImage } from '../value.ts';
import { ChangeScan } from './changes.ts';
import { openSince } from './open-transactions.ts';

/** The next xid of the imported cluster. */
const FIRST_XID = 700;
const PAGE = Buffer.alloc(BLOCK_SIZE);
pageInit(PAGE, 0);

async function start(context: TestContext, storesUnseenXid = true) {
  const directory = mkdtempSync(join(tmpdir(), 'strata-open-transactions-'));
  const log = createLog({ name: 'test', level: 'silent' });
  const timelines = await Timelines.open(directory, { replay: replayValue, log });
  context.after(async () => {
    await timelines.close();
    rmSync(directory, { recursive: true });
  });
  const timeline = await importCluster(timelines);
  let ingest = new Ingest(timeline, undefined, storesUnseenXid);
  let blockCount = 0;
  const take = (make: Omit<RecordToMake, 'lsn'>): Lsn => {
    ingest.ingest(makeRecord({ ...make, lsn: timeline.lastRecordLsn }));
    return timeline.lastRecordLsn;
  };
  return {
    timeline,
    /** Adds pages to a table, in one record. */
    write: (xid: number, count = 1): Lsn => {
      const blocks = Array.from({ length: count }, () => ({ blk: blockCount++, image: PAGE }));
      return take({ rmid: RM_XLOG, info: 0xb0, xid, blocks });
    },
    commit: (xid: number): Lsn => take({ rmid: RM_XACT, info: 0, xid, main: Buffer.alloc(8) }),
    logRunning: (nextXid: number, oldestXid: number): Lsn =>
      take({ rmid: RM_STANDBY, info: 0x10, main: u32(0, 0, 0, nextXid, oldestXid, nextXid - 1) }),
    restart: () => void (ingest = new Ingest(timeline)),
    /** Counts the blocks that a diff from the head must read again. */
    rereadCount: async (): Promise<number> => {
      const toLsn = timeline.lastRecordLsn;
      const found = await new ChangeScan(timeline, { fromLsn: openSince(timeline, toLsn), toLsn }).next();
      return (found?.ranges ?? []).reduce((sum, [first, end]) => sum + end - first, 0);
    },
  };
}

test("a diff rereads the pages of a bulk load only while the load's transaction is open", async (context) => {
  const { write, commit, logRunning, rereadCount } = await start(context);
  const fewPages = (3 * XID_STEP_BYTES) / BLOCK_SIZE;
  for (const xid of [FIRST_XID, FIRST_XID + 2]) {
    for (let page = 0; page < 500; page++) write(xid);
    assert((await rereadCount()) >= 500 && (await rereadCount()) <= 500 + fewPages);
    if (xid > FIRST_XID) logRunning(xid + 1, xid);
    commit(xid);
    assert((await rereadCount()) <= fewPages);
    write(xid + 1);
    assert((await rereadCount()) <= fewPages);
    commit(xid + 1);
  }
});

test('a checkpoint state without unseenXid makes the search for changes start earlier', async (context) => {
  const { timeline, write, commit } = await start(context);
  const importLsn = timeline.lastRecordLsn;
  const put = timeline.put.bind(timeline);
  context.mock.method(timeline, 'put', (key: typeof CHECKPOINT_STATE_KEY, lsn: Lsn, value: Buffer) => {
    const state = key === CHECKPOINT_STATE_KEY && Buffer.concat([value.subarray(-128, -4), Buffer.alloc(4)]);
    put(key, lsn, state === false ? value : encodeImage(state));
  });
  for (let page = 0; page < 100; page++) write(FIRST_XID);
  commit(FIRST_XID);
  const foundLsn = openSince(timeline, write(FIRST_XID + 1));
  assert(foundLsn >= importLsn && foundLsn < importLsn + XID_STEP_BYTES);
});

test('a diff finds an open transaction that an earlier release ingested after a repaired layer', async (context) => {
  const { write, commit, rereadCount } = await start(context, false);
  write(FIRST_XID, 30);
  commit(FIRST_XID);
  // Release 0.4.0 stores the state only when the rounded nextXid changes.
  context.mock.method(CheckpointTracker.prototype, 'reach', () => {});
  for (let page = 0; page < 500; page++) write(FIRST_XID + 5);
  assert((await rereadCount()) >= 500);
});

test('the search for changes starts before the first write of every open transaction', async (context) => {
  const step = fc.record({
    kind: fc.constantFrom('begin', 'write', 'write', 'commit', 'commit', 'running', 'restart', 'burst'),
    choice: fc.nat(),
    pageCount: fc.constantFrom(1, 1, 3, 7, 30),
  });
  const property = fc.property(fc.array(step, { minLength: 60, maxLength: 120 }), async (steps) => {
    const { timeline, write, commit, logRunning, restart } = await start(context);
    let nextXid = FIRST_XID;
    /** The end of the first record of each open transaction, or Infinity before it has written. */
    const open = new Map<number, Lsn>();
    const limits = new Map<Lsn, Lsn>();
    for (const { kind, choice, pageCount } of steps) {
      const xid = [...open.keys()][choice % open.size];
      if (kind === 'restart') restart();
      else if (kind === 'running') logRunning(nextXid, Math.min(nextXid, ...open.keys()));
      else if (kind === 'burst') for (let left = choice % 100; left > 0; left--) commit(nextXid++);
      else if (kind === 'begin' || xid === undefined) open.set(nextXid++, Infinity);
      else if (kind === 'write') open.set(xid, Math.min(open.get(xid)!, write(xid, pageCount)));
      else if (open.delete(xid)) commit(xid);
      limits.set(timeline.lastRecordLsn, Math.min(timeline.lastRecordLsn + 1, ...open.values()));
    }
    for (const [lsn, limit] of limits) assert(openSince(timeline, lsn) < limit, `at ${lsn}`);
  });
  await fc.assert(property, { numRuns: 15 });
});
