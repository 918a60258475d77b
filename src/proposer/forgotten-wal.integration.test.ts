/** Tests elections among safekeepers that have an old copy of their disk, or that never had the timeline. */
import assert from 'node:assert/strict';
import { cp, mkdtemp, readdir, readFile, rename, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { FileSystemStore } from '../object-store/file-system-store.ts';
import { ObjectSeries } from '../object-store/object-series.ts';
import { WITNESS_DIRECTORY } from '../safekeeper/disk-epoch.ts';
import type { SafekeeperConfig } from '../safekeeper/main.ts';
import { makeWal, MID_SEGMENT_LSN } from '../safekeeper/synthetic-wal.test-data.ts';
import type { ProposerOptions } from './proposer.ts';
import { Cluster } from '../../test/local-safekeepers.ts';

const wal = makeWal(MID_SEGMENT_LSN, [100, 2_000, 300]);

/**
 * Copies a directory, and returns a function that rolls it back. As with a snapshot of a volume, the directory keeps
 * its inode. The replaced contents are moved to `<directory>.original`.
 */
async function snapshot(directory: string): Promise<() => Promise<void>> {
  await cp(directory, `${directory}.copy`, { recursive: true });
  return async () => {
    await cp(directory, `${directory}.original`, { recursive: true });
    for (const name of await readdir(directory)) await rm(join(directory, name), { recursive: true });
    await cp(`${directory}.copy`, directory, { recursive: true });
  };
}

/** Removes the record of a safekeeper's disk epoch from /dev/shm, as a reboot does. */
async function reboot(dataDir: string): Promise<void> {
  for (const name of await readdir(WITNESS_DIRECTORY)) {
    const path = join(WITNESS_DIRECTORY, name);
    if ((await readFile(path, 'latin1').catch(() => '')).includes(JSON.stringify(dataDir))) await rm(path);
  }
}

async function storedEpoch(objectStore: string): Promise<string> {
  const series = new ObjectSeries(FileSystemStore.at(objectStore), 'safekeepers/1/epoch');
  return Buffer.concat(await series.read()).toString('hex');
}

async function start(context: TestContext, config: Partial<SafekeeperConfig>) {
  const root = await mkdtemp(join(tmpdir(), 'strata-proposer-store-'));
  const objectStore = join(root, 'objects');
  await FileSystemStore.open(objectStore);
  const cluster = await Cluster.start(context, 3, { objectStore, ...config });
  context.after(() => rm(root, { recursive: true }));
  const elect = (options: Partial<ProposerOptions> = {}) =>
    cluster.elect({ mayCreate: false, signal: AbortSignal.timeout(60_000), ...options });
  const assertNoElection = (options: Partial<ProposerOptions> = {}) =>
    assert.rejects(elect({ signal: AbortSignal.timeout(3_500), ...options }));
  const diskOf = (index: number): string => join(cluster.root, `safekeeper-${index}`);
  const commit = async (): Promise<void> => {
    const proposer = await elect({ mayCreate: true });
    proposer.append(wal.startLsn, wal.bytes);
    await proposer.waitCommitted(wal.endLsn);
    await proposer.close();
  };
  const snapshotInPlace = async (): Promise<() => Promise<void>> => {
    await cluster.stopOne(0);
    const restore = await snapshot(diskOf(0));
    await cluster.startOne(0);
    return restore;
  };
  /**
   * Makes safekeeper 0 forget a commit. Commits WAL on safekeepers 0 and 1 only, and stops both. Then restores
   * safekeeper 0's disk from a snapshot taken before the commit.
   */
  const loseCommit = async (takeSnapshot = snapshotInPlace): Promise<void> => {
    const first = await elect({ mayCreate: true });
    await first.waitEqual(AbortSignal.timeout(60_000));
    await first.close();
    const restore = await takeSnapshot();
    await cluster.stopOne(2);
    await commit();
    for (const index of [0, 1]) await cluster.stopOne(index);
    await restore();
    await cluster.startOne(2);
  };
  return { cluster, objectStore, diskOf, elect, assertNoElection, commit, loseCommit };
}

test('a safekeeper with an old copy of its disk does not vote until the others have repaired it', async (context) => {
  const { cluster, elect, assertNoElection, loseCommit } = await start(context, { checksDisk: true });
  await loseCommit(() => cluster.snapshot(0));
  await cluster.startOne(0);
  await assert.rejects(cluster.status(0), /old copy of its disk/);
  await cluster.stopOne(0);
  await cluster.startOne(0);
  await assertNoElection();
  await cluster.startOne(1);
  const repairer = await elect();
  await repairer.waitEqual(AbortSignal.timeout(60_000));
  await repairer.close();
  for (const index of [0, 1]) await cluster.stopOne(index);
  await cluster.startOne(0);
  assert.equal((await elect()).startLsn, wal.endLsn);
});

test('the object store learns every epoch of a disk, whatever the upload interval', async (context) => {
  const storeAccess = { ownerEpoch: 0, uploadIntervalMs: 3_600_000 };
  const { objectStore, diskOf, elect } = await start(context, { checksDisk: true, storeAccess });
  const read = (...path: string[]) => readFile(join(...path, 'epoch'), 'hex').catch(() => '');
  const [raised, stored] = [new Set<string>(), new Set<string>()];
  while (raised.size < 6) {
    await (await elect({ mayCreate: true })).close();
    raised.add(await read(diskOf(0)));
    stored.add(await storedEpoch(objectStore));
    await sleep(100);
  }
  // The last upload is still in progress, and the polls can miss another.
  assert(stored.size >= 4, `${stored.size} epochs were uploaded`);
});

test('a safekeeper accepts its original disk again after starting with an old copy of it', async (context) => {
  const { cluster, elect, loseCommit } = await start(context, { checksDisk: true });
  await loseCommit();
  await cluster.startOne(0);
  await cluster.wipeOne(0);
  await rename(join(cluster.root, 'safekeeper-0.original'), join(cluster.root, 'safekeeper-0'));
  await cluster.startOne(0);
  assert.equal((await elect()).startLsn, wal.endLsn);
});

test('a safekeeper on an old disk copy does not vote, even while the object store is down', async (context) => {
  const { cluster, objectStore, elect, assertNoElection, loseCommit } = await start(context, { checksDisk: true });
  await loseCommit();
  await rename(objectStore, `${objectStore}.away`);
  await cluster.startOne(0);
  await assertNoElection();
  await assert.rejects(cluster.status(0), /old copy of its disk/);
  await cluster.startOne(1);
  assert.equal((await elect()).startLsn, wal.endLsn);
});

test('an old disk copy is detected even if it was taken during an object store outage', async (context) => {
  const { cluster, objectStore, elect, loseCommit } = await start(context, { checksDisk: true });
  const first = await elect({ mayCreate: true });
  await first.waitEqual(AbortSignal.timeout(60_000));
  await first.close();
  await rename(objectStore, `${objectStore}.away`);
  await loseCommit();
  await rename(`${objectStore}.away`, objectStore);
  await cluster.startOne(0);
  await assert.rejects(cluster.status(0), /old copy of its disk/);
});

test('after a reboot, a safekeeper starts only if the object store answers or its disk is empty', async (context) => {
  const { cluster, objectStore, diskOf, loseCommit } = await start(context, { checksDisk: true });
  await loseCommit();
  await rename(objectStore, `${objectStore}.away`);
  await rm(join(diskOf(0), 'epoch')); // Release 0.4 wrote no epoch.
  for (const index of [0, 1]) {
    await reboot(diskOf(index));
    await assert.rejects(cluster.startOne(index), /waits for the object store, to check that .* is not an old copy/);
  }
  await cluster.wipeOne(2);
  await reboot(diskOf(2));
  await cluster.startOne(2);
  await rename(`${objectStore}.away`, objectStore);
  for (const index of [0, 1]) await cluster.startOne(index);
  await assert.rejects(cluster.status(0), /old copy of its disk/);
  assert.equal(await cluster.flushLsn(1), wal.endLsn);
});

test('a safekeeper detects its old disk copy via the object store if /dev/shm is also stale', async (context) => {
  const lost = Promise.withResolvers<string>();
  const { cluster, objectStore, diskOf, loseCommit } = await start(context, { checksDisk: true, onLost: lost.resolve });
  await loseCommit();
  // Make /dev/shm record only the old disk copy's epoch, as if the original disk had moved to another host.
  await reboot(diskOf(0));
  await rename(join(objectStore, 'safekeepers/1'), join(objectStore, 'hidden'));
  await cluster.startOne(0);
  await cluster.stopOne(0);
  await rm(join(objectStore, 'safekeepers/1'), { recursive: true, force: true });
  await rename(join(objectStore, 'hidden'), join(objectStore, 'safekeepers/1'));
  await rename(objectStore, `${objectStore}.away`);
  await cluster.startOne(0);
  await (await cluster.elect({ mayCreate: false, signal: AbortSignal.timeout(60_000) })).close();
  await rename(`${objectStore}.away`, objectStore);
  await lost.promise;
  await cluster.stopOne(0);
  await cluster.startOne(0);
  await assert.rejects(cluster.status(0), /old copy of its disk/);
});

for (const isInCluster of [false, true]) {
  const outcome = isInCluster ? 'an old copy in a cluster' : 'accepted on one machine';
  test(`a disk that is rolled back together with the object store is ${outcome}`, async (context) => {
    const { cluster, objectStore, diskOf, elect, commit } = await start(context, { checksDisk: true, isInCluster });
    const first = await elect({ mayCreate: true });
    await first.waitEqual(AbortSignal.timeout(60_000));
    await first.close();
    for (const index of [0, 1, 2]) await cluster.stopOne(index);
    const restores = [await snapshot(diskOf(0)), await snapshot(objectStore)];
    const before = await storedEpoch(objectStore);
    for (const index of [0, 1]) await cluster.startOne(index);
    await commit();
    while ((await storedEpoch(objectStore)) === before) await sleep(20);
    for (const index of [0, 1]) await cluster.stopOne(index);
    for (const restore of restores) await restore();
    await cluster.startOne(0);
    if (isInCluster) await assert.rejects(cluster.status(0), /old copy of its disk/);
    else assert.equal(await cluster.flushLsn(0), wal.startLsn);
  });
}

test('an election keeps all ingested WAL even if a safekeeper has an undetected old disk', async (context) => {
  const { cluster, elect, assertNoElection, loseCommit } = await start(context, {});
  await loseCommit();
  await cluster.startOne(0);
  const timeline = { ...cluster.timeline, ingestedLsn: wal.endLsn };
  await assertNoElection({ timeline });
  await cluster.startOne(1);
  const proposer = await elect({ timeline });
  assert.equal(proposer.startLsn, wal.endLsn);
  await proposer.close();
  const beyond = { ...timeline, ingestedLsn: wal.endLsn + 8 };
  await assert.rejects(elect({ timeline: beyond }), /but no safekeeper has that WAL/);
});

test('an election succeeds if one safekeeper has the WAL and another never had the timeline', async (context) => {
  const { cluster, elect, commit } = await start(context, { isInCluster: true });
  await cluster.noteCaughtUp(2);
  await cluster.stopOne(2);
  await commit();
  await cluster.wipeOne(1);
  await cluster.startOne(2);
  assert.equal((await elect()).startLsn, wal.endLsn);
  assert.deepEqual(await cluster.walOf(2, wal.endLsn), wal.bytes);
});

test('a safekeeper that has lost a timeline does not claim that it never had it', async (context) => {
  const { cluster, assertNoElection, commit } = await start(context, { isInCluster: true });
  for (const index of [0, 1, 2]) await cluster.noteCaughtUp(index);
  await commit();
  for (const index of [1, 2]) await cluster.stopOne(index);
  await rm(join(cluster.root, 'safekeeper-1', cluster.timeline.tenantId), { recursive: true });
  await cluster.startOne(1);
  await assertNoElection();
  await cluster.wipeOne(1);
  await cluster.startOne(1);
  await assertNoElection();
});
