import assert from 'node:assert/strict';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { PlatformKeys } from '../storage/platform-keys.ts';
import { BackupStore, storedName } from './backup-store.ts';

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
