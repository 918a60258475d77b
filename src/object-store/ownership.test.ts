import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, utimesSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { FileSystemStore } from './file-system-store.ts';
import type { ObjectStore } from './object-store.ts';
import { OwnershipGuard } from './ownership-guard.ts';
import { claimOwnership, heartbeatsOf, lastHeartbeat, writeFirstGeneration, writeHeartbeat } from './ownership.ts';

const BYTES = Buffer.from('x');

function emptyStore(t: TestContext): Promise<ObjectStore> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-ownership-'));
  t.after(() => rmSync(directory, { recursive: true }));
  return FileSystemStore.open(directory);
}

test('concurrent recoveries never get the same epoch', async (t) => {
  const store = await emptyStore(t);
  const claims = await Promise.allSettled([0, 0, 0, 1, 2, 5].map((ms) => sleep(ms).then(() => claimOwnership(store))));
  const epochs = claims.flatMap((claim) => (claim.status === 'fulfilled' ? claim.value : []));
  assert.equal(new Set(epochs).size, epochs.length);
  assert.ok((await claimOwnership(store)) > Math.max(1, ...epochs));
});

test('a recovery ends the epoch of an owner that has filled an empty store', async (t) => {
  const store = await emptyStore(t);
  assert.equal(await lastHeartbeat(store), undefined);
  await writeHeartbeat(heartbeatsOf(store, 3), 'running');
  assert.equal(await claimOwnership(store), 4);
  assert.partialDeepStrictEqual(await lastHeartbeat(store), { epoch: 3, isStopped: false });
  await writeHeartbeat(heartbeatsOf(store, 4), 'stopped');
  await writeHeartbeat(heartbeatsOf(store, 3), 'running');
  assert.partialDeepStrictEqual(await lastHeartbeat(store), { epoch: 4, isStopped: true });
});

test('a heartbeat of an earlier release counts until the owner has written its own', async (t) => {
  const store = await emptyStore(t);
  const writeEarlier = () =>
    store.put('owners/00000000.heartbeat', Buffer.from('strata-owner 1\nrunning\nmetadata/2\n'));
  await writeEarlier();
  const first = await lastHeartbeat(store);
  assert.partialDeepStrictEqual(first, { epoch: 0, isStopped: false, lastMetadata: 'metadata/2' });
  await writeHeartbeat(heartbeatsOf(store, 0), 'stopped', { lastMetadata: 'metadata/1' });
  const second = await lastHeartbeat(store);
  assert.partialDeepStrictEqual(second, { isStopped: true, lastMetadata: 'metadata/1' });
  assert.notEqual(second!.mark, first!.mark);
  await writeEarlier();
  assert.partialDeepStrictEqual(await lastHeartbeat(store), { isStopped: false, lastMetadata: 'metadata/2' });
});

test('the first harmful call after a recovery is rejected, and then every change', async (t) => {
  const store = await emptyStore(t);
  const calls: ((old: ObjectStore) => Promise<unknown>)[] = [
    (old) => old.delete('layers/a'),
    (old) => old.deleteMany(['layers/a']),
    (old) => old.removeUnfinished(0),
    (old) => old.put('indexes/a-deleted', BYTES),
    (old) => old.putFile('layers/a', import.meta.filename),
  ];
  for (const [epoch, call] of calls.entries()) {
    const old = new OwnershipGuard(store, epoch);
    await old.put('layers/a', BYTES);
    await claimOwnership(store);
    await assert.rejects(call(old), /a recovery has given it to another platform/);
    await assert.rejects(old.put('wal/a', BYTES), { kind: 'denied' });
    assert.deepEqual(await old.get('layers/a'), BYTES);
  }
});

test("a copy tool's timestamps do not decide which indexes a replaced platform sees", async (t) => {
  const store = await emptyStore(t);
  const indexes = ['indexes/a-00000007-00000009', 'indexes/a-000186a8-00000001', 'indexes/b-000186a9-00000001-deleted'];
  for (const name of indexes) await store.put(name, BYTES);
  await writeFirstGeneration(store, await claimOwnership(store), 0x186a8);
  await writeFirstGeneration(store, await claimOwnership(store), 0x186a9);
  const seenBy = async (epoch: number) =>
    (await new OwnershipGuard(store, epoch).list('indexes/')).objects.map(({ name }) => name);
  for (const time of [new Date(0), new Date(2 ** 42)]) {
    for (const name of indexes) utimesSync(join(store.description, name), time, time);
    for (const epoch of [0, 1, 2]) assert.deepEqual(await seenBy(epoch), indexes.slice(0, epoch + 1));
  }
});

test('a replaced platform does not see the indexes of a successor that has recorded no generation', async (t) => {
  const store = await emptyStore(t);
  const old = new OwnershipGuard(store, 0);
  await old.put('indexes/a', BYTES);
  await sleep(1_100);
  const successor = new OwnershipGuard(store, await claimOwnership(store));
  await successor.put('indexes/b', BYTES);
  const names = async (each: ObjectStore) => (await each.list('indexes/')).objects.map(({ name }) => name);
  assert.deepEqual(await names(old), ['indexes/a']);
  assert.deepEqual(await names(successor), ['indexes/a', 'indexes/b']);
});
