import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { Allowances } from './allowances.ts';

test('a per-owner resource limit grants waiting requests in order and skips cancelled ones', async () => {
  const allowances = new Allowances(10);
  const events: string[] = [];
  const take = (name: string, owner: string, amount: number): AbortController => {
    const end = new AbortController();
    allowances.take(owner, amount, end.signal).then(
      () => events.push(name),
      () => events.push(`${name} left`),
    );
    return end;
  };
  const [first, second] = [
    take('first', 'a', 6),
    take('second', 'a', 6),
    take('third', 'a', 4),
    take('fourth', 'a', 6),
  ];
  take('other', 'b', 10);
  await nextTurn();
  assert.deepEqual(events.splice(0), ['first', 'other']);
  second.abort();
  await nextTurn();
  assert.deepEqual(events.splice(0), ['second left', 'third']);
  first.abort();
  await nextTurn();
  assert.deepEqual(events, ['fourth']);
});
