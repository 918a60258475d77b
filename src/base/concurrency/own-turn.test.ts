import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ownTurn, sharedTurn } from './own-turn.ts';

test('groups take turns, and a step that uses up the time budget ends the iteration', async () => {
  const events: string[] = [];
  const job = async (name: string): Promise<void> => {
    await sharedTurn(name[0]!);
    events.push(name);
    setImmediate(() => events.push('loop'));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  };
  await Promise.all(['a1', 'a2', 'b1'].map(job));
  assert.deepEqual(events, ['a1', 'loop', 'b1', 'loop', 'a2']);
});

test('callers waiting in ownTurn resume one at a time, in separate event loop iterations', async () => {
  const events: string[] = [];
  const job = async (name: string): Promise<void> => {
    await ownTurn();
    events.push(name);
    setImmediate(() => events.push('loop'));
  };
  await Promise.all([job('first'), job('second'), job('third')]);
  assert.deepEqual(events, ['first', 'loop', 'second', 'loop', 'third']);
});
