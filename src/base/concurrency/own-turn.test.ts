import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { noteNewConnection, ownTurn, POSTPONED_ITERATIONS_MAX, sharedTurn } from './own-turn.ts';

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

test('a stream of new connections postpones even a single step, but not for ever', async (context) => {
  context.mock.method(performance, 'now', () => 0);
  noteNewConnection();
  const served = sharedTurn('request').then(() => true);
  let acceptedCount = 0;
  for (; !(await Promise.race([served, turn(false)])); acceptedCount++) noteNewConnection();
  assert.equal(acceptedCount, POSTPONED_ITERATIONS_MAX);
});
