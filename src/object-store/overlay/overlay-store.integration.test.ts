import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { FileSystemStore } from '../file-system-store.ts';
import { testObjectStore } from '../object-store.contract.ts';
import { listAll, type ObjectStore } from '../object-store.ts';
import { openOverlay } from './overlay-store.ts';

async function open() {
  const directory = mkdtempSync(join(tmpdir(), 'strata-overlay-'));
  const lower = await FileSystemStore.open(join(directory, 'lower'));
  const store = await openOverlay(lower, join(directory, 'overlay'));
  return { lower, store, close: async () => rmSync(directory, { recursive: true }) };
}

async function contentOf(store: ObjectStore, limit: number): Promise<string> {
  const objects = listAll(store, '', { limit });
  return (await Array.fromAsync(objects, async ({ name }) => `${name}${String(await store.get(name))}`)).join(' ');
}

testObjectStore('an overlay', { open, largeSizeBytes: 3 * 1024 * 1024, propertyRuns: 3 });

test('an overlay shows its own changes, and leaves the lower store unchanged', async (context) => {
  const { lower, store, close } = await open();
  context.after(close);
  for (const name of 'abcdfh') await lower.put(name, Buffer.from('1'));
  await assert.rejects(store.put('a', Buffer.from('2'), { ifAbsent: true }), { kind: 'exists' });
  for (const name of 'bdeg') await store.put(name, Buffer.from('2'));
  await store.deleteMany(['a', 'b', 'c']);
  await store.put('c', Buffer.from('3'), { ifAbsent: true });
  await assert.rejects(store.get('b'), { kind: 'not-found' });
  for (const limit of [1, 2, 3, 1000]) assert.equal(await contentOf(store, limit), 'c3 d2 e2 f1 g2 h1');
  assert.equal(await contentOf(lower, 1000), 'a1 b1 c1 d1 f1 h1');
});
