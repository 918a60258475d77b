import assert from 'node:assert/strict';
import { mkdirSync, mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { listAll, type ObjectStore } from '../object-store.ts';
import { openObjectStore } from '../open-object-store.ts';
import { MovableStore } from './movable-store.ts';
import { StoreCopy } from './store-copy.ts';

const access = { dataKey: 'a'.repeat(64) };
const { signal } = new AbortController();

async function contentsOf(store: ObjectStore): Promise<string[]> {
  return Array.fromAsync(listAll(store, ''), async ({ name }) => `${name}=${String(await store.get(name))}`);
}

test('a hold waits for running writes, and later writes reach the next store', async () => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'strata-moving-'));
  const [from, to] = [join(scratch.path, 'from'), join(scratch.path, 'to')];
  const store = await MovableStore.open({ url: from }, { mayCreate: true });
  const running = store.put('early', Buffer.from('1'));
  await store.follow({ url: from, isHeld: true });
  const held = store.put('late', Buffer.from('2'));
  assert.deepEqual(await contentsOf(store), ['early=1']);
  await store.follow({ url: to, access });
  await Promise.all([running, held]);
  assert.deepEqual(await contentsOf(await openObjectStore(from)), ['early=1']);
  assert.deepEqual(await contentsOf(await openObjectStore(to, { access })), ['late=2']);
});

test('a copy follows changes and deletions, and reuses only the layers and WAL of an interrupted one', async () => {
  using scratch = mkdtempDisposableSync(join(tmpdir(), 'strata-moving-'));
  const source = await openObjectStore(join(scratch.path, 'from'), { mayCreate: true });
  const target = await openObjectStore(join(scratch.path, 'to'), { mayCreate: true, access });
  const directory = join(scratch.path, 'scratch');
  mkdirSync(directory);
  for (const name of ['platform', 'keyring/a', 'indexes/a', 'layers/a', 'wal/a', 'wal/b']) {
    await source.put(name, Buffer.from('new'));
  }
  for (const name of ['platform', 'indexes/a', 'layers/a', 'layers/b']) await target.put(name, Buffer.from('old'));
  const copy = new StoreCopy(source, target, directory);
  await copy.pass(signal);
  await source.put('wal/a', Buffer.from('newer'));
  await source.delete('wal/b');
  await copy.pass(signal);
  assert.deepEqual(await contentsOf(target), ['indexes/a=new', 'layers/a=old', 'platform=old', 'wal/a=newer']);
});
