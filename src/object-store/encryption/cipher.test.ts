import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PLAIN, plainSize, seal, SEALED, sealedSize, unseal } from './cipher.ts';

const KEY = '5a'.repeat(32);

test('the size of an encrypted object gives the size of its content', () => {
  for (const size of [0, 1, ...[1, 2, 3].flatMap((count) => [-1, 0, 1].map((more) => PLAIN.startOf(count) + more))]) {
    const bytes = Buffer.alloc(size, 'content');
    const sealed = seal(KEY, 'a', bytes);
    assert.deepEqual([sealed.length, plainSize(sealed.length)], [sealedSize(size), size]);
    assert(unseal(KEY, 'a', sealed).equals(bytes) && !sealed.includes('content'));
    assert(!sealed.equals(seal(KEY, 'a', bytes)));
  }
});

test('a wrong key, another name, and every changed or missing byte are errors', () => {
  const sealed = seal(KEY, 'a', Buffer.from('content'));
  assert.throws(() => unseal('00'.repeat(32), 'a', sealed), /a was encrypted with another key/);
  assert.throws(() => unseal(KEY, 'b', sealed), /b was altered or is corrupt/);
  for (const [at, byte] of sealed.entries()) {
    assert.throws(() => unseal(KEY, 'a', Buffer.from(sealed.with(at, byte ^ 1))), { kind: 'damaged' });
    assert.throws(() => unseal(KEY, 'a', sealed.subarray(0, at)), { kind: 'damaged' });
  }
});

test('segments cannot be dropped, repeated or reordered', () => {
  const sealed = seal(KEY, 'a', Buffer.alloc(PLAIN.startOf(4)));
  const segment = (index: number) => sealed.subarray(index && SEALED.startOf(index), SEALED.startOf(index + 1));
  const read = (...order: number[]) => unseal(KEY, 'a', Buffer.concat(order.map(segment)));
  read(0, 1, 2, 3);
  assert.throws(() => read(0, 1, 2), /altered/);
  assert.throws(() => read(0, 2, 1, 3), /altered/);
  assert.throws(() => read(0, 1, 2, 3, 3), /altered/);
});
