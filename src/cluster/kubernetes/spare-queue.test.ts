import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SpareQueue } from './spare-queue.ts';

test('projects that are waiting for spare compute pods take turns to claim one', async () => {
  const queue = new SpareQueue();
  const deadline = Promise.withResolvers<void>();
  const waits = ['busy', 'busy', 'quiet'].map((projectId) => queue.wait(projectId, 'wake it', () => deadline.promise));
  const turns = () => ['busy', 'quiet', 'new'].filter((projectId) => queue.mayClaim(projectId));
  assert.deepEqual(turns(), ['busy', 'quiet', 'new']);
  queue.noteClaim('busy');
  assert.deepEqual(turns(), ['quiet', 'new']);
  queue.noteClaim('quiet');
  assert.deepEqual(turns(), ['busy', 'new']);
  deadline.reject(new Error('late'));
  await Promise.all(waits.map((wait) => assert.rejects(wait, /no spare compute pod to wake it after waiting 30 s/)));
  assert.equal(queue.waitingCount, 0);
  assert.deepEqual(turns(), ['busy', 'quiet', 'new']);
});
