import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { isInMemory } from '../../base/disk/memory-file-system.ts';
import { Copies, type CopiesOptions } from './copies.ts';

/** Reports on a platform whose object store is current. */
async function report(url: string, settings: object = {}) {
  const options = {
    origin: import.meta.dirname,
    store: { description: url, head: async () => ({}) },
    place: () => ({ url, ownership: {} }),
    storage: { uploadDelay: async () => ({ intervalMs: 5_000, walMs: 0, metadataMs: 0 }) },
    ...{ settings, keys: {}, drills: { status: () => ({}) } },
  };
  const { copies, survives_disk_loss: survives } = await new Copies(options as unknown as CopiesOptions).report();
  return { survives, problem: copies.at(-1)!.problem };
}

test('a store whose last drill has failed does not count', async () => {
  assert.deepEqual(await report('s3://bucket', { lastRecovery: {} }), { survives: true, problem: undefined });
  const failed = await report('s3://bucket', { lastRecovery: { error: 'a layer is missing' } });
  assert.deepEqual(failed, { survives: false, problem: 'its last drill has failed' });
});

test(
  'a copy in memory does not count',
  { skip: !isInMemory('/dev/shm') || isInMemory(import.meta.dirname) },
  async () => {
    assert.deepEqual(await report('/dev/shm'), { survives: false, problem: 'it is in memory, so a reboot loses it' });
  },
);

test('a backup counts only while its directory has it', async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'strata-copies-'));
  const problemOf = async (location: string) =>
    (await report('s3://bucket', { manualBackup: { directory: location, startedAtMs: 1 } })).problem ?? '';
  assert.match(await problemOf(directory.path), /has no backup/);
  mkdirSync(join(directory.path, 'backups'));
  assert.doesNotMatch(await problemOf(directory.path), /has no backup/);
  assert.equal(await problemOf('s3://backups'), '');
});
