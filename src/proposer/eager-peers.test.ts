import assert from 'node:assert/strict';
import { test } from 'node:test';
import { EagerPeers } from './eager-peers.ts';

function eagerOf(peers: EagerPeers, count: number): number[] {
  return Array.from({ length: count }, (_, index) => index).filter((index) => peers.has(index));
}

test('the safekeepers that get WAL first form exactly a quorum, and differ between timelines', () => {
  assert.deepEqual(eagerOf(new EagerPeers(1, 7), 1), [0]);
  assert.deepEqual(eagerOf(new EagerPeers(3, 0), 3), [0, 1]);
  assert.deepEqual(eagerOf(new EagerPeers(3, 2), 3), [0, 2]);
  assert.equal(eagerOf(new EagerPeers(5, 3), 5).length, 3);
});

test('a safekeeper that is late several times in a row stops being sent WAL first', () => {
  const peers = new EagerPeers(3, 0);
  for (let pause = 0; pause < 3; pause++) peers.choose((index) => index !== 0);
  peers.choose(() => true); // Safekeeper 0 responds in time once, which resets its count of consecutive late responses.
  for (let pause = 0; pause < 3; pause++) peers.choose((index) => index !== 0);
  assert.deepEqual(eagerOf(peers, 3), [0, 1]);
  peers.choose((index) => index !== 0);
  assert.deepEqual(eagerOf(peers, 3), [1, 2]);
  for (let pause = 0; pause < 9; pause++) peers.choose(() => true);
  assert.deepEqual(eagerOf(peers, 3), [1, 2]);
});
