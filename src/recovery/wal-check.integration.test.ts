/** Damages each WAL object of a small store in turn, and compares the check's forecast with the recovery. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { ObjectStore } from '../object-store/object-store.ts';
import { openObjectStore } from '../object-store/open-object-store.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { StoredBatches } from '../safekeeper/batches/stored-batches.ts';
import { writeInheritance } from '../safekeeper/inherited/inheritance.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import { makeWal, MID_SEGMENT_LSN, SYSTEM_ID } from '../safekeeper/synthetic-wal.test-data.ts';
import { abandonCorruptWal, previousWal, recoverWal } from './wal.ts';
import { checkWal } from './wal-check.ts';

/** The boundary lies inside record 21. */
const BOUNDARY_LSN = segmentStart(MID_SEGMENT_LSN) + WAL_SEGMENT_SIZE;
const START_LSN = BOUNDARY_LSN - 62_000;
const WAL = makeWal(START_LSN, Array<number>(50).fill(3_000));
const TIMELINES = ['a', 'b'].map((digit) => ({
  ...{ tenantId: 'a'.repeat(32), timelineId: digit.repeat(32), pgVersion: 17, systemId: String(SYSTEM_ID) },
  ...{ startLsn: START_LSN, layersLsn: START_LSN },
}));

const endOf = (count: number): Lsn => WAL.ends[count - 1] ?? START_LSN;

function piece(index: number, fromLsn: Lsn, endLsn: Lsn) {
  const head = { ...TIMELINES[index]!, fromLsn, endLsn, history: [{ term: 1, startLsn: START_LSN }] };
  return { head, bytes: WAL.bytes.subarray(fromLsn - START_LSN, endLsn - START_LSN) };
}

/** Timeline a has 30 records in segments and 20 in batches. Timeline b has 10 in a batch, 5 also in a segment. */
async function fill(store: ObjectStore) {
  await writeInheritance(store, 1, {});
  const segments = [
    piece(0, START_LSN, BOUNDARY_LSN),
    piece(0, BOUNDARY_LSN, endOf(30)),
    piece(1, START_LSN, endOf(5)),
  ];
  for (const { head, bytes } of segments) await new OffloadedWal(store).add({ ...head, bytes });
  const put = async (...pieces: ReturnType<typeof piece>[]) =>
    (await new StoredBatches(store).put(pieces, { members: [1], completeAtMs: 1, behind: {} })).name;
  const shared = await put(piece(0, endOf(30), endOf(45)), piece(1, START_LSN, endOf(10)));
  const last = await put(piece(0, endOf(45), endOf(50)));
  const [first, second, covered] = (await store.list('wal/')).objects.map(({ name }) => name);
  return { first, second, covered, shared, last, inheritance: 'wal-inherited/00000001' };
}

const flip = (at: number) => (bytes: Buffer) => bytes.with(at, ~bytes.at(at)!);
const truncate = (bytes: Buffer) => bytes.subarray(0, -1);

for (const [what, object, damage, counts] of [
  ['an earlier segment', 'first', flip(50), [0, 10]],
  ['the last segment', 'second', truncate, [20, 10]],
  ['a segment that a batch covers', 'covered', flip(-1), [50, 10]],
  ['a piece of a batch', 'shared', flip(-1), [30, 10]],
  ['the end of a batch', 'shared', truncate, [30, 10]],
  ['the head of a batch', 'shared', flip(20), [30, 5]],
  ['the head of the last batch', 'last', flip(20), [45, 10]],
  ['the record of inherited WAL', 'inheritance', truncate, [50, 10]],
] as const) {
  test(`damage to ${what} is found, and only the WAL that needs it is abandoned`, async () => {
    using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-wal-check-'));
    const open = (ownerEpoch?: number) => openObjectStore(directory.path, { mayCreate: true, access: { ownerEpoch } });
    const check = async () => checkWal(await previousWal(await open()), TIMELINES);
    const intact = { corrupt: [], gaps: new Map() };
    const [name, store] = [(await fill(await open(1)))[object]!, await open(2)];
    assert.deepEqual(await check(), intact);
    await store.put(name, damage(await store.get(name)));
    const { corrupt, gaps } = await check();
    assert.partialDeepStrictEqual(corrupt, [{ name }]);

    const ends = await recoverWal(store, TIMELINES, undefined, await abandonCorruptWal(store, TIMELINES));
    for (const [index, { timelineId }] of TIMELINES.entries()) {
      const { endLsn, lostLsn } = ends.get(timelineId)!;
      assert.deepEqual([endLsn, lostLsn], [endOf(counts[index]!), gaps.get(timelineId)?.lostLsn]);
    }
    assert.deepEqual(await check(), intact);
  });
}

test('a corrupt segment does not matter if the layers have all WAL', async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-wal-check-'));
  const store = await openObjectStore(directory.path, { mayCreate: true, access: { ownerEpoch: 1 } });
  const [wal, { head, bytes }] = [new OffloadedWal(store, 0), piece(0, START_LSN, endOf(5))];
  await wal.add({ ...head, bytes });
  await store.put((await wal.list(head))[0]!.name, Buffer.from('corrupt'));
  const timelines = [{ ...head, layersLsn: endOf(5) }];
  assert.deepEqual((await checkWal(wal, timelines)).corrupt, []);
  assert.equal((await recoverWal(store, timelines)).get(head.timelineId)!.endLsn, endOf(5));
});
