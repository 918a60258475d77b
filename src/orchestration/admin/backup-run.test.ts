import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { World } from '../../../test/harness/fake-world.ts';
import { StrataError } from '../../base/errors.ts';
import { copyMetadata } from '../../control/metadata/metadata-copy.ts';
import { type BranchRow, Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import { indexObjectName } from '../../pageserver/remote/object-names.ts';
import { encodeRemoteIndex } from '../../pageserver/remote/remote-index.ts';
import { listIndexes, readIndex } from '../../pageserver/remote/timeline-objects.ts';
import { BackupDirectory } from './backup-directory.ts';
import { BackupRun } from './backup-run.ts';
import type { BackupSource } from './backup-source.ts';

const tenantId = 'f'.repeat(32);
const idOf = (name: string): string => name.repeat(32);

/**
 * A fake sharded branch whose home shard is `a`. Each time that the backup calls `storeShards`, all shards are uploaded
 * at the same LSN: LSN 1 at the first call, LSN 2 at the second, and so on.
 */
interface Branch {
  shards: string[];
  removed: string[];
  version: number;
  recordedLsn: number;
  upload(name: string, lsn: number): Promise<void>;
}

/**
 * Runs a backup, and resolves to the LSN of each timeline in it. `afterPoints` runs after the shards are uploaded and
 * before their indexes are read.
 */
async function backUp(
  context: TestContext,
  afterPoints: (branch: Branch, lsn: number) => unknown,
): Promise<Record<string, number>> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-backup-run-'));
  const store = await FileSystemStore.open(join(directory, 'store'));
  let [sequence, lastLsn] = [0, 0];
  const upload = async (name: string, lsn: number): Promise<void> => {
    const own = { tenantId, timelineId: idOf(name), generation: 1, sequence: ++sequence, isDeleted: false };
    const lsns = { startLsn: 0, startRecordLsn: 0, diskConsistentLsn: lsn, diskConsistentRecordLsn: 0 };
    const timeline = { ...own, ...lsns, pgVersion: 17, ancestor: undefined, layers: [] } as const;
    await store.put(indexObjectName(own), encodeRemoteIndex({ ...own, timeline, layers: [] }));
  };
  const branch: Branch = { shards: ['a', 'b'], removed: [], version: 1, recordedLsn: 0, upload };
  const row = (name: string) => ({ timelineId: idOf(name), isReady: true, recordedLsn: branch.recordedLsn });
  const source: BackupSource = {
    store,
    readKeys: async () => new Map(),
    copyState: async (path) => {
      writeFileSync(path, '');
      const layout = { homeTimelineId: idOf('a'), version: branch.version };
      return [...branch.shards.map((name) => ({ ...row(name), layout })), ...branch.removed.map(row)];
    },
    storeHead: async (timelineId) => {
      await upload(timelineId[0]!, ++lastLsn);
      return lastLsn;
    },
    storeShards: async () => {
      const [names, lsn] = [branch.shards, ++lastLsn];
      for (const name of names) await upload(name, lsn);
      await afterPoints(branch, lsn);
      return names.map((name) => ({ timelineId: idOf(name), lsn, lastLsn: lsn }));
    },
  };
  const file = { version: 1, platform: 'ours', strataVersion: '1', startedAtMs: 1 } as const;
  const target = await BackupDirectory.open(join(directory, 'backup'), file);
  context.after(() => {
    target.close();
    rmSync(directory, { recursive: true, force: true });
  });
  await new BackupRun(source, target, new AbortController().signal).run();
  const written = await FileSystemStore.open(target.partial);
  const result: Record<string, number> = {};
  for (const [timelineId, [name]] of await listIndexes(written)) {
    result[timelineId[0]!] = (await readIndex(written, name!)).timeline.diskConsistentLsn;
  }
  return result;
}

test('all shards of a branch are backed up at one consistent point', async (context) => {
  assert.deepEqual(await backUp(context, () => {}), { a: 1, b: 1 });
});

test('a backup captures a branch again if the metadata records a change after the captured point', async (context) => {
  assert.deepEqual(await backUp(context, (branch) => (branch.recordedLsn = 2)), { a: 2, b: 2 });
});

test('a backup captures all shards again if one uploads a newer index during the capture', async (context) => {
  assert.deepEqual(await backUp(context, (branch, lsn) => lsn === 1 && branch.upload('b', 2)), { a: 2, b: 2 });
  const always = backUp(context, (branch, lsn) => branch.upload('b', lsn + 1));
  await assert.rejects(always, /written too fast/);
});

test("a backup captures all shards again if the branch's shard layout changes meanwhile", async (context) => {
  const change = (layout: Partial<Branch>) =>
    backUp(context, (branch) => Object.assign(branch, layout, { version: 2 }));
  assert.deepEqual(await change({ shards: ['a', 'c', 'b'] }), { a: 2, b: 2, c: 2 });
  assert.deepEqual(await change({ shards: ['a'], removed: ['b'] }), { a: 2, b: 3 });
});

/** Backs up a platform on which `act` runs after each copy of the metadata. Returns the branches of the backup. */
async function backUpBusy(
  context: TestContext,
  act: (world: World, create: () => Promise<BranchRow>, copyCount: number) => Promise<unknown>,
) {
  const directory = mkdtempSync(join(tmpdir(), 'strata-backup-run-'));
  const store = await FileSystemStore.open(join(directory, 'store'));
  await using world = new World();
  const { project } = await world.control.projects.create({});
  await world.control.operations.idle();
  let [copyCount, lsn] = [0, 0];
  const create = async () => (await world.control.branches.create(project, { name: `after-${copyCount}` }, [])).branch;
  const source: BackupSource = {
    store,
    readKeys: async () => new Map(),
    storeShards: async () => [],
    copyState: async (path) => {
      const timelines = await copyMetadata(world.metadata, path);
      assert(++copyCount < 10, 'the backup does not end');
      await act(world, create, copyCount);
      return timelines;
    },
    storeHead: async (timelineId) => {
      const owner = db.selectFrom('branches').select('id').where('timeline_id', '=', timelineId);
      if (!world.metadata.has(owner)) throw new StrataError('not-found', 'no such timeline');
      const own = { tenantId, timelineId, generation: 1, sequence: ++lsn, isDeleted: false };
      const lsns = { startLsn: 0, startRecordLsn: 0, diskConsistentLsn: lsn, diskConsistentRecordLsn: 0 };
      const timeline = { ...own, ...lsns, pgVersion: 17, ancestor: undefined, layers: [] } as const;
      await store.put(indexObjectName(own), encodeRemoteIndex({ ...own, timeline, layers: [] }));
      return own.sequence;
    },
  };
  const file = { version: 1, platform: 'ours', strataVersion: '1', startedAtMs: 1 } as const;
  const target = await BackupDirectory.open(join(directory, 'backup'), file);
  context.after(() => {
    target.close();
    rmSync(directory, { recursive: true, force: true });
  });
  await new BackupRun(source, target, new AbortController().signal).run();
  const indexes = await listIndexes(await FileSystemStore.open(target.partial));
  const metadata = Metadata.open(join(target.partial, STATE_FILE_NAME));
  const rows = metadata.all(db.selectFrom('branches').selectAll().where('deleted_at', 'is', null).orderBy('name'));
  metadata.close();
  assert.deepEqual([...indexes.keys()].sort(), rows.map((row) => row.timeline_id).sort());
  return rows.map(({ name, restricted }) => (restricted ? `${name} (restricted)` : name));
}

test('a backup ends although branches keep being created and removed', async (context) => {
  assert.deepEqual(await backUpBusy(context, (_world, create) => create()), ['after-1', 'main']);
  let last: BranchRow | undefined;
  const replace = async (world: World, create: () => Promise<BranchRow>): Promise<void> => {
    if (last !== undefined) world.control.branches.remove(last);
    await world.control.operations.idle();
    last = await create();
  };
  assert.deepEqual(await backUpBusy(context, replace), ['main']);
});

test('a backup never has the data of a branch without a restriction that preceded that data', async (context) => {
  let branch: BranchRow;
  const branches = await backUpBusy(context, async (world, create, copyCount) => {
    if (copyCount === 1) branch = await create();
    if (copyCount === 2) world.metadata.update('branches', branch.id, { restricted: 1 });
  });
  assert.deepEqual(branches, ['after-1 (restricted)', 'main']);
});
