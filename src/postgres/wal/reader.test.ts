import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { parseLsn, writeLsn } from '../lsn.ts';
import type { Lsn } from '../lsn.ts';
import { RM_XLOG } from '../rmgr.ts';
import { WalBoundaryTracker } from './boundary-tracker.ts';
import { WalError } from './error.ts';
import { chunksOf, makeWal, TEST_SYSTEM_ID, TEST_VERSION } from './synthetic-wal.test-data.ts';
import { checkPageHeader } from './page-header.ts';
import { findEndOfWal, WalReader } from './reader.ts';
import { decodeWalRecord } from './record.ts';
import type { WalRecord } from './record.ts';
import { FIRST_PAGE_17 } from './records.test-data.ts';
import { encodeRecordAt } from './writer.ts';

const SEGMENT = 2 ** 24;
/** The tests start near page and segment boundaries, at LSNs far above 2^32. */
const BASE = 5 * 2 ** 32;
const starts = fc.constantFrom(
  BASE,
  BASE + 40,
  BASE + 8192,
  BASE + 8192 + 24,
  BASE + 8184,
  BASE + SEGMENT - 8,
  BASE + SEGMENT - 8192,
  BASE + SEGMENT - 24,
  BASE + 4096,
);
const lengths = fc.array(fc.oneof(fc.nat(300), fc.constantFrom(0, 8192 - 24 - 29, 8168, 20_000)), {
  minLength: 1,
  maxLength: 30,
});
const chunkLengths = fc.array(fc.oneof(fc.integer({ min: 1, max: 9 }), fc.integer({ min: 1, max: 30_000 })), {
  minLength: 1,
  maxLength: 5,
});

test("a real cluster's first record is read, and the end of its WAL is found", async () => {
  const page = Buffer.alloc(8192);
  Buffer.from(FIRST_PAGE_17, 'hex').copy(page);
  checkPageHeader(page, 0, SEGMENT, 17);
  const reader = new WalReader(SEGMENT, 17);
  reader.push(SEGMENT, page);
  const record = reader.next();
  assert.ok(record !== undefined);
  assert.deepEqual([record.startLsn, record.endLsn, record.mainLength], [SEGMENT + 40, SEGMENT + 160, 88]);
  assert.throws(() => reader.next(), /WAL at 0\/10000A0: invalid record length 0/);
  assert.throws(() => reader.next(), /WAL at 0\/10000A0: invalid record length 0/, 'an error is for good');
  assert.deepEqual([reader.position, reader.lastRecordStart], [SEGMENT + 160, SEGMENT + 40]);

  const end = await findEndOfWal(SEGMENT, 17, [page]);
  assert.deepEqual([end.endLsn, end.lastRecordStart, end.stoppedBy?.lsn], [SEGMENT + 160, SEGMENT + 40, SEGMENT + 160]);
});

test('records are reassembled across pages and segments for any chunking of the stream', async () => {
  await fc.assert(
    fc.property(starts, lengths, chunkLengths, (start, sizes, cuts) => {
      const wal = makeWal(start, sizes);
      const reader = new WalReader(start, TEST_VERSION, { prevLsn: wal.prevLsn });
      const tracker = new WalBoundaryTracker(start);
      const skipper = new WalReader(start, TEST_VERSION, { prevLsn: wal.prevLsn });
      const found: WalRecord[] = [];
      for (const chunk of chunksOf(wal.bytes, cuts)) {
        reader.push(reader.pushLsn, chunk);
        for (let record = reader.next(); record !== undefined; record = reader.next()) found.push(record);
        assert.ok(reader.position <= reader.pushLsn, 'no record is given out before all its bytes are here');
        assert.equal(tracker.push(chunk), reader.position);
        assert.equal(tracker.lastRecordStart, reader.lastRecordStart);
        skipper.push(skipper.pushLsn, chunk);
        skipper.skipAll();
        assert.deepEqual([skipper.position, skipper.lastRecordStart], [reader.position, reader.lastRecordStart]);
      }
      assert.deepEqual(
        found.map(({ startLsn, endLsn, mainLength }) => ({ startLsn, endLsn, mainLength })),
        wal.records,
      );
      found.forEach((record, i) => {
        const main = record.bytes.subarray(record.mainOffset);
        assert.ok(main.equals(Buffer.alloc(wal.records[i]!.mainLength, i)));
      });
    }),
  );
});

test('a chunk can be overwritten after keepRest', async () => {
  await fc.assert(
    fc.property(starts, lengths, chunkLengths, (start, sizes, cuts) => {
      const wal = makeWal(start, sizes);
      const [whole, reusing] = [0, 1].map(() => new WalReader(start, TEST_VERSION, { prevLsn: wal.prevLsn }));
      whole!.push(start, wal.bytes);
      for (const chunk of chunksOf(wal.bytes, cuts)) {
        const copy = Buffer.from(chunk);
        reusing!.push(reusing!.pushLsn, copy);
        for (let record = reusing!.next(); record !== undefined; record = reusing!.next())
          assert.deepEqual(record.bytes, whole!.next()?.bytes);
        reusing!.keepRest();
        copy.fill(0xee);
      }
      assert.equal(whole!.next(), undefined);
    }),
    { numRuns: 30 },
  );
});

test("a WAL record boundary tracker restarted at a record's end finds the same boundaries", async () => {
  await fc.assert(
    fc.property(starts, lengths, chunkLengths, fc.nat(), (start, sizes, cuts, pick) => {
      const wal = makeWal(start, sizes);
      const cut = pick % wal.bytes.length;
      const old = new WalBoundaryTracker(start);
      const end = old.push(wal.bytes.subarray(0, cut));
      const fresh = new WalBoundaryTracker(end);
      for (const chunk of chunksOf(wal.bytes.subarray(end - start), cuts)) fresh.push(chunk);
      assert.equal(fresh.endLsn, wal.records.at(-1)!.endLsn);
      assert.equal(fresh.pushLsn, start + wal.bytes.length);
    }),
  );
});

test('a WAL boundary tracker started mid-record at a page start finds every later record end', () => {
  const wal = makeWal(BASE + 8000, [20_000, 10, 30_000, 10]);
  const ends = wal.records.map((record) => record.endLsn);
  for (let page = BASE + 8192; page < ends.at(-1)!; page += 8192) {
    const tracker = new WalBoundaryTracker(page);
    const seen = new Set<Lsn>();
    for (const chunk of chunksOf(wal.bytes.subarray(page - wal.startLsn), [8])) seen.add(tracker.push(chunk));
    assert.deepEqual(
      [...seen].filter((lsn) => lsn !== page),
      ends.filter((lsn) => lsn > page),
    );
  }
});

test('a corrupt record or page header is detected, and earlier records are still returned', async () => {
  const wal = makeWal(BASE + 8000, [100, 9_000, 50, 300]);
  await fc.assert(
    fc.property(fc.nat(wal.bytes.length - 1), fc.integer({ min: 1, max: 255 }), (at, flip) => {
      // Exclude corruption that changes only bits 0x04 and 0x08 of a page header's xlp_info. These flags have no effect
      // on their own, so neither this reader nor Postgres detects the change.
      fc.pre((wal.startLsn + at) % 8192 !== 2 || (flip & ~0x0c) !== 0);
      const bytes = Buffer.from(wal.bytes);
      bytes[at]! ^= flip;
      const reader = new WalReader(wal.startLsn, TEST_VERSION, { prevLsn: wal.prevLsn });
      reader.push(wal.startLsn, bytes);
      let error: unknown;
      try {
        while (reader.next() !== undefined);
      } catch (caught) {
        error = caught;
      }
      const skipper = new WalReader(wal.startLsn, TEST_VERSION, { prevLsn: wal.prevLsn });
      skipper.push(wal.startLsn, bytes);
      if (error instanceof WalError) assert.throws(() => skipper.skipAll(), { message: error.message });
      else skipper.skipAll();
      assert.equal(skipper.position, reader.position);
      if (isUnchecked(wal.startLsn + at, wal.records)) {
        assert.equal(reader.position, wal.records.at(-1)!.endLsn);
        return;
      }
      assert.ok(
        error instanceof WalError || reader.position < wal.records.at(-1)!.endLsn,
        `byte ${at} changed unnoticed`,
      );
      const good = wal.records.filter((record) => record.endLsn <= wal.startLsn + at).at(-1)?.endLsn ?? wal.startLsn;
      assert.ok(reader.position >= good && reader.position <= wal.startLsn + at);
    }),
    { numRuns: 2000 },
  );
});

test('a record with the wrong prev-link, as in stale WAL, is rejected', () => {
  const wal = makeWal(BASE + 40, [10]);
  const reader = new WalReader(BASE + 40, TEST_VERSION, { prevLsn: wal.prevLsn - 8 });
  reader.push(BASE + 40, wal.bytes);
  assert.throws(() => reader.next(), WalError);
  const free = new WalReader(BASE + 40, TEST_VERSION);
  free.push(BASE + 40, wal.bytes);
  assert.ok(free.next() !== undefined, 'without knowing the record before, any earlier one will do');
});

test('the WAL reader skips bytes that it has already received, and rejects a gap', () => {
  const wal = makeWal(BASE + 40, [10, 200, 30]);
  const reader = new WalReader(BASE + 40, TEST_VERSION);
  reader.push(BASE + 40, wal.bytes.subarray(0, 60));
  reader.push(BASE + 40, wal.bytes.subarray(0, 20));
  reader.push(BASE + 50, wal.bytes.subarray(10));
  let count = 0;
  while (reader.next() !== undefined) count++;
  assert.equal(count, 3);
  assert.throws(() => reader.push(reader.pushLsn + 8, Buffer.alloc(8)), WalError);
});

test('WAL from another Postgres version is rejected', () => {
  const wal = makeWal(BASE, [10]);
  const reader = new WalReader(BASE, 16);
  reader.push(BASE, wal.bytes);
  assert.throws(() => reader.next(), /page magic is 0xd116/);
});

test('an XLOG_SWITCH record is complete only when the rest of its segment has arrived', () => {
  const lsn = BASE + 3 * 8192 + 100 + 4;
  const write = (at: Lsn, prevLsn: Lsn, info: number): Buffer =>
    encodeRecordAt({
      lsn: at,
      prevLsn,
      rmid: RM_XLOG,
      info,
      xid: 0,
      mainData: Buffer.alloc(info === 0x40 ? 0 : 8),
      version: TEST_VERSION,
      systemId: TEST_SYSTEM_ID,
    }).bytes;
  const segment = Buffer.alloc(BASE + SEGMENT - lsn);
  write(lsn, lsn - 32, 0x40).copy(segment);
  const after = write(BASE + SEGMENT, lsn, 0x20);

  const reader = new WalReader(lsn, TEST_VERSION);
  const tracker = new WalBoundaryTracker(lsn);
  for (const chunk of chunksOf(segment.subarray(0, -8), [100, 1_000_000])) {
    reader.push(reader.pushLsn, chunk);
    assert.equal(reader.next(), undefined);
    assert.equal(tracker.push(chunk), lsn);
  }
  reader.push(reader.pushLsn, segment.subarray(-8));
  assert.equal(tracker.push(segment.subarray(-8)), BASE + SEGMENT);
  assert.equal(reader.next()?.endLsn, BASE + SEGMENT);
  reader.push(reader.pushLsn, after);
  assert.equal(reader.next()?.startLsn, BASE + SEGMENT + 40);
  assert.equal(tracker.push(after), BASE + SEGMENT + 40 + 40);
});

for (const [version, flag] of [
  [17, 0x0008],
  [19, 0x0004],
] as const) {
  test(`a WAL record cut short by a crash is skipped when overwritten (Postgres ${version})`, () => {
    const start = BASE + 8000;
    const lost = makeWal(start, [100, 500], version);
    const lostStart = lost.records[1]!.startLsn;
    const pageLsn = BASE + 8192;
    const named = Buffer.alloc(16);
    writeLsn(named, lostStart, 0);
    const replacement = (overwritten: Buffer): Buffer => {
      const { bytes } = encodeRecordAt({
        lsn: pageLsn,
        prevLsn: lost.records[0]!.startLsn,
        rmid: RM_XLOG,
        info: 0xd0,
        xid: 0,
        mainData: overwritten,
        version,
        systemId: TEST_SYSTEM_ID,
      });
      bytes.writeUInt16LE(flag, 2);
      return bytes;
    };
    const head = lost.bytes.subarray(0, pageLsn - start);
    const reader = new WalReader(start, version);
    const tracker = new WalBoundaryTracker(start);
    reader.push(start, Buffer.concat([head, replacement(named)]));
    assert.equal(reader.next()?.startLsn, start);
    assert.equal(reader.next()?.startLsn, pageLsn + 24);
    tracker.push(head);
    assert.equal(tracker.endLsn, lostStart);
    tracker.push(replacement(named));
    assert.equal(tracker.endLsn, reader.position);
    assert.equal(tracker.lastRecordStart, pageLsn + 24);

    const wrong = new WalReader(start, version);
    wrong.push(start, Buffer.concat([head, replacement(Buffer.alloc(16))]));
    wrong.next();
    assert.throws(() => wrong.next(), /record should overwrite/);
  });
}

test('a bogus record length is rejected without a large allocation', () => {
  const bytes = Buffer.alloc(8192 - 40, 0x11);
  bytes.writeUInt32LE(900 * 1024 * 1024, 0);
  const reader = new WalReader(BASE + 40, TEST_VERSION);
  const before = process.memoryUsage().arrayBuffers;
  reader.push(BASE + 40, bytes);
  assert.throws(() => reader.next(), WalError);
  assert.ok(process.memoryUsage().arrayBuffers - before < 16 * 1024 * 1024);
  assert.throws(() => new WalBoundaryTracker(BASE + 40).push(Buffer.alloc(24)), /record length 0/);
});

test('the WAL reader accepts a 1021 MB record from Postgres 15, but rejects a 1 GiB record', () => {
  const { bytes } = makeWal(BASE + 4096, [300]);
  const begin = (length: number): void => {
    bytes.writeUInt32LE(length, 0);
    const reader = new WalReader(BASE + 4096, TEST_VERSION);
    reader.push(BASE + 4096, bytes);
    assert.equal(reader.next(), undefined, 'the rest is still to come');
    new WalBoundaryTracker(BASE + 4096).push(bytes);
  };
  begin(1021 * 2 ** 20 + 55);
  assert.throws(() => begin(2 ** 30), /record length 1073741824/);
});

test('the WAL writer produces one valid record with the given fields', () => {
  const lsn = parseLsn('0/30FFFFF8');
  const { bytes, startLsn, endLsn } = encodeRecordAt({
    lsn,
    prevLsn: lsn - 64,
    rmid: RM_XLOG,
    info: 0,
    xid: 7,
    mainData: Buffer.alloc(88, 0xab),
    version: 18,
    systemId: TEST_SYSTEM_ID,
  });
  assert.deepEqual([startLsn, endLsn, bytes.length], [lsn, parseLsn('0/31000098'), 160]);
  checkPageHeader(bytes, 8, parseLsn('0/31000000'), 18);
  assert.equal(bytes.readBigUInt64LE(8 + 24), TEST_SYSTEM_ID);
  const whole = Buffer.concat([bytes.subarray(0, 8), bytes.subarray(48, 48 + 106)]);
  const record = decodeWalRecord(whole, startLsn, endLsn);
  assert.deepEqual([record.xid, record.prevLsn, record.mainLength], [7, lsn - 64, 88]);
  assert.throws(
    () => encodeRecordAt({ lsn: 4, prevLsn: 0, rmid: 0, info: 0, xid: 0, mainData: whole, version: 17, systemId: 0n }),
    RangeError,
  );
});

/**
 * Returns true if neither Strata's WAL reader nor Postgres checks the byte at `lsn`, so that its corruption goes
 * undetected. The unchecked bytes are the padding after a record, and the padding at the end of a page header.
 */
function isUnchecked(
  lsn: Lsn,
  records: readonly { readonly startLsn: Lsn; readonly endLsn: Lsn; readonly mainLength: number }[],
): boolean {
  const inPage = lsn % 8192;
  if (inPage >= 20 && inPage < 24) return true;
  if (inPage < 20) return false;
  for (const record of records) {
    if (lsn >= record.endLsn) continue;
    return lsn >= record.endLsn - padding(record);
  }
  return false;
}

function padding(record: { readonly startLsn: Lsn; readonly mainLength: number }): number {
  const total = 24 + (record.mainLength === 0 ? 0 : record.mainLength < 256 ? 2 : 5) + record.mainLength;
  return -total & 7;
}
