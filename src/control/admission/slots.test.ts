import assert from 'node:assert/strict';
import { test, type TestContext } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import { SLOW_TASK_MS, Slots } from './slots.ts';

/** Queues tasks that run until `finish` is called. The first letter of a task's name is its group. */
function setUp(context: TestContext, count: number, utilization = 0) {
  context.mock.method(performance, 'eventLoopUtilization', () => ({ idle: 0, active: 0, utilization }));
  context.mock.timers.enable({ apis: ['setInterval'] });
  const slots = new Slots(count);
  const begun = new Map<string, () => void>();
  const add = (name: string, signal = new AbortController().signal) =>
    slots.run(name[0]!, () => new Promise<void>((resolve) => begun.set(name, resolve)), signal);
  const finish = async (name: string): Promise<void> => {
    begun.get(name)!();
    await turn();
  };
  return { slots, begun, add, finish };
}

test('tasks get a slot in the order of arrival, and their groups take turns', async (context) => {
  const { begun, add, finish } = setUp(context, 1);
  for (const name of ['a1', 'a2', 'a3', 'a4', 'b1', 'b2', 'c1']) void add(name);
  for (const [index, name] of ['a1', 'a2', 'b1', 'c1', 'a3', 'b2', 'a4'].entries()) {
    assert.equal(begun.size, index + 1);
    await finish(name);
  }
});

test('hung tasks lose their slots at a doubling rate, until a task finishes', async (context) => {
  const { begun, add, finish } = setUp(context, 2);
  for (let index = 0; index < 100; index++) void add(`a${index}`);
  const begunAfterDelay = async (): Promise<number> => {
    context.mock.timers.tick(SLOW_TASK_MS);
    await turn();
    return begun.size;
  };
  assert.deepEqual([await begunAfterDelay(), await begunAfterDelay()], [6, 14]);
  await finish('a13');
  assert.equal(await begunAfterDelay(), 16);
});

test('a slow task keeps its slot for longer while the event loop is busy, but not indefinitely', async (context) => {
  const { begun, add } = setUp(context, 1, 1);
  for (const name of ['a1', 'a2']) void add(name);
  for (const expected of [1, 1, 1, 1, 2]) {
    context.mock.timers.tick(SLOW_TASK_MS);
    await turn();
    assert.equal(begun.size, expected);
  }
});

test('a task that waits for a queued task does not deadlock', async (context) => {
  const { slots } = setUp(context, 1);
  const { signal } = new AbortController();
  const outer = slots.run('a', () => slots.run('a', async () => 'inner', signal), signal);
  context.mock.timers.tick(SLOW_TASK_MS);
  assert.equal(await outer, 'inner');
});

test('neither a cancelled nor a failed task keeps a slot', async (context) => {
  const { slots, begun, add, finish } = setUp(context, 1);
  const client = new AbortController();
  await assert.rejects(slots.run('a', () => Promise.reject(new Error('failed')), client.signal));
  void add('a1');
  const cancelled = add('a2', client.signal);
  client.abort();
  await assert.rejects(cancelled, { name: 'AbortError' });
  await finish('a1');
  assert.deepEqual([[...begun.keys()], slots.isIdle], [['a1'], true]);
});
