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

test("a holder's explanation replaces the failure of the work", async () => {
  const plain = (use: (held: number) => Promise<never>) => use(1);
  const explaining = (use: (held: number) => Promise<never>) =>
    use(2).catch((cause: unknown) => Promise.reject(new Error('it was stopped', { cause })));
  const failing = () => Promise.reject(new Error('connection lost'));
  await assert.rejects(holdAll([plain, explaining], failing), /it was stopped/);
});
