import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as later } from 'node:timers/promises';
import { holdAll, type Holder } from './hold-all.ts';

function holder(name: string, seen: string[]): Holder<string, string> {
  return async (use) => {
    seen.push(`${name} asks`);
    await later();
    const end = await use(name).catch((error: Error) => error.message);
    await later();
    seen.push(`${name} lets go after ${end}`);
    return end;
  };
}

test('holdAll acquires all resources concurrently, and releases them before it returns', async () => {
  const seen: string[] = [];
  const join = async (held: readonly string[]): Promise<string> => held.join('+');
  assert.equal(await holdAll([holder('a', seen), holder('b', seen)], join), 'a+b');
  assert.deepEqual(seen, ['a asks', 'b asks', 'a lets go after a+b', 'b lets go after a+b']);
});

test('holdAll skips the work and releases what it holds if a resource cannot be acquired', async () => {
  const seen: string[] = [];
  const refused = (): never => {
    throw new Error('no room');
  };
  await assert.rejects(
    holdAll([holder('a', seen), refused], async () => 'it was used'),
    /no room/,
  );
  assert.deepEqual(seen, ['a asks', 'a lets go after no room']);
});
