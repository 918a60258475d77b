/** Tests the search for cycles among the lock waits of several shards. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { lastingWaits, type ShardWait, victimsOf } from './deadlocks.ts';

/** "a1bc" means that session a waits on shard 1 for b and c. The oldest wait is first. P is the platform's session. */
function waitsOf(text: string, start = 0): ShardWait[] {
  return text.split(' ').map((wait, index) => ({
    waiter: wait[0]!,
    endpointId: wait[1]!,
    blockers: wait.slice(2).split(''),
    processId: wait.charCodeAt(0),
    isOfClient: !wait.startsWith('P'),
    since: String(start + index / 1000),
  }));
}

test('each cycle across shards loses the client that began to wait last', () => {
  for (const [waits, expected] of Object.entries({
    'a1b b2c': '',
    'a1b b1a c2a': '',
    'a1b b2a c2ab': 'b2',
    'a2b b1c c1a': 'c1',
    'a1b b2a c1d d2c': 'd2 b2',
    'a1c b1c c2ab c3d': 'c2 c3',
    'a2b b1P P1a': 'b1',
  })) {
    const victims = victimsOf(waitsOf(waits)).map(({ waiter, endpointId }) => waiter + endpointId);
    assert.equal(victims.join(' '), expected, waits);
  }
});

test('waits that have changed between two readings form no cycle', () => {
  const count = (before: ShardWait[]) => victimsOf(lastingWaits(before, waitsOf('a1b b2a'))).length;
  assert.deepEqual([waitsOf('a1b b2a'), waitsOf('a1c b2a'), waitsOf('a1b b2a', -1)].map(count), [1, 0, 0]);
});
