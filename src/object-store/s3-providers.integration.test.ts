/** Runs the contract against servers that behave as some providers do. */
import assert from 'node:assert/strict';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { listAnswer, MEMORY_S3_CREDENTIALS, MemoryS3, s3Error, xml } from '../../test/object-store/memory-s3.ts';
import { testObjectStore } from './object-store.contract.ts';
import { S3Store, type S3StoreOptions } from './s3-store.ts';
import { findOldVersions } from './s3-versioning.ts';

const PART_BYTES = 256 * 1024;

function optionsOf({ bucket, endpoint }: MemoryS3): S3StoreOptions {
  return { bucket, endpoint, prefix: 'p', region: 'us-east-1', credentials: MEMORY_S3_CREDENTIALS };
}

/** `imitate` changes the server, and can return other options for the store. */
function testProvider(title: string, imitate: (server: MemoryS3, stack: DisposableStack) => object | void): void {
  testObjectStore(title, {
    open: async () => {
      const [server, stack] = [await MemoryS3.start(), new DisposableStack()];
      const store = new S3Store({ ...optionsOf(server), partSizeBytes: PART_BYTES, ...(imitate(server, stack) ?? {}) });
      const close = async (): Promise<void> => {
        store.close();
        stack.dispose();
        await server.stop();
      };
      return { store, close, plant: async (key) => void server.objects.set(`p/${key}`, Buffer.alloc(0)) };
    },
    largeSizeBytes: PART_BYTES + 17,
    propertyRuns: 2,
  });
}

testProvider('Ceph, with credentials for one prefix', (server) => {
  server.answer = ({ method, key, query }) => {
    const isMissing = ['GET', 'HEAD'].includes(method) && key !== '' && !server.objects.has(key);
    const isOutside = query.has('list-type') && !query.get('prefix')!.startsWith('p/');
    const listsUploads = method === 'GET' && query.has('uploads');
    return isMissing || isOutside || listsUploads ? s3Error(403, 'AccessDenied') : undefined;
  };
});

testProvider('a versioned bucket, whose delete markers make pages short or empty', (server) => {
  server.answer = ({ query }) => {
    if (!query.has('list-type')) return undefined;
    const [kind, after = query.get('start-after') ?? ''] = query.get('continuation-token')?.split(':') ?? [];
    const about = { bucket: server.bucket, prefix: query.get('prefix')!, isTruncated: true };
    if (kind !== 'filled') return xml(listAnswer({ ...about, keys: [], token: `filled:${after}` }));
    const keys = [...server.objects.keys()].filter((key) => key.startsWith(about.prefix) && key > after).sort();
    const page = { keys: keys.slice(0, 2), sizeOf: (key: string) => server.objects.get(key)!.length };
    return xml(listAnswer({ ...about, ...page, isTruncated: keys.length > 0, token: `empty:${page.keys.at(-1)}` }));
  };
});

testProvider('Google Cloud Storage, which labels responses as HTML', (server) => {
  server.headers = { 'content-type': 'text/html; charset=UTF-8', 'x-guploader-uploadid': '1' };
});

testProvider('AWS, with tokens that keep expiring', (server, stack) => {
  const file = join(stack.use(mkdtempDisposableSync(join(tmpdir(), 'strata-s3-token-'))).path, 'credentials');
  const environment = process.env;
  process.env = { AWS_EC2_METADATA_DISABLED: 'true', AWS_SHARED_CREDENTIALS_FILE: file, AWS_CONFIG_FILE: '/dev/null' };
  stack.defer(() => void (process.env = environment));
  let token = 0;
  const issue = (): void =>
    writeFileSync(file, `[own]\naws_access_key_id = A\naws_secret_access_key = s\naws_session_token = ${++token}\n`);
  issue();
  // Concurrent requests would outrun the renewals, so only the requests of sequential tests end a token.
  server.answer = ({ key, headers }) => {
    if (headers['x-amz-security-token'] !== String(token)) return s3Error(400, 'ExpiredToken');
    if (/^p\/(whole|empty|absent|range)\//.test(key)) issue();
    return undefined;
  };
  return { credentials: undefined, profile: 'own' };
});

test('old versions are found with or without the permission to read the settings of the bucket', async (t) => {
  const server = await MemoryS3.start();
  t.after(() => server.stop());
  const [DENIED, ENABLED] = [s3Error(403, 'AccessDenied'), xml(versioning('<Status>Enabled</Status>'))];
  const EXPIRY =
    '<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>' +
    '<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>';
  const rule = (filter: string, status = 'Enabled') =>
    xml(
      `<LifecycleConfiguration><Rule><Filter>${filter}</Filter><Status>${status}</Status>${EXPIRY}</Rule>` +
        '</LifecycleConfiguration>',
    );
  for (const [ofVersioning, ofRules, versionId, expected] of [
    [xml(versioning('')), DENIED, 'null', 'none'],
    [DENIED, DENIED, 'null', 'none'],
    [DENIED, DENIED, 'v1', 'unknown'],
    [ENABLED, s3Error(404, 'NoSuchLifecycleConfiguration'), 'v1', 'stay'],
    [ENABLED, rule('<Prefix>other/</Prefix>'), 'v1', 'stay'],
    [ENABLED, rule('<Tag><Key>a</Key><Value>b</Value></Tag>'), 'v1', 'stay'],
    [ENABLED, rule('', 'Disabled'), 'v1', 'stay'],
    [ENABLED, rule(''), 'v1', 'expire'],
    [ENABLED, rule('<Prefix>p/</Prefix>'), 'v1', 'expire'],
  ] as const) {
    server.headers = { 'x-amz-version-id': versionId };
    server.answer = ({ query }) =>
      query.has('versioning') ? ofVersioning : query.has('lifecycle') ? ofRules : undefined;
    assert.equal(await findOldVersions(optionsOf(server), t.signal), expected, String(ofRules.body));
  }
});

function versioning(status: string): string {
  return `<VersioningConfiguration>${status}</VersioningConfiguration>`;
}
