import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FREE_MS, MergePace, PAUSE_MS, WINDOW_MS } from './merge-pace.ts';

test('a compaction pauses only if it is long and has to wait for a CPU, and works between its pauses', () => {
  const times = { runMs: 5_000, waitMs: 5_000 };
  const pace = new MergePace(() => ({ ...times }));
  const pauseAfter = (runMs: number, waitMs: number): number => {
    times.runMs += runMs;
    times.waitMs += waitMs;
    return pace.pauseMs();
  };
  assert.equal(pauseAfter(FREE_MS / 2, FREE_MS), 0);
  assert.equal(pauseAfter(FREE_MS / 2, FREE_MS), PAUSE_MS);
  assert.equal(pauseAfter(WINDOW_MS / 2, WINDOW_MS), 0);
  assert.equal(pauseAfter(WINDOW_MS / 2, 0), PAUSE_MS);
  assert.equal(pauseAfter(WINDOW_MS, 1), 0);
});
