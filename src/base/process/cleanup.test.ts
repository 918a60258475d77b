import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cleanup } from './cleanup.ts';

test('the remaining shutdown steps run, in reverse order, after one step fails or hangs', async () => {
  const events: string[] = [];
  const cleanup = new Cleanup(10);
  cleanup.add(() => void events.push('first registered'));
  cleanup.add(function stuck() {
    return new Promise(() => {});
  });
  cleanup.add(() => Promise.reject(new Error('disk is gone')));
  await cleanup.run((message) => events.push(message));
  assert.equal(events.length, 3);
  assert.equal(events[0], 'error during shutdown: disk is gone');
  assert.match(events[1]!, /the step stuck timed out after 0.01 s: the shutdown continues/);
  assert.equal(events[2], 'first registered');
});
