import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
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
    copyState: async () => [
      ...branch.shards.map((name) => ({
        ...row(name),
        layout: { homeTimelineId: idOf('a'), version: branch.version },
      })),
      ...branch.removed.map(row),
    ],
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
