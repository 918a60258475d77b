import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { createLog } from '../../base/log.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { uploadCrashedCommits } from './crashed-commits.ts';

test('the commits before a crash count as delayed until they are stored, also if an election fails', async () => {
  const metadata = { all: () => [{ id: 'e', tenant_id: 't', timeline_id: 'l' }], has: () => true };
  const steps: string[] = [];
  const remaining = [100, 0];
  const storage = {
    crashedSinceMs: undefined as number | undefined,
    closing: new AbortController().signal,
    trackUpload: async () => {
      if (steps.push('election') === 1) throw new Error('no quorum');
      return async () => (steps.push(storage.crashedSinceMs === undefined ? 'hidden' : 'delayed'), remaining.shift()!);
    },
  };
  await uploadCrashedCommits(metadata as unknown as Metadata, storage, createLog({ name: 'test', level: 'silent' }));
  while (storage.crashedSinceMs !== undefined) await sleep(20);
  assert.deepEqual(steps, ['election', 'election', 'delayed', 'delayed']);
});
