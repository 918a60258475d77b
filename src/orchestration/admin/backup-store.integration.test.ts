import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { openObjectStore } from '../../object-store/open-object-store.ts';
import { PlatformKeys } from '../storage/platform-keys.ts';
import { BackupStore, listBackups, storedName } from './backup-store.ts';

test('the last backups are kept, although the clock of an earlier one was ahead', async ({ signal }) => {
  using root = mkdtempDisposableSync(join(tmpdir(), 'strata-backup-store-'));
  const location = join(root.path, 'backups');
  const keys = new PlatformKeys(root.path, new Map());
  const options = { keys, dataDirectory: root.path, keptCount: 2, ownerEpoch: 0, assertInCharge: async () => {} };
  const timesMs = [10, 900, 20, 30, 5, 40];
  for (const [index, startedAtMs] of timesMs.entries()) {
    const file = { version: 1, platform: 'p', strataVersion: '', startedAtMs } as const;
    const target = await BackupStore.open(location, file, options, signal);
    writeFileSync(join(target.partial, 'state.db'), 'data');
    await target.commit(file, []);
    await (await target.openLayers()).removeOthers([]);
    target.close();
    const kept = (await listBackups(await openObjectStore(location))).map((backup) => backup.startedAtMs);
    assert.deepEqual(kept, timesMs.slice(0, index + 1).slice(-2));
  }
});

test('backups copy a corrupt layer again within 30 days, and never an intact one', async ({ signal }) => {
  using root = mkdtempDisposableSync(join(tmpdir(), 'strata-backup-store-'));
  const location = join(root.path, 'backups');
  const keys = new PlatformKeys(root.path, new Map());
  const options = { keys, dataDirectory: root.path, keptCount: 2, ownerEpoch: 0, assertInCharge: async () => {} };
  const layer = { timelineId: 't', name: 'layers/t/a', sizeBytes: 4, crc32: 2 ** 31 };
  let copyCount = 0;
  const backUp = async (day: number): Promise<void> => {
    const file = { version: 1, platform: 'p', strataVersion: '', startedAtMs: day * 86_400_000 } as const;
    const target = await BackupStore.open(location, file, options, signal);
    const content = join(target.partial, 'state.db');
    writeFileSync(content, 'data');
    const stored = await target.openLayers();
    if (!(await stored.has(layer))) {
      copyCount++;
      await stored.add(layer, content, {});
    }
    await target.commit(file, [layer]);
    target.close();
  };
  for (const day of [0, 10, 20, 30]) await backUp(day);
  assert.equal(copyCount, 1);
  const path = join(location, storedName(layer));
  const bytes = readFileSync(path);
  writeFileSync(path, bytes.with(-1, bytes.at(-1)! ^ 1));
  for (const day of [40, 50, 60]) await backUp(day);
  assert.equal(copyCount, 2);
});
