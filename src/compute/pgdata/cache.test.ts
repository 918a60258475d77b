import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { keepCache, newInstance, removeKeptCache, removeSpareWal, takeCache } from './cache.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-kept-caches-'));
after(() => rmSync(root, { recursive: true, force: true }));

const key = { timelineId: '0'.repeat(32), endLsn: 8, fullVersion: '17.5' };

function keep(name: string): string {
  const directory = join(root, name);
  mkdirSync(directory, { recursive: true });
  keepCache(directory, newInstance(directory), key, 0);
  return directory;
}

test('removing a kept cache deletes all of it, unless a starting compute already uses it', async () => {
  const [old, other, running] = [keep('old'), keep('other'), keep('running')];
  assert.notEqual(takeCache(running, key), undefined);
  const removal = removeKeptCache(old);
  assert.equal(takeCache(old, key), undefined);
  assert.deepEqual([await removal, await removeKeptCache(running)], [true, false]);
  assert.deepEqual(readdirSync(old), []);
  assert.equal(readdirSync(running).length, 1);
  assert.notEqual(takeCache(other, key), undefined);
});

test('a kept cache keeps its WAL, and at most a gigabyte of recycled segments', async () => {
  const wal = join(root, 'spare', 'data', 'pg_wal');
  mkdirSync(wal, { recursive: true });
  const kept = ['000000010000000000000001', '0000000100000000000000F0', '000000010000000100000030', 'summaries'];
  for (const name of [...kept, '000000010000000100000031']) writeFileSync(join(wal, name), '');
  await removeSpareWal(join(root, 'spare'), 0xf0_00_00_28);
  assert.deepEqual(readdirSync(wal).toSorted(), kept);
});
