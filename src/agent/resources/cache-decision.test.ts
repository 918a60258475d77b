import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type CacheState, decideCaches, type DiskState } from './cache-decision.ts';

const MB = 1024 ** 2;
const NOW_MS = 1_000_000;

function cache(state: CacheState['state'], pageMb: number, secondsAgo = 0, otherMb = 0): CacheState {
  return { state, bytes: (pageMb + otherMb) * MB, pageBytes: pageMb * MB, usedAtMs: NOW_MS - secondsAgo * 1000 };
}

/**
 * Calls `decideCaches` with a disk budget of 1,000 MB, of which caches in use may take 900 MB. Returns the array
 * positions of the caches to remove, and the size limit in MB of each cache in use.
 */
function decide(caches: readonly CacheState[], disk: Partial<DiskState> = {}) {
  const sizes = { budgetBytes: 1000 * MB, totalBytes: 100_000 * MB, freeBytes: 50_000 * MB, requiredBytes: 256 * MB };
  const { removed, limits } = decideCaches(caches, { ...sizes, isFull: false, ...disk }, NOW_MS);
  return {
    removed: removed.map((each) => caches.indexOf(each)),
    limits: caches.flatMap((each) => (limits.has(each) ? limits.get(each)! / MB : [])),
  };
}

test('no compute cache is removed while all caches together fit in the disk budget', () => {
  const caches = [cache('unused', 500, 900), cache('in use', 100), cache('in use', 300)];
  assert.deepEqual(decide(caches), { removed: [], limits: [800, 800] });
});

test('unused compute caches are removed oldest first, except those with unsent commits', () => {
  const caches = [
    cache('unused', 300, 10),
    cache('pinned', 300, 99),
    cache('unused', 300, 30),
    cache('unused', 300, 20),
  ];
  assert.deepEqual(decide(caches).removed, [2]);
  assert.deepEqual(decide([...caches, cache('in use', 900)]), { removed: [2, 3, 0], limits: [900] });
});

test('caches in use get equal shares of the disk budget, but never less than the minimum', () => {
  const caches = [cache('in use', 900), cache('in use', 100, 0, 200), cache('in use', 400)];
  assert.deepEqual(decide(caches).limits, [300, 300, 300]);
  assert.deepEqual(decide([cache('in use', 500, 0, 2000)]).limits, [64]);
});

test('over the disk budget, the caches of idle computes shrink before those of busy ones', () => {
  const caches = [cache('in use', 600), cache('in use', 300, 100), cache('in use', 300, 200)];
  assert.deepEqual(decide(caches).limits, [600, 236, 64]);
});

test('cleanup keeps the newest unused compute cache unless the disk is completely full', () => {
  const caches = [cache('unused', 100, 100), cache('unused', 100, 0), cache('unused', 100, 50), cache('in use', 500)];
  assert.deepEqual(decide(caches, { freeBytes: 4950 * MB }).removed, [0]);
  assert.deepEqual(decide(caches, { freeBytes: 300 * MB }), { removed: [0, 2], limits: [332] });
  assert.deepEqual(decide(caches, { freeBytes: 100 * MB, isFull: true }).removed, [0, 2, 1]);
  assert.deepEqual(decide(caches, { isFull: true }).removed, [0, 2, 1], 'it has no inodes');
});

test('cleanup of a nearly full disk keeps the newest compute cache and shared page cache', () => {
  const base = (secondsAgo: number): CacheState => ({ ...cache('unused', 100, secondsAgo), isBase: true });
  const caches = [cache('unused', 100, 50), base(49), cache('unused', 100, 1), base(0)];
  assert.deepEqual(decide(caches, { freeBytes: 300 * MB }).removed, [0, 1]);
});

test("an unconfirmed estimate of a cache's growth does not cause any cache to be removed", () => {
  const [kept, writing] = [cache('unused', 500, 900), cache('in use', 100, 0, 600)];
  assert.deepEqual(decide([kept, { ...writing, unconfirmedBytes: 300 * MB }]).removed, []);
  assert.deepEqual(decide([kept, writing]).removed, [0]);
});
