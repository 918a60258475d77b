import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import { test } from 'node:test';
import { ObjectCipher, PLAIN, plainSize, seal, SEALED, sealedSize, unseal } from './cipher.ts';
import { keysOf, type Master, recoveryKeyId } from './keyring.ts';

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

test('the segments of format version 1 never change', () => {
  const header = Buffer.from(`53545241544145015c0eb9b91503c92528${'01'.repeat(32)}${'02'.repeat(7)}`, 'hex');
  const segments = Buffer.concat(ObjectCipher.open(KEY, 'a', header).encrypt(0, Buffer.alloc(150_000), true));
  assert.equal(hash('sha256', segments), '9c92b3001051e0a807a9d9ad81e0e0c8d63147e415b5e91e72b8c6ef20293f11');
});

test('a keyring of release 0.10.0 gives the same keys', () => {
  const name = `keyring/4c27310b8417525a-${recoveryKeyId(`strata-recovery-1-${KEY}5c0e`)}`;
  const base64 =
    'U1RSQVRBRQFcDrm5FQPJJShnDnPTdE04o63/1E/OGzOc4EpBxMr2uV9BWF1zcap5Db+aAv4/dwwdAxOL' +
    '1CTyyqAJ5J6NUdOmTRr/82U9Qfd0dSliQPPZ3eERNsykF/t0My71SJh4leCgp9dFpsKRl1v8/90AlqJK' +
    'fRMvXto9r6ezUvrPBh/XsMhBcDeS5vxYjatf0sxy9rSZcfVWSqYFQvZe8AGbew==';
  const master = JSON.parse(String(unseal(KEY, name, Buffer.from(base64, 'base64')))) as Master;
  assert.deepEqual(keysOf(master), {
    metadataKey: '25034cf7950a5e3b40ca8dbf3c2457824fec574ad5e8ccb4f6eb02960d2d8911',
    dataKey: '108d0bd6977a5ec74363c4565b9dd894d8056dcfb71030e8e2ef7a40bad4ed6d',
  });
});
