import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ownTurn } from './own-turn.ts';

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
