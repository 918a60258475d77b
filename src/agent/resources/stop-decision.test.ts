import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { DiskSpace } from '../../base/disk/disk-space.ts';
import { decideStops, hasPlenty } from './stop-decision.ts';

const MB = 1024 ** 2;

function disk(freeMb: number, totalMb = 250_000, freeInodes = Infinity): DiskSpace {
  const bytes = { totalBytes: totalMb * MB, freeBytes: freeMb * MB, requiredBytes: Math.min(256, totalMb / 10) * MB };
  return { ...bytes, level: 'ok', freeInodes, requiredInodes: 1000 };
}

/** Returns the use in MB of each branch that must stop. */
function stops(usedMb: readonly number[], space: DiskSpace, { isRunning = true, isStopped = false } = {}): number[] {
  const consumers = usedMb.map((each) => ({ usedBytes: each * MB, isRunning, isStopped }));
  return decideStops(consumers, space).map(({ usedBytes }) => usedBytes / MB);
}

test('no branch is stopped on a disk with plenty of room', () => {
  assert.deepEqual(stops([100_000], disk(30_000)), []);
  assert.deepEqual([hasPlenty(disk(1600, 2000)), hasPlenty(disk(1400, 2000))], [true, false]);
});

test('a large disk that other programs have mostly filled stops no ordinary branch', () => {
  assert.deepEqual(stops([0, 500, 5000], disk(20_000)), []);
});

test('the heaviest writer is stopped first, and the others only if space keeps shrinking', () => {
  assert.deepEqual(stops([1, 100, 3000], disk(3000)), [3000]);
  assert.deepEqual(stops([1, 100, 3000], disk(600)), [100, 3000]);
  assert.deepEqual(stops([0, 100, 3000], disk(500)), [0, 100, 3000]);
});

test('branches that write at the same time share the room, and suspended ones do not', () => {
  assert.deepEqual(stops([1000, 1000, 1000], disk(3000)), [1000, 1000, 1000]);
  assert.deepEqual(stops([1000, 1000, 1000], disk(3000), { isRunning: false }), []);
});

test('a stopped branch resumes only when there is space to spare', () => {
  assert.deepEqual(stops([1000], disk(1520)), []);
  assert.deepEqual(stops([1000], disk(1520), { isStopped: true }), [1000]);
  assert.deepEqual(stops([1000], disk(1600), { isStopped: true }), []);
});

test('all branches are stopped when few inodes are left', () => {
  assert.deepEqual(stops([0], disk(100_000, 250_000, 1500)), [0]);
});
