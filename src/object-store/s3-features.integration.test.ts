import assert from 'node:assert/strict';
import { after, beforeEach, describe, test } from 'node:test';
import { MEMORY_S3_CREDENTIALS, MemoryS3, s3Error } from '../../test/object-store/memory-s3.ts';
import type { S3Answer, S3Request } from '../../test/object-store/memory-s3.ts';
import { noMinio } from '../../test/clients/programs.ts';
import { startMinio } from '../../test/object-store/s3-servers.ts';
import { testObjectStore } from './object-store.contract.ts';
import type { RetryPolicy } from './retry.ts';
import { detectFeatures } from './s3-features.ts';
import { S3Store } from './s3-store.ts';
import type { S3StoreOptions } from './s3-store.ts';

const PART_BYTES = 5 * 1024 * 1024;
const RETRY: RetryPolicy = { attempts: 2, firstDelayMs: 1, maxDelayMs: 2, attemptTimeoutMs: 5000, totalTimeoutMs: 20_000 }; // prettier-ignore
const server = await MemoryS3.start();

beforeEach(() => (server.answer = () => undefined));
after(() => server.stop());

function optionsOf(more: Partial<S3StoreOptions> = {}): S3StoreOptions {
  const { bucket, endpoint } = server;
  return { bucket, endpoint, region: 'us-east-1', credentials: MEMORY_S3_CREDENTIALS, retry: RETRY, ...more };
}

/** Makes the fake S3 server reject requests that use optional features: checksum headers and conditional puts. */
function refuse(request: S3Request): S3Answer | undefined {
  if (Object.keys(request.headers).some((name) => /^x-amz-(sdk-)?checksum/.test(name))) {
    return s3Error(400, 'InvalidArgument');
  }
  return request.headers['if-none-match'] === undefined ? undefined : s3Error(501, 'NotImplemented');
}

describe('feature detection finds which checksums and conditional puts an S3 server supports', () => {
  test('feature detection chooses MD5 for a server that ignores checksum headers', async () => {
    assert.deepEqual(await detectFeatures(optionsOf()), { checksums: 'md5', supportsIfAbsent: true });
    assert.equal(server.objects.size, 0, 'nothing is left');
  });

  test('a server that ignores If-None-Match is detected as lacking conditional puts', async () => {
    server.answer = ({ headers }) => {
      delete headers['if-none-match'];
      return undefined;
    };
    assert.deepEqual(await detectFeatures(optionsOf()), { checksums: 'md5', supportsIfAbsent: false });
  });

  test('a server that rejects optional headers gets MD5 checksums and no conditional puts', async () => {
    server.answer = refuse;
    assert.deepEqual(await detectFeatures(optionsOf()), { checksums: 'md5', supportsIfAbsent: false });
  });

  test('feature detection chooses MD5 if multipart uploads get no full-object checksum', async () => {
    let checksum: string | undefined;
    server.answer = ({ method, headers, query }) => {
      if (method === 'POST' && query.has('uploads')) return s3Error(400, 'InvalidRequest');
      if (method === 'PUT') checksum = headers['x-amz-checksum-crc32'] as string | undefined;
      const retained = { etag: '"1"', 'x-amz-checksum-crc32': checksum ?? '' };
      return method === 'HEAD' ? { status: 200, headers: retained, body: 'x' } : undefined;
    };
    assert.deepEqual(await detectFeatures(optionsOf()), { checksums: 'md5', supportsIfAbsent: true });
  });

  test('feature detection respects explicit options, and fails if puts are denied', async () => {
    server.answer = refuse;
    const said = { checksums: 'none', supportsIfAbsent: true } as const;
    assert.deepEqual(await detectFeatures(optionsOf(said)), said);
    server.answer = () => s3Error(403, 'AccessDenied');
    await assert.rejects(detectFeatures(optionsOf()), { kind: 'denied' });
  });

  test('a real local S3 server supports checksum headers and conditional puts', { skip: noMinio }, async (context) => {
    const real = await startMinio();
    context.after(() => real.stop());
    const { endpoint, bucket, credentials } = real;
    const found = await detectFeatures(optionsOf({ endpoint, bucket, ...(credentials && { credentials }) }));
    assert.deepEqual(found, { checksums: 'crc32', supportsIfAbsent: true });
  });
});

describe('the S3 store works on a server that rejects checksum headers and conditional puts', () => {
  beforeEach(() => (server.answer = refuse));

  testObjectStore('without options', {
    open: async () => {
      server.objects.clear();
      const store = new S3Store(optionsOf({ prefix: 'p', partSizeBytes: PART_BYTES }));
      return { store, close: async () => store.close() };
    },
    largeSizeBytes: PART_BYTES + 17,
    propertyRuns: 6,
  });
});
