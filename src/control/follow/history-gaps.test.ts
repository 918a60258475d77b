import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Follow } from '../../api/v2/follow/follows.ts';
import { gapsOf } from './history-gaps.ts';

const NOW_MS = Date.parse('2027-01-01T12:00:00Z');

function gaps(fields: object, times: object = {}): string {
  const exclude = { schemas: [], tables: [], extensions: [] };
  const follow = { project_id: 'p', state: 'following', lag_seconds: 0.2, exclude, scheduled_tables: [], ...fields };
  return gapsOf(follow as unknown as Follow, { nowMs: NOW_MS, heardAtMs: NOW_MS, untilMs: Infinity, ...times }).join();
}

test('the history of a followed branch says what it lacks, and nothing if it is current', () => {
  assert.equal(gaps({}), '');
  assert.match(gaps({ lag_seconds: 60 }), /behind, so the source's commits since 2027-01-01T11:59:00/);
  assert.equal(gaps({ lag_seconds: 60 }, { untilMs: NOW_MS - 61_000 }), '');
  assert.match(gaps({ failing_since: 'x' }), /interrupted/);
  assert.match(gaps({ state: 'stopped' }, { heardAtMs: undefined, untilMs: 1 }), /stopped, so the source's newest/);
  assert.match(gaps({ lag_seconds: undefined }), /catching up/);
  assert.match(gaps({}, { heardAtMs: NOW_MS - 10_000 }), /no news .* since 2027-01-01T11:59:50/);
  assert.match(gaps({ scheduled_tables: [{ table: 'public.log', copied_at: '2027-01-01T11:00:00Z' }] }), /public\.log/);
  assert.match(gaps({ exclude: { schemas: ['audit'], tables: [] } }), /excludes audit/);
});
