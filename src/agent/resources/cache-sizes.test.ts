import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { keepCache, noteCacheSize, readCacheMark, takeCache } from '../../compute/pgdata/cache.ts';
import { CacheSizes } from './cache-sizes.ts';

test('a kept cache is measured once, and again only after a change', async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-sizes-'));
  context.after(() => rmSync(directory, { recursive: true }));
  const cacheDir = join(directory, 'ep-a');
  const instanceDir = join(cacheDir, 'instance-1');
  mkdirSync(instanceDir, { recursive: true });
  writeFileSync(join(instanceDir, 'pages'), Buffer.alloc(65_536, 1));
  const key = { timelineId: 't', endLsn: 8, fullVersion: '17.0' };
  keepCache(cacheDir, instanceDir, key, 0);
  const { keptAtMs } = readCacheMark(cacheDir)!;
  const start = async () => {
    const sizes = new CacheSizes(directory, { all: new Map(), isInUse: () => false });
    await sizes.refresh(context.signal);
    return sizes;
  };
  const bytes = (await start()).stoppedBytes;
  rmSync(join(instanceDir, 'pages'));
  const restarted = await start();
  assert.equal(restarted.stoppedBytes, bytes, 'a restart does not visit the files');
  assert(Math.abs(restarted.list()[0]!.usedAtMs - keptAtMs) < 0.01, 'the order of eviction is preserved');
  restarted.noteChange('ep-a');
  await restarted.refresh(context.signal);
  assert(restarted.stoppedBytes < bytes);

  assert.equal(takeCache(cacheDir, key)?.instanceDir, instanceDir);
  noteCacheSize(cacheDir, keptAtMs, 1);
  assert.equal(readCacheMark(cacheDir), undefined, 'a late measurement does not mark a cache that is in use');
});
