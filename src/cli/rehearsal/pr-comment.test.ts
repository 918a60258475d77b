import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rateLimitMs } from './pr-comment.ts';

test('a comment waits as long as a rate limit says, and does not take a missing permission for one', () => {
  const pauseOf = (status: number, headers: Record<string, string>, text = '', attempt = 0) =>
    rateLimitMs({ status, headers, text }, attempt, 1_000_000);
  assert.equal(pauseOf(403, { 'retry-after': '7' }), 7000);
  assert.equal(pauseOf(429, { 'retry-after': new Date(1_009_000).toUTCString() }), 9000);
  assert.equal(pauseOf(403, { 'x-ratelimit-remaining': '0', 'x-ratelimit-reset': '1030' }), 30_000);
  assert.equal(pauseOf(429, { 'ratelimit-remaining': '0', 'ratelimit-reset': '990' }), 1000);
  assert.equal(pauseOf(403, { 'x-ratelimit-reset': '4000' }, 'a secondary rate limit', 1), 120_000);
  assert.equal(pauseOf(403, { 'x-ratelimit-remaining': '9' }, 'Resource not accessible by integration'), undefined);
});
