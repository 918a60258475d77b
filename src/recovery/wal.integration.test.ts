/** Tests the way of WAL from real safekeepers through batches to a new owner of the object store. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Cluster, log } from '../../test/local-safekeepers.ts';
import type { PageserverTimelineStatus } from '../api/pageserver.ts';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { fixedSafekeepers } from '../api/safekeeper-set.ts';
import type { LeaseRequest } from '../consensus/lease.ts';
import { FaultyStore, StoreCrash } from '../object-store/faulty-store.ts';
import { openObjectStore } from '../object-store/open-object-store.ts';
import { restoreWal, scrubWal } from '../orchestration/admin/scrub-wal.ts';
import { LogRebuild } from '../orchestration/quorum/log-rebuild.ts';
import { storeWal } from '../orchestration/quorum/store-wal.ts';
import { type Lsn, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { ProposerPeer } from '../proposer/proposer-peer.ts';
import { StoredBatches } from '../safekeeper/batches/stored-batches.ts';
import { OffloadedWal } from '../safekeeper/offloaded-wal.ts';
import { makeWal, MID_SEGMENT_LSN, SYSTEM_ID, type SyntheticWal } from '../safekeeper/synthetic-wal.test-data.ts';
import { recoverWal } from './wal.ts';

const ROOT = mkdtempSync(join(tmpdir(), 'strata-recovered-wal-'));
after(() => rmSync(ROOT, { recursive: true }));

const NEVER_MS = 3_600_000;
/** The records cross a segment boundary inside record 21. */
const START_LSN = segmentStart(MID_SEGMENT_LSN) + WAL_SEGMENT_SIZE - 62_000;
const WAL = history(0, 0);

/** Returns 130 records, which differ from those of other salts after the first `sharedCount`. */
function history(sharedCount: number, salt: number): SyntheticWal {
  return makeWal(
    START_LSN,
    Array.from({ length: 130 }, (_, index) => 3_000 + (index < sharedCount ? 0 : 8 * salt)),
  );
}

function endOf(count: number, wal = WAL): Lsn {
  return wal.ends[count - 1] ?? START_LSN;
}

function bytesOf(from: number, to: number, wal = WAL): Buffer {
  return wal.bytes.subarray(endOf(from, wal) - START_LSN, endOf(to, wal) - START_LSN);
}

function newTimeline(): TimelineIdentity {
  const timelineId = randomBytes(16).toString('hex');
  return { tenantId: 'a'.repeat(32), timelineId, startLsn: START_LSN, pgVersion: 17, systemId: String(SYSTEM_ID) };
}

class Bucket {
  readonly path = mkdtempSync(join(ROOT, 'store-'));

  constructor() {
    mkdirSync(join(this.path, '.partial')); // Without it, the directory counts as unmounted.
  }

  open(ownerEpoch: number) {
    return openObjectStore(this.path, { access: { ownerEpoch } });
  }

  start(context: TestContext, { count = 1, ownerEpoch = 0, uploadIntervalMs = NEVER_MS, quietMs = NEVER_MS } = {}) {
    const offload = { quietMs, lookMs: quietMs === NEVER_MS ? NEVER_MS : 20 };
    const storeAccess = { ownerEpoch, uploadIntervalMs };
    return Cluster.start(context, count, { objectStore: this.path, safekeeperCount: count, storeAccess, offload });
  }

  async batches(epoch = 0) {
    const batches = new StoredBatches(await this.open(epoch));
    await batches.refresh();
    return batches.known.toSorted((a, b) => a.name.localeCompare(b.name));
  }

  async recover(epoch: number, timeline: TimelineIdentity, layersLsn = START_LSN) {
    return (await recoverWal(await this.open(epoch), [{ ...timeline, layersLsn }])).get(timeline.timelineId)!;
  }

  /** Returns all contiguous WAL that an owner sees. */
  async read(epoch: number, timeline: TimelineIdentity, fromLsn = START_LSN): Promise<Buffer> {
    const segment = await new OffloadedWal(await this.open(epoch)).find(timeline, fromLsn);
    if (segment === undefined) return Buffer.alloc(0);
    const rest = await this.read(epoch, timeline, segment.endLsn);
    return Buffer.concat([segment.bytes.subarray(fromLsn - segment.fromLsn), rest]);
  }

  async rebuild(cluster: Cluster, epoch: number, timeline: TimelineIdentity, lsn = START_LSN) {
    const status = { lastRecordLsn: lsn, diskConsistentLsn: lsn, remoteConsistentLsn: lsn, startLsn: START_LSN };
    const pageserver = {
      timelineIdentity: async () => ({ ...timeline, hasWal: lsn > START_LSN }),
      timelineStatus: async () => status as PageserverTimelineStatus,
      listTimelines: async () => [],
      timestampOfLsn: async () => undefined,
      flush: async () => {},
    };
    const [safekeepers, wal] = [fixedSafekeepers(cluster.addresses), new OffloadedWal(await this.open(epoch))];
    const rebuild = new LogRebuild({ safekeepers, pageserver, token: await cluster.token(), wal, log });
    return (await rebuild.rebuild(timeline.timelineId).finally(() => rebuild.close()))?.keptLsn;
  }
}

async function commit(cluster: Cluster, timeline: TimelineIdentity, from: number, to: number, wal = WAL) {
  const proposer = await cluster.elect({ timeline });
  proposer.append(endOf(from, wal), bytesOf(from, to, wal));
  await eventually(() => proposer.commitLsn === endOf(to, wal));
  await proposer.close();
}

async function store(cluster: Cluster, timeoutMs = 20_000): Promise<boolean> {
  return storeWal(fixedSafekeepers(cluster.addresses), await cluster.token(), timeoutMs);
}

async function uploadOf(cluster: Cluster, { tenantId, timelineId }: TimelineIdentity, index = 0) {
  const client = await cluster.client(index);
  return (await client.status(tenantId, timelineId).finally(() => client.close())).upload!;
}

async function eventually(condition: () => boolean | Promise<boolean>): Promise<void> {
  for (const deadline = Date.now() + 20_000; !(await condition()); await sleep(10))
    assert(Date.now() < deadline, `waited in vain for ${String(condition)}`);
}

test('a quorum stores many timelines in one batch, and a clean stop marks the end of the commits', async (context) => {
  const bucket = new Bucket();
  const cluster = await bucket.start(context, { count: 3 });
  const timelines = Array.from({ length: 5 }, newTimeline);
  for (const timeline of timelines) await commit(cluster, timeline, 0, 30);
  const committedAtMs = Date.now();
  await sleep(5);
  for (const index of [0, 1, 2]) await cluster.stopOne(index);
  assert.deepEqual(
    (await bucket.batches()).map(({ pieces }) => pieces.length).filter((count) => count > 0),
    [5],
  );
  const { endLsn, completeAtMs } = await bucket.recover(1, timelines[0]!);
  assert.equal(endLsn, endOf(30));
  assert(completeAtMs! >= committedAtMs);
  assert.deepEqual(await bucket.read(1, timelines[0]!), bytesOf(0, 30));
  assert.equal((await bucket.read(1, timelines[1]!)).length, 0);
});

test('another safekeeper uploads while the first is down, and marks the end of the commits', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context, { count: 3, uploadIntervalMs: 500 });
  await commit(cluster, timeline, 0, 5);
  await cluster.stopOne(0);
  const beforeMs = Date.now();
  await commit(cluster, timeline, 5, 9);
  await eventually(async () => (await uploadOf(cluster, timeline, 2)).storedLsn === endOf(9));
  await eventually(async () => (await bucket.batches()).some(({ completeAtMs }) => completeAtMs >= beforeMs));
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(9));
});

test('a start marks the end of the commits, because a crash may have prevented that', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context, { uploadIntervalMs: 500 });
  await commit(cluster, timeline, 0, 5);
  await cluster.stopOne(0);
  const stoppedAtMs = Date.now();
  await cluster.startOne(0);
  await eventually(async () => (await bucket.batches()).some(({ completeAtMs }) => completeAtMs > stoppedAtMs + 5));
});

test('in a cluster, a restarted safekeeper marks the end of the commits once it has caught up', async (context) => {
  const [bucket, busy, idle] = [new Bucket(), newTimeline(), newTimeline()];
  const storeAccess = { ownerEpoch: 0, uploadIntervalMs: NEVER_MS };
  const cluster = await Cluster.start(context, 3, { objectStore: bucket.path, storeAccess, isInCluster: true });
  await commit(cluster, busy, 0, 5);
  const committedAtMs = Date.now();
  // In a cluster, a stop leaves the same batches as a crash after an upload: their time is before the last commit.
  await Promise.all([0, 1, 2].map((index) => cluster.stopOne(index)));
  storeAccess.uploadIntervalMs = 500;
  for (const index of [0, 1, 2]) await cluster.startOne(index);
  for (const index of [0, 1, 2]) await cluster.noteCaughtUp(index);
  await eventually(async () => (await bucket.batches()).some(({ completeAtMs }) => completeAtMs > committedAtMs));
  assert((await bucket.recover(1, idle)).completeAtMs! > committedAtMs);
});

for (const [side, skewMs] of [
  ['behind', 3_600_000],
  ['ahead of', -3_600_000],
] as const) {
  test(`the recovered time is on the compute's clock if the safekeepers are ${side} it`, async (context) => {
    const [bucket, busy, idle] = [new Bucket(), newTimeline(), newTimeline()];
    const storeAccess = { ownerEpoch: 0, uploadIntervalMs: 500 };
    const cluster = await Cluster.start(context, 1, { objectStore: bucket.path, storeAccess, isInCluster: true });
    const computeMs = () => Date.now() + skewMs;
    const ask: ProposerPeer['askForLease'] = Reflect.get(ProposerPeer.prototype, 'askForLease');
    context.mock.method(ProposerPeer.prototype, 'askForLease', function (this: ProposerPeer, request: LeaseRequest) {
      const nowMs = computeMs();
      const clock = context.mock.method(Date, 'now', () => nowMs);
      ask.call(this, request);
      clock.mock.restore();
    });
    let isHeld = false;
    const lease = { revokedTerm: undefined, hold: () => (isHeld = true), revoke: () => {} };
    const proposer = await cluster.elect({ timeline: busy, lease, signal: context.signal });
    proposer.append(START_LSN, bytesOf(0, 5));
    await eventually(() => isHeld && proposer.commitLsn === endOf(5));
    const committedAtMs = computeMs();
    await proposer.close();
    // The restarted safekeeper has never heard from the compute. Only its batches remain.
    await cluster.stopOne(0);
    const earlier = await bucket.batches();
    await cluster.startOne(0);
    await cluster.noteCaughtUp(0);
    await eventually(async () => (await bucket.batches()).some(({ name }) => name > earlier.at(-1)!.name));
    await cluster.stopOne(0);
    for (const { name } of earlier) rmSync(join(bucket.path, name), { force: true });
    const shards = { timelineIds: [busy.timelineId, idle.timelineId] };
    const timelines = [busy, idle].map((timeline) => ({ ...timeline, layersLsn: START_LSN, shards }));
    for (const { completeAtMs } of (await recoverWal(await bucket.open(1), timelines)).values())
      assert(completeAtMs! > committedAtMs - 600_000 && completeAtMs! <= computeMs());
  });
}

test('the time of an idle timeline advances while another is too far behind for batches', async (context) => {
  const [bucket, busy, idle] = [new Bucket(), newTimeline(), newTimeline()];
  const cluster = await bucket.start(context, { uploadIntervalMs: 500 });
  await commit(cluster, busy, 0, 1, makeWal(START_LSN, [2 * WAL_SEGMENT_SIZE]));
  const committedAtMs = Date.now();
  await eventually(async () => (await bucket.batches()).some(({ completeAtMs }) => completeAtMs > committedAtMs));
  const timelines = [busy, idle, newTimeline()].map((timeline, index) => ({
    ...timeline,
    layersLsn: START_LSN,
    safekeepers: index < 2 ? [1] : [4, 5, 6],
  }));
  const [behind, complete, ofOtherGroup] = (await recoverWal(await bucket.open(1), timelines)).values();
  assert(behind!.completeAtMs! < committedAtMs && complete!.completeAtMs! > committedAtMs);
  assert.equal(ofOtherGroup!.completeAtMs, undefined);
});

test('commits continue during an outage of the store, which shows as a delay', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context);
  await commit(cluster, timeline, 0, 5);
  assert(await store(cluster));
  renameSync(bucket.path, `${bucket.path}-away`);
  await commit(cluster, timeline, 5, 9);
  assert(!(await store(cluster, 300)));
  const { storedLsn, delayMs } = await uploadOf(cluster, timeline);
  assert.deepEqual([storedLsn, delayMs >= 250], [endOf(5), true]);
  renameSync(`${bucket.path}-away`, bucket.path);
  assert(await store(cluster));
  assert.deepEqual(await uploadOf(cluster, timeline), { storedLsn: endOf(9), delayMs: 0, isFailing: false });
});

test('WAL that a lost leader has left uncommitted shows as a delay, until it is stored', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context, { count: 3 });
  const proposer = await cluster.elect({ timeline });
  const client = await cluster.client(0);
  context.after(() => client.close());
  const status = () => client.status(timeline.tenantId, timeline.timelineId);
  await proposer.waitEqual(AbortSignal.timeout(60_000));
  for (const index of [1, 2]) await cluster.stopOne(index);
  proposer.append(START_LSN, bytesOf(0, 5));
  await eventually(async () => (await status()).flushLsn === endOf(5));
  assert.equal((await uploadOf(cluster, timeline)).delayMs, 0, 'a connected leader has acknowledged none of it');
  await proposer.close();
  await eventually(async () => (await uploadOf(cluster, timeline)).delayMs > 0);
  await cluster.startOne(1);
  await commit(cluster, timeline, 5, 9);
  assert(await store(cluster));
  assert.deepEqual(await uploadOf(cluster, timeline), { storedLsn: endOf(9), delayMs: 0, isFailing: false });
});

test("a deleted timeline's WAL leaves the batches, and that of the others stays", async (context) => {
  const [bucket, kept, deleted] = [new Bucket(), newTimeline(), newTimeline()];
  const storeAccess = { ownerEpoch: 0, uploadIntervalMs: NEVER_MS };
  const cluster = await Cluster.start(context, 1, { objectStore: bucket.path, storeAccess });
  for (const timeline of [kept, deleted]) await commit(cluster, timeline, 0, 5);
  await store(cluster);
  const client = await cluster.client(0);
  await client.deleteTimeline(deleted.tenantId, deleted.timelineId).finally(() => client.close());
  await cluster.stopOne(0);
  storeAccess.uploadIntervalMs = 20;
  await cluster.startOne(0);
  await eventually(async () => !JSON.stringify(await bucket.batches()).includes(deleted.timelineId));
  assert.equal((await bucket.recover(1, kept)).endLsn, endOf(5));
});

test('many batches are merged, a corrupt one is replaced, and covered ones are deleted', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context, { uploadIntervalMs: 20 });
  await commit(cluster, timeline, 0, 110);
  await store(cluster);
  const opened = await bucket.open(0);
  const [first] = await bucket.batches();
  const batches = new StoredBatches(opened);
  const pieces = await batches.read(first!, first!.pieces);
  await cluster.stopOne(0);
  for (let count = 0; count < 100; count++) await batches.put(pieces, { members: [1], completeAtMs: 0, behind: {} });
  await cluster.startOne(0);
  await eventually(async () => (await bucket.batches()).length === 1);
  await cluster.stopOne(0);
  await opened.put((await bucket.batches())[0]!.name, randomBytes(2_000));
  await assert.rejects(bucket.recover(1, timeline), /wal-batches\/.* is corrupt/);
  await cluster.startOne(0);
  await eventually(() => batches.refresh().then(() => batches.damaged.length === 0));
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(110));
  await cluster.stopOne(0);

  const successor = await bucket.start(context, { ownerEpoch: 1, uploadIntervalMs: 20, quietMs: 500 });
  await bucket.rebuild(successor, 1, timeline);
  for (const from of [110, 111, 112]) await commit(successor, timeline, from, from + 1).then(() => store(successor));
  await eventually(async () => (await bucket.read(1, timeline)).equals(bytesOf(0, 113)));
  await eventually(async () => (await opened.list('wal-batches/')).objects.length === 1);
});

test('slowly writing timelines do not each upload a partial segment at every pause', async (context) => {
  const bucket = new Bucket();
  const cluster = await bucket.start(context, { quietMs: 1_500 });
  const timelines = Array.from({ length: 6 }, newTimeline);
  const countWith = async (count: number): Promise<number> => {
    const stored = await Promise.all(timelines.map((timeline) => bucket.read(0, timeline)));
    return stored.filter((bytes) => bytes.equals(bytesOf(0, count))).length;
  };
  await Promise.all(timelines.map((timeline) => commit(cluster, timeline, 0, 1)));
  await eventually(async () => (await countWith(1)) === timelines.length);
  await Promise.all(timelines.map((timeline) => commit(cluster, timeline, 1, 2)));
  await sleep(2_000);
  assert((await countWith(2)) < timelines.length);
});

test('WAL that an old owner uploads after a recovery is ignored, also by later recoveries', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const old = await bucket.start(context, { quietMs: 50 });
  await commit(old, timeline, 0, 10);
  await store(old);
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(10));
  await commit(old, timeline, 10, 60);
  await store(old);
  await eventually(async () => (await bucket.read(0, timeline)).equals(bytesOf(0, 60)));
  assert.deepEqual(await bucket.read(1, timeline), bytesOf(0, 10));

  const [successor, diverged] = [await bucket.start(context, { ownerEpoch: 1 }), history(10, 1)];
  assert.equal(await bucket.rebuild(successor, 1, timeline), endOf(10));
  await commit(successor, timeline, 10, 25, diverged);
  await store(successor);
  for (const epoch of [3, 4]) {
    assert.equal((await bucket.recover(epoch, timeline)).endLsn, endOf(25, diverged));
    assert.deepEqual(await bucket.read(epoch, timeline), bytesOf(0, 25, diverged));
  }
  await assert.rejects(bucket.recover(2, timeline), { code: 'conflict' });
});

test('a recovery can crash at any request', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context);
  for (const from of [0, 15]) await commit(cluster, timeline, from, from + 15).then(() => store(cluster));
  for (let ownerEpoch = 1; ; ownerEpoch++) {
    const faulty = new FaultyStore(await bucket.open(ownerEpoch), ({ index }) =>
      index === ownerEpoch - 1 ? { kind: 'crash', when: 'after' } : undefined,
    );
    Object.defineProperty(faulty, 'ownerEpoch', { value: ownerEpoch });
    const result = await recoverWal(faulty, [{ ...timeline, layersLsn: START_LSN }]).catch((error: unknown) =>
      assert(error instanceof StoreCrash),
    );
    if (result !== undefined) return assert.deepEqual(await bucket.read(ownerEpoch, timeline), bytesOf(0, 30));
  }
});

test('WAL ends with a whole record, and a child that branches off later is detached', async () => {
  const [bucket, parent, child, grandchild] = [new Bucket(), newTimeline(), newTimeline(), newTimeline()];
  const range = { fromLsn: START_LSN, endLsn: START_LSN + 62_000, bytes: WAL.bytes.subarray(0, 62_000) };
  await new OffloadedWal(await bucket.open(0)).put({
    ...parent,
    ...range,
    history: [{ term: 0, startLsn: START_LSN }],
  });
  const lsn = endOf(21);
  const recovered = await recoverWal(await bucket.open(1), [
    { ...parent, layersLsn: START_LSN },
    { ...child, layersLsn: lsn, ancestor: { timelineId: parent.timelineId, lsn } },
    { ...grandchild, layersLsn: lsn, ancestor: { timelineId: child.timelineId, lsn } },
  ]);
  assert.deepEqual(
    Array.from(recovered.values(), ({ isDetached }) => isDetached),
    [false, true, true],
  );
  assert.deepEqual(await bucket.read(1, parent), bytesOf(0, 20));
});

test('a log that began anew after its layers can be recovered again', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const old = await bucket.start(context);
  await commit(old, timeline, 0, 5);
  await store(old);
  for (const [ownerEpoch, from, to] of [
    [1, 8, 12],
    [2, 12, 30],
    [3, 30, 31],
  ] as const) {
    assert.equal((await bucket.recover(ownerEpoch, timeline, endOf(8))).endLsn, endOf(from));
    const cluster = await bucket.start(context, { ownerEpoch });
    assert.equal(await bucket.rebuild(cluster, ownerEpoch, timeline, endOf(8)), endOf(from));
    await commit(cluster, timeline, from, to);
    assert(await store(cluster));
  }
  assert.deepEqual(await bucket.read(3, timeline, endOf(8)), bytesOf(8, 30));
});

test('a recovery stops at a lost batch, and reports it', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await bucket.start(context);
  for (const from of [0, 3, 6]) await commit(cluster, timeline, from, from + 3).then(() => store(cluster));
  rmSync(join(bucket.path, (await bucket.batches())[1]!.name));
  const { endLsn, lostLsn, completeAtMs } = await bucket.recover(1, timeline);
  assert.deepEqual([endLsn, lostLsn, completeAtMs], [endOf(3), endOf(9), undefined]);
});

test('a rebuild after lost disks uses the batches, and a batch that arrives later is ignored', async (context) => {
  const [bucket, timeline, diverged] = [new Bucket(), newTimeline(), history(5, 1)];
  const lost = await bucket.start(context);
  await commit(lost, timeline, 0, 5);
  await store(lost);
  const cluster = await bucket.start(context);
  assert.equal(await bucket.rebuild(cluster, 0, timeline), endOf(5));
  await commit(lost, timeline, 5, 15);
  await store(lost);
  await commit(cluster, timeline, 5, 9, diverged);
  await store(cluster);
  await bucket.recover(1, timeline);
  assert.deepEqual(await bucket.read(1, timeline), bytesOf(0, 9, diverged));
});

test('a rebuild cuts off the abandoned record at the end of a segment', async (context) => {
  const [bucket, timeline, diverged] = [new Bucket(), newTimeline(), history(20, 1)];
  const range = { fromLsn: START_LSN, endLsn: START_LSN + 62_000, bytes: WAL.bytes.subarray(0, 62_000) };
  const wal = new OffloadedWal(await bucket.open(0));
  await wal.put({ ...timeline, ...range, history: [{ term: 0, startLsn: START_LSN }] });
  const cluster = await bucket.start(context, { quietMs: 50 });
  assert.equal(await bucket.rebuild(cluster, 0, timeline), endOf(20));
  await commit(cluster, timeline, 20, 25, diverged);
  await eventually(async () => (await wal.list(timeline)).at(-1)!.endLsn === endOf(25, diverged));
  assert((await bucket.read(0, timeline)).equals(bytesOf(0, 25, diverged)));
});

test('scrub finds and repairs a batch that is corrupt, truncated or lost', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const [cluster, opened] = [await bucket.start(context, { uploadIntervalMs: 20 }), await bucket.open(0)];
  await commit(cluster, timeline, 0, 9).then(() => store(cluster));
  const options = {
    ...{ store: opened, safekeepers: [{ address: cluster.addresses[0]!, token: await cluster.token() }] },
    ...{ startLsns: new Map<string, Lsn>(), rebuilt: new Set<string>() },
    ...{ isWanted: () => true, onProgress: () => {}, signal: context.signal },
  };
  for (const damage of [
    (bytes: Buffer) => bytes.fill(7, bytes.length - 8),
    (bytes: Buffer) => bytes.fill(7, 20, 28),
    (bytes: Buffer) => bytes.subarray(0, -8),
    () => undefined,
  ]) {
    const { name } = (await bucket.batches()).find(({ pieces }) => pieces.length > 0)!;
    const damaged = damage(await opened.get(name));
    await (damaged === undefined ? opened.delete(name) : opened.put(name, damaged));
    const { findings } = await scrubWal(options);
    assert.equal(findings[0]?.name, damaged === undefined ? 'wal-batches/' : name);
    assert.deepEqual(await restoreWal(options, findings), findings);
    assert.deepEqual((await scrubWal(options)).findings, []);
  }
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(9));
});

test('a request to replace the batches is not lost in a merge that runs or fails', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const [cluster, opened] = [await bucket.start(context, { uploadIntervalMs: 20 }), await bucket.open(0)];
  await commit(cluster, timeline, 0, 9).then(() => store(cluster));
  const client = await cluster.client(0);
  context.after(() => client.close());
  const requestRepair = () => client.offloadAgain(timeline.tenantId, timeline.timelineId);
  const batches = new StoredBatches(opened);
  const put = batches.put.bind(batches);
  let mergeCount = 0;
  // The store loses the batch of the first merge before that merge has ended, and rejects the second.
  context.mock.method(StoredBatches.prototype, 'put', async (...call: Parameters<typeof put>) => {
    if (call[0].length === 0) return put(...call);
    if (++mergeCount === 2) throw new Error('the store is unreachable');
    const batch = await put(...call);
    if (mergeCount === 1) await opened.delete(batch.name).then(requestRepair);
    return batch;
  });
  await requestRepair();
  await eventually(async () => mergeCount >= 3 && (await bucket.batches()).some(({ pieces }) => pieces.length > 0));
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(9));
});

test('a safekeeper uploads its WAL again to a store that was emptied', async (context) => {
  const [bucket, timeline] = [new Bucket(), newTimeline()];
  const cluster = await Cluster.start(context, 1, {
    ...{ objectStore: bucket.path, checksDisk: true, safekeeperCount: 1, offload: { quietMs: 20, lookMs: 20 } },
    storeAccess: { ownerEpoch: 0, uploadIntervalMs: NEVER_MS },
  });
  await commit(cluster, timeline, 0, 30);
  await eventually(async () => (await uploadOf(cluster, timeline)).storedLsn === endOf(30));
  await cluster.stopOne(0);
  for (const name of ['wal', 'wal-batches', 'safekeepers']) rmSync(join(bucket.path, name), { recursive: true });
  await cluster.startOne(0);
  await commit(cluster, timeline, 30, 31).then(() => store(cluster));
  assert.equal((await bucket.recover(1, timeline)).endLsn, endOf(31));
});

test("a small commit does not wait for the upload of another timeline's large batch", async (context) => {
  const [bucket, busy, slow] = [new Bucket(), newTimeline(), newTimeline()];
  const [begun, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  context.after(() => released.resolve());
  const batches = new StoredBatches(await bucket.open(0));
  const put = batches.put.bind(batches);
  context.mock.method(StoredBatches.prototype, 'put', async (...call: Parameters<typeof put>) => {
    if (call[0].some(({ head }) => head.timelineId === busy.timelineId)) await (begun.resolve(), released.promise);
    return put(...call);
  });
  const cluster = await bucket.start(context, { uploadIntervalMs: 500 });
  await commit(cluster, busy, 0, 1, makeWal(START_LSN, [WAL_SEGMENT_SIZE / 2]));
  await begun.promise;
  await commit(cluster, slow, 0, 1);
  await eventually(async () => (await uploadOf(cluster, slow)).storedLsn === endOf(1));
});

test("a timeline's segments do not wait until another timeline has uploaded all of its own", async (context) => {
  const [bucket, first, second] = [new Bucket(), newTimeline(), newTimeline()];
  const cluster = await bucket.start(context, { quietMs: 60_000 });
  const order: string[] = [];
  context.mock.method(OffloadedWal.prototype, 'put', async ({ timelineId }: TimelineIdentity) => {
    if (order.push(timelineId) === 1) await commit(cluster, second, 0, 30);
    await sleep(50);
  });
  await commit(cluster, first, 0, 1, makeWal(START_LSN, [3 * WAL_SEGMENT_SIZE]));
  await eventually(() => order.length >= 4);
  assert(order.slice(0, 3).includes(second.timelineId));
});
