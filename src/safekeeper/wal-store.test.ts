import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import fs from 'node:fs';
import { mkdtemp, open, readdir, readFile, rm, stat } from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { pageStart, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { checkPageHeader, pageHeaderRemaining } from '../postgres/wal/page-header.ts';
import { makeWal, MID_SEGMENT_LSN, SYSTEM_ID } from './synthetic-wal.test-data.ts';
import { segmentPath, SMALL_WRITES_MIN, WalFileReader, WalStore } from './wal-store.ts';

async function newStore(
  context: TestContext,
  startLsn = MID_SEGMENT_LSN,
): Promise<{ directory: string; store: WalStore; identity: TimelineIdentity }> {
  const directory = await mkdtemp(join(tmpdir(), 'strata-wal-'));
  const identity = {
    tenantId: 'a'.repeat(32),
    timelineId: 'b'.repeat(32),
    startLsn,
    pgVersion: 17,
    systemId: String(SYSTEM_ID),
  };
  const store = new WalStore(directory, identity);
  context.after(async () => {
    await store.release();
    await rm(directory, { recursive: true });
  });
  await store.create();
  return { directory, store, identity };
}

async function readBack(directory: string, from: number, to: number): Promise<Buffer> {
  const reader = new WalFileReader(directory);
  return reader.readAll(from, to).finally(() => reader.close());
}

test("the first WAL segment has page headers that direct a reader to the timeline's start", async (context) => {
  const { directory } = await newStore(context);
  const file = await readFile(segmentPath(directory, MID_SEGMENT_LSN));
  assert.equal(file.length, WAL_SEGMENT_SIZE);
  checkPageHeader(file, 0, segmentStart(MID_SEGMENT_LSN), 17);
  assert.equal(file.readBigUInt64LE(24), SYSTEM_ID);
  const at = segmentOffset(pageStart(MID_SEGMENT_LSN));
  checkPageHeader(file, at, pageStart(MID_SEGMENT_LSN), 17);
  assert.equal(pageStart(MID_SEGMENT_LSN) + 24 + pageHeaderRemaining(file, at), MID_SEGMENT_LSN);
});

test('WAL chunks are written consecutively, across segment boundaries', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 9_000_000, 9_000_000, 50, 0, 7]);
  const cuts = [0, 1, 700_000, 700_001, 15_000_000, wal.bytes.length];
  const chunks = cuts.slice(1).map((cut, index) => wal.bytes.subarray(cuts[index], cut));
  await store.write(wal.startLsn, chunks.slice(0, 2));
  await store.write(wal.startLsn + 700_000, chunks.slice(2));
  assert((await readBack(directory, wal.startLsn, wal.endLsn)).equals(wal.bytes));
  assert.equal((await readdir(directory)).length, 2);
  assert.equal(await store.recover(MID_SEGMENT_LSN), wal.endLsn);
});

test('zeros are written ahead of a series of small writes, but not between large ones', async (context) => {
  const { directory, store } = await newStore(context, WAL_SEGMENT_SIZE);
  let lsn = WAL_SEGMENT_SIZE;
  const allocatedAheadAfter = async (sizes: readonly number[]): Promise<number> => {
    for (const size of sizes) {
      await store.write(lsn, [randomBytes(size)]);
      lsn += size;
    }
    return (await stat(segmentPath(directory, lsn))).blocks * 512 - segmentOffset(lsn);
  };
  assert((await allocatedAheadAfter([300_000, 100, 100])) < 128 * 1024);
  assert((await allocatedAheadAfter(Array.from({ length: SMALL_WRITES_MIN }, () => 100))) > 128 * 1024);
});

test('a short write, as on a nearly full disk, is continued with the remaining bytes', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 20_000, 300]);
  const first = wal.ends[0]! - wal.startLsn;
  // Freeze the clock, so that no write appears slow. The test mocks the synchronous write call, and after a slow write
  // the WAL store would use the thread pool instead.
  context.mock.method(performance, 'now', () => 0);
  await store.write(wal.startLsn, [wal.bytes.subarray(0, first)]);
  const { writevSync } = fs;
  const takeSome = context.mock.method(fs, 'writevSync', (file: number, [buffer]: readonly Buffer[], at: number) =>
    writevSync(file, [buffer!.subarray(0, 5_000)], at),
  );
  syncBuiltinESMExports();
  try {
    await store.write(wal.ends[0]!, [wal.bytes.subarray(first, 10_000), wal.bytes.subarray(10_000)]);
    assert.equal(takeSome.mock.callCount(), 1);
  } finally {
    takeSome.mock.restore();
    syncBuiltinESMExports();
  }
  assert((await readBack(directory, wal.startLsn, wal.endLsn)).equals(wal.bytes));
});

test('a write with more buffers than one writev call accepts is stored completely', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, Array<number>(3_000).fill(20));
  const chunks = Array.from({ length: Math.ceil(wal.bytes.length / 7) }, (_, index) =>
    wal.bytes.subarray(7 * index, 7 * index + 7),
  );
  await store.write(wal.startLsn, chunks);
  assert((await readBack(directory, wal.startLsn, wal.endLsn)).equals(wal.bytes));
});

test('WAL recovery ends at the last complete record and zeroes everything after it', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, [100, 200, 300, 20_000, 400]);
  await store.write(wal.startLsn, [wal.bytes]);
  // Simulate a torn write: a sector inside the fourth record never reached the disk, but later sectors did.
  const file = await open(segmentPath(directory, wal.startLsn), 'r+');
  await file.write(Buffer.alloc(512), 0, 512, segmentOffset(wal.ends[2]!) + 9_000);
  await file.close();

  const endLsn = await store.recover(MID_SEGMENT_LSN);
  assert.equal(endLsn, wal.ends[2]);
  const tail = (await readFile(segmentPath(directory, endLsn))).subarray(segmentOffset(endLsn));
  assert(tail.every((byte) => byte === 0));

  // Check that recovery cannot mistake a stale record for new WAL. As a new leader would, write different WAL that ends
  // exactly where a record of the old WAL began.
  const other = makeWal(MID_SEGMENT_LSN, [100, 200, 300, 20_000], 77);
  const from = wal.ends[2]! - MID_SEGMENT_LSN;
  await store.write(endLsn, [other.bytes.subarray(from)]);
  assert.equal(await store.recover(endLsn), other.endLsn);
});

test('recovery deletes segments beyond the end of the WAL', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, [1_000, 17_000_000, 17_000_000]);
  await store.write(wal.startLsn, [wal.bytes]);
  const damaged = wal.ends[0]! + 10_000;
  const file = await open(segmentPath(directory, damaged), 'r+');
  await file.write(Buffer.from('damage'), 0, 6, segmentOffset(damaged));
  await file.close();
  assert.equal(await store.recover(MID_SEGMENT_LSN), wal.ends[0]);
  assert.deepEqual(await readdir(directory), [segmentPath('', MID_SEGMENT_LSN)]);
});

test('recovery fails if the WAL before the commit LSN is missing', async (context) => {
  const { store } = await newStore(context);
  await assert.rejects(store.recover(MID_SEGMENT_LSN + WAL_SEGMENT_SIZE), /is not in/);
});

test('WAL can be truncated both inside a segment and at a segment boundary', async (context) => {
  const { directory, store } = await newStore(context);
  const wal = makeWal(MID_SEGMENT_LSN, [5_000, 17_000_000, 300]);
  await store.write(wal.startLsn, [wal.bytes]);
  await store.truncate(segmentStart(wal.endLsn));
  assert.equal((await readdir(directory)).length, 1);
  await store.truncate(wal.ends[0]!);
  assert.equal(await store.recover(MID_SEGMENT_LSN), wal.ends[0]);
  await store.write(wal.ends[0]!, [wal.bytes.subarray(wal.ends[0]! - wal.startLsn)]);
  assert.equal(await store.recover(wal.ends[0]!), wal.endLsn);
});

test('a timeline that starts at a segment boundary needs no synthetic page headers', async (context) => {
  const startLsn = segmentStart(MID_SEGMENT_LSN);
  const { directory, store } = await newStore(context, startLsn);
  assert.deepEqual(await readdir(directory), []);
  assert.equal(await store.recover(startLsn), startLsn);
  const wal = makeWal(startLsn, [100, 20_000]);
  await store.write(startLsn, [wal.bytes]);
  assert.equal(await store.recover(startLsn), wal.endLsn);
});
