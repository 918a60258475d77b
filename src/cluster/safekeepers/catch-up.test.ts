import assert from 'node:assert/strict';
import { test } from 'node:test';
import { commitLsnsOf, timelinesBehind } from './catch-up.ts';

const at = (timelineId: string, commitLsn: number, flushLsn = commitLsn) => ({ timelineId, commitLsn, flushLsn });

test('a safekeeper is behind if it lacks WAL that any other member has committed', () => {
  const targets = commitLsnsOf([at('a', 20), at('b', 5), at('c', 7), at('a', 10), at('b', 5, 9)]);
  assert.deepEqual(timelinesBehind([at('a', 10), at('b', 5)], targets).sort(), ['a', 'c']);
  assert.deepEqual(timelinesBehind([at('a', 10, 20), at('b', 5), at('c', 8), at('deleted', 1)], targets), []);
});
