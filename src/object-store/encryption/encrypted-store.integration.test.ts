import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { noMinio } from '../../../test/clients/programs.ts';
import { startMinio } from '../../../test/object-store/s3-servers.ts';
import { FileSystemStore } from '../file-system-store.ts';
import { rejectsWith, testObjectStore } from '../object-store.contract.ts';
import { S3Store } from '../s3-store.ts';
import { PLAIN, SEALED } from './cipher.ts';
import { EncryptedStore } from './encrypted-store.ts';

const KEY = '5a'.repeat(32);
const PART_BYTES = 5 * 1024 * 1024;
const directory = mkdtempSync(join(tmpdir(), 'strata-encrypted-'));
const [from, to] = [join(directory, 'from'), join(directory, 'to')];
after(() => rmSync(directory, { recursive: true }));

async function open() {
  const raw = await FileSystemStore.open(mkdtempSync(join(directory, 'store-')));
  return { raw, store: new EncryptedStore(raw, KEY), close: async () => {} };
}

testObjectStore('encrypted directory', { open, largeSizeBytes: 3_000_017, propertyRuns: 6 });

describe('an encrypted bucket', { skip: noMinio }, () => {
  testObjectStore('encrypted MinIO', {
    open: async () => {
      const server = await startMinio();
      const { bucket, endpoint, credentials, abilities } = server;
      const raw = new S3Store({ bucket, endpoint, credentials, ...abilities, partSizeBytes: PART_BYTES });
      const close = async (): Promise<void> => {
        raw.close();
        await server.stop();
      };
      return { store: new EncryptedStore(raw, KEY), close };
    },
    largeSizeBytes: PART_BYTES + 17,
    propertyRuns: 2,
  });
});

test('all reads agree on a file that ends near the end of a segment', async () => {
  const { store } = await open();
  for (const size of [1, 2, 16, 17, 33].flatMap((count) =>
    [-17, -1, 0, 1].map((more) => PLAIN.startOf(count) + more),
  )) {
    const bytes = randomBytes(size);
    writeFileSync(from, bytes);
    await store.putFile('a', from, { share: true });
    await store.getToFile('a', to, { share: true });
    assert(bytes.equals(readFileSync(to)) && bytes.equals(await store.get('a')), `size ${size}`);
    for (const [start, end] of [
      [0, size],
      [size - 2, size],
      [size >> 1, size - 1],
    ] as const) {
      assert(bytes.subarray(start, end).equals(await store.getRange('a', start, end, { objectSizeBytes: size })));
    }
  }
});

test('every kind of read rejects an altered, truncated or unencrypted object', async () => {
  const { raw, store } = await open();
  const bytes = randomBytes(200_000);
  await store.put('a', bytes);
  const sealed = await raw.get('a');
  for (const wrong of [sealed.with(70_000, sealed[70_000]! ^ 1), sealed.subarray(0, SEALED.startOf(2)), bytes]) {
    await raw.put('a', wrong);
    await rejectsWith(store.get('a'), 'damaged');
    await rejectsWith(store.getRange('a', 100_000, 100_001), 'damaged');
    await rejectsWith(store.getToFile('a', to), 'damaged');
    assert(!existsSync(to));
  }
});
