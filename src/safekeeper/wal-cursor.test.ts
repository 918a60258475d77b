/**
 * Tests `resumePoint`, which finds the LSN on a safekeeper's disk from which another safekeeper's lost WAL can be
 * recreated.
 */
import assert from 'node:assert/strict';
import { mkdtemp, open, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { type Lsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { RetainedWal } from './retained-wal.ts';
import { makeWal, MID_SEGMENT_LSN, SYSTEM_ID } from './synthetic-wal.test-data.ts';
import { resumePoint } from './wal-cursor.ts';
import { segmentPath, WalStore } from './wal-store.ts';

const IDENTITY = {
  tenantId: 'a'.repeat(32),
  timelineId: 'b'.repeat(32),
  startLsn: MID_SEGMENT_LSN,
  pgVersion: 17,
  systemId: String(SYSTEM_ID),
};
const LOCAL_START = segmentStart(MID_SEGMENT_LSN) + WAL_SEGMENT_SIZE;
const WAL = makeWal(MID_SEGMENT_LSN, Array<number>(200).fill(100_000));
/** The end LSN of the WAL record that spans the first and second segments. */
const FIRST_END = WAL.ends.find((endLsn) => endLsn > LOCAL_START)!;

/** Creates a timeline's WAL on disk, and then deletes its first segment. */
async function trimmedLog(
  context: TestContext,
): Promise<{ directory: string; resume: (commitLsn: Lsn) => Promise<Lsn> }> {
  const directory = await mkdtemp(join(tmpdir(), 'strata-wal-cursor-'));
  context.after(() => rm(directory, { recursive: true }));
  const store = new WalStore(directory, IDENTITY);
  await store.create();
  await store.fill(MID_SEGMENT_LSN, WAL.bytes);
  await rm(segmentPath(directory, MID_SEGMENT_LSN));
  const extent = { logStartLsn: MID_SEGMENT_LSN, localStartLsn: LOCAL_START, offloadedLsn: LOCAL_START };
  const retained = new RetainedWal(directory, extent, () => {});
  return {
    directory,
    resume: (commitLsn) => resumePoint({ kept: retained, identity: IDENTITY, commitLsn, directory }),
  };
}

test('resumePoint returns the first WAL record boundary on disk, at or below the commit LSN', async (context) => {
  const { resume } = await trimmedLog(context);
  assert.equal(await resume(WAL.endLsn), FIRST_END);
  assert.equal(await resume(FIRST_END), FIRST_END);
  await assert.rejects(resume(LOCAL_START + 2000), { code: 'unavailable' });
});

test('resumePoint fails if the WAL around the first record boundary is corrupt', async (context) => {
  const { directory, resume } = await trimmedLog(context);
  const file = await open(segmentPath(directory, LOCAL_START), 'r+');
  context.after(() => file.close());
  // Corrupt the remaining-length field of the first page header, and then bytes of the following record.
  for (const lsn of [LOCAL_START + 16, LOCAL_START + 17, FIRST_END, FIRST_END + 5_000]) {
    const byte = Buffer.alloc(1);
    await file.read(byte, 0, 1, segmentOffset(lsn));
    await file.write(Buffer.from([byte[0]! ^ 8]), 0, 1, segmentOffset(lsn));
    await assert.rejects(resume(WAL.endLsn), { name: 'WalError' });
    await file.write(byte, 0, 1, segmentOffset(lsn));
  }
  assert.equal(await resume(WAL.endLsn), FIRST_END);
});
