import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, beforeEach, describe, test } from 'node:test';
import { listAnswer, MEMORY_S3_CREDENTIALS, MemoryS3, s3Error, xml } from '../../test/object-store/memory-s3.ts';
import type { S3Answer, S3Request } from '../../test/object-store/memory-s3.ts';
import { namesOf, patternOf, rejectsWith } from './object-store.contract.ts';
import { listAll } from './object-store.ts';
import type { RetryPolicy } from './retry.ts';
import { S3Store } from './s3-store.ts';
import type { S3StoreOptions } from './s3-store.ts';

const PART_BYTES = 5 * 1024 * 1024;
const RETRY: RetryPolicy = { attempts: 2, firstDelayMs: 1, maxDelayMs: 2, attemptTimeoutMs: 5000, totalTimeoutMs: 20_000 }; // prettier-ignore
const HTML = '<!DOCTYPE html>\n<html><body>Sign in to the network</body></html>';
const PORTAL: S3Answer = { status: 200, headers: { 'content-type': 'text/html' }, body: HTML };

let server: MemoryS3;
let directory: string;
let stores: S3Store[] = [];

before(async () => {
  server = await MemoryS3.start();
  directory = mkdtempSync(join(tmpdir(), 'strata-s3-answer-'));
});
after(async () => {
  for (const store of stores) store.close();
  await server.stop();
  rmSync(directory, { recursive: true });
});
beforeEach(() => {
  for (const store of stores) store.close();
  stores = [];
  server.objects.clear();
  server.requests.length = 0;
  server.answer = () => undefined;
});

function open(more: Partial<S3StoreOptions> = {}): S3Store {
  const store = new S3Store({
    bucket: server.bucket,
    prefix: 'p',
    endpoint: server.endpoint,
    region: 'us-east-1',
    credentials: MEMORY_S3_CREDENTIALS,
    partSizeBytes: PART_BYTES,
    retry: RETRY,
    ...more,
  });
  stores.push(store);
  return store;
}

/** Sends `answer` in response to the first request that matches `isMeant`. Other requests are served normally. */
function answerOnce(isMeant: (request: S3Request) => boolean, answer: S3Answer): void {
  let isDone = false;
  server.answer = (request) => {
    if (isDone || !isMeant(request)) return undefined;
    isDone = true;
    return answer;
  };
}

describe('the S3 store rejects HTTP responses that are not valid S3 responses', () => {
  const cases: Record<string, S3Answer> = {
    "a captive portal's HTML page": PORTAL,
    'HTML without a content type': { status: 200, body: HTML },
    'HTML with an ETag': { ...PORTAL, headers: { ...PORTAL.headers, etag: '"1"' } },
    'an empty body': { status: 200 },
    'an error document with status 200 and a trailing newline': xml('<Error><Code>InternalError</Code></Error>\n'),
    'a truncated XML document': xml('<ListBucketResult><Name>strata</Name><IsTruncated>false</IsTruncated><Contents>'),
    'the response to a different operation': xml('<ListAllMyBucketsResult/>'),
    "a captive portal's redirect": {
      status: 302,
      headers: { location: 'http://portal/', 'content-type': 'text/html' },
      body: HTML,
    },
    'an HTML 404 page': { status: 404, headers: { 'content-type': 'text/html' }, body: HTML },
    'an empty 404 response': { status: 404 },
    "a proxy's HTML 403 page": { ...PORTAL, status: 403 },
    'a body that was compressed in transit': {
      status: 200,
      headers: { 'content-encoding': 'gzip', etag: '"1"' },
      body: 'x',
    },
  };
  for (const [title, answer] of Object.entries(cases)) {
    test(`an S3 call fails with a transient error if it receives ${title}`, async () => {
      const store = open();
      const file = join(directory, 'file');
      const large = join(directory, 'large');
      writeFileSync(large, patternOf(PART_BYTES + 1));
      await store.put('there', Buffer.from('x'));
      server.answer = () => answer;
      await rejectsWith(store.list(''), 'transient');
      await rejectsWith(store.get('there'), 'transient');
      await rejectsWith(store.getToFile('there', file), 'transient');
      assert.equal(existsSync(file), false);
      await rejectsWith(store.getRange('there', 0, 1), 'transient');
      await rejectsWith(store.deleteMany(['there']), 'transient');
      await rejectsWith(store.putFile('large', large), 'transient');
      if (answer.body !== undefined) {
        await rejectsWith(store.put('new', Buffer.from('x')), 'transient');
        await rejectsWith(store.delete('there'), 'transient');
      }
      // Check that each call succeeds on retry if the server sends the bad response only once.
      for (const call of [
        () => store.list(''),
        () => store.get('there'),
        () => store.put('new', Buffer.from('x')),
        () => store.deleteMany(['there']),
      ]) {
        answerOnce(() => true, answer);
        await call();
      }
      assert.deepEqual(await namesOf(store, ''), ['new']);
    });
  }

  test('a HEAD response is trusted only if it looks like an S3 response', async () => {
    const store = open();
    for (const status of [200, 404]) {
      server.answer = () => ({ ...PORTAL, status });
      await rejectsWith(store.head('there'), 'transient');
    }
    server.answer = () => ({ status: 404 });
    await rejectsWith(store.head('there'), 'not-found');
  });

  test('the error for a non-S3 response quotes it and suggests an HTTP proxy as cause', async () => {
    server.answer = () => PORTAL;
    await assert.rejects(open().list(''), {
      message: /^list .*\(s3:\/\/strata\/p\): .*HTTP 200.*text\/html.*<!DOCTYPE html>.*proxy/,
    });
  });

  test('completing a multipart upload is retried after an error body with HTTP 200', async () => {
    const store = open();
    const file = join(directory, 'large');
    const bytes = patternOf(PART_BYTES + 1);
    writeFileSync(file, bytes);
    const isEnd = ({ method, query }: S3Request): boolean => method === 'POST' && query.has('uploadId');
    answerOnce(isEnd, xml('<Error><Code>InternalError</Code></Error>\n'));
    await store.putFile('large', file);
    assert.ok(bytes.equals(await store.get('large')));
    assert.equal(server.requests.filter(isEnd).length, 2);
  });

  test('deleteMany fails if the response reports an error for one object', async () => {
    const errors = '<Error><Key>p/b</Key><Code>AccessDenied</Code><Message>no</Message></Error>';
    server.answer = () => xml(`<DeleteResult><Deleted><Key>p/a</Key></Deleted>${errors}</DeleteResult>`);
    await rejectsWith(open().deleteMany(['a', 'b']), 'denied');
  });

  test('a partial response with a missing or wrong Content-Range is retried', async () => {
    const store = open();
    await store.put('object', Buffer.from('0123456789'));
    const headers = { etag: '"1"' };
    answerOnce(() => true, { status: 206, headers, body: '2345' });
    assert.equal(String(await store.getRange('object', 2, 6)), '2345');
    assert.equal(server.requests.length, 3);
    answerOnce(() => true, { status: 206, headers: { ...headers, 'content-range': 'bytes 4-7/10' }, body: '4567' });
    assert.equal(String(await store.getRange('object', 2, 6)), '2345');
    answerOnce(() => true, { status: 200, headers, body: '0123456789' });
    assert.equal(String(await store.getRange('object', 2, 6)), '2345');
    assert.equal(server.requests.length, 6, 'a server may ignore the range');
  });
});

describe('the S3 store follows paginated listings and rejects invalid ones', () => {
  const about = { bucket: 'strata', prefix: 'p/', isTruncated: false };

  test('a listing with the wrong bucket, prefix, key count or order is rejected', async () => {
    const store = open();
    for (const [more, kind] of [
      [{ bucket: 'other', keys: [] }, 'transient'],
      [{ prefix: '', keys: [] }, 'transient'],
      [{ prefix: 'q/', keys: ['q/a'] }, 'transient'],
      [{ keys: ['q/a'] }, 'transient'],
      [{ keys: ['p/a'], keyCount: 2 }, 'transient'],
      [{ keys: ['p/b', 'p/a'] }, 'rejected'],
    ] as const) {
      server.answer = () => xml(listAnswer({ ...about, ...more }));
      await rejectsWith(store.list(''), kind);
    }
  });

  test('listing skips empty pages, and fails on a repeated or missing continuation token', async () => {
    const store = open();
    server.answer = ({ query }) => {
      const token = query.get('continuation-token');
      if (token === null) return xml(listAnswer({ ...about, keys: [], isTruncated: true, token: 'one' }));
      if (token === 'one') return xml(listAnswer({ ...about, keys: [], isTruncated: true, token: 'two' }));
      return xml(listAnswer({ ...about, keys: ['p/a'] }));
    };
    assert.deepEqual(await namesOf(store, ''), ['a']);
    for (const token of ['same', undefined]) {
      server.answer = () => xml(listAnswer({ ...about, keys: [], isTruncated: true, ...(token && { token }) }));
      await rejectsWith(store.list(''), 'transient');
    }
  });

  test('a final page ends the listing even if it has a continuation token, as on Ceph', async () => {
    const store = open();
    for (const token of ['', 'p/b']) {
      server.requests.length = 0;
      server.answer = () => xml(listAnswer({ ...about, keys: ['p/a', 'p/b'], token }));
      assert.deepEqual(await namesOf(store, ''), ['a', 'b']);
      server.answer = () => xml(listAnswer({ ...about, keys: [], token }));
      assert.deepEqual(await namesOf(store, ''), []);
      assert.equal(server.requests.length, 2);
    }
  });

  test('URL-encoded object names in an S3 listing are decoded', async () => {
    server.answer = () => {
      const body = listAnswer({ ...about, prefix: 'p%2F', keys: ['p%2Fa%2Fb'] });
      return xml(body.replace('<Prefix>', '<EncodingType>url</EncodingType><Prefix>'));
    };
    assert.deepEqual(await namesOf(open(), ''), ['a/b']);
  });

  test('pagination works on a server that ignores start-after', async () => {
    const store = open();
    const names = Array.from({ length: 7 }, (_, index) => `n${index}`);
    for (const name of names) await store.put(name, Buffer.from('x'));
    server.answer = (request) => {
      request.query.delete('start-after');
      return undefined;
    };
    const listed: string[] = [];
    for await (const { name } of listAll(store, '', { after: 'n1', limit: 2 })) listed.push(name);
    assert.deepEqual(listed, names.slice(2));
  });
});

test("aborting unfinished multipart uploads affects only those under the store's prefix", async () => {
  const upload = (key: string): string =>
    `<Upload><Key>${key}</Key><UploadId>1</UploadId><Initiated>2020-01-01T00:00:00Z</Initiated></Upload>`;
  const uploads = upload('p/a') + upload('q/a');
  for (const next of ['', '<NextKeyMarker>q/a</NextKeyMarker><NextUploadIdMarker>1</NextUploadIdMarker>']) {
    server.requests.length = 0;
    server.answer = ({ method, key }) => {
      if (key.startsWith('p/trial')) return undefined;
      if (method === 'DELETE') return { status: 204 };
      const list = `<IsTruncated>true</IsTruncated>${next}${uploads}`;
      return xml(`<ListMultipartUploadsResult>${list}</ListMultipartUploadsResult>`);
    };
    await open().removeUnfinished(0);
    const ended = server.requests.filter(({ query }) => query.has('uploadId'));
    assert.deepEqual([...new Set(ended.map(({ key }) => key))], ['p/a']);
  }
  server.headers = { 'last-modified': new Date('2020-01-01T00:30:00Z').toUTCString() };
  assert.equal(await open().removeUnfinished(3_600_000), 0, "the server's clock gives an upload's age");
  server.headers = {};
});

describe("the S3 store switches region only if the server names the bucket's region", () => {
  const told: Record<string, S3Answer> = {
    'in a redirect': { ...s3Error(301, 'PermanentRedirect'), headers: { 'x-amz-bucket-region': 'eu-west-1' } },
    'in a signature error': s3Error(400, 'AuthorizationHeaderMalformed', '<Region>eu-west-1</Region>'),
  };
  for (const [title, answer] of Object.entries(told)) {
    test(`the S3 store switches to the region that the server reports ${title}`, async () => {
      server.answer = ({ headers }) => (/\/eu-west-1\/s3\//.test(headers.authorization ?? '') ? undefined : answer);
      const store = open();
      await Promise.all([store.put('a', Buffer.from('x')), store.put('b', Buffer.from('x'))]);
      const count = server.requests.length;
      assert.deepEqual(await namesOf(store, ''), ['a', 'b']);
      assert.equal(server.requests.length, count + 1, 'it is remembered');
    });
  }

  test('a wrong-region error is not retried if the server names no other region', async () => {
    server.answer = () => s3Error(301, 'PermanentRedirect', '<Endpoint>other.example</Endpoint>');
    await rejectsWith(open().list(''), 'rejected');
    assert.equal(server.requests.length, 1);
    server.answer = () => s3Error(400, 'AuthorizationHeaderMalformed', '<Region>us-east-1</Region>');
    await rejectsWith(open().list(''), 'rejected');
    assert.equal(server.requests.length, 2);
  });
});

test("a skewed local clock is corrected from the server's Date header", async () => {
  const aheadMs = 3 * 60 * 60_000;
  server.answer = ({ headers }) => {
    const date = new Date(Date.now() + aheadMs);
    const signed = String(headers['x-amz-date']).replace(/^(....)(..)(..)T(..)(..)(..)Z$/, '$1-$2-$3T$4:$5:$6Z');
    if (Math.abs(Date.parse(signed) - date.getTime()) < 15 * 60_000) return undefined;
    const error = s3Error(403, 'RequestTimeTooSkewed');
    return { ...error, headers: { ...error.headers, date: date.toUTCString() } };
  };
  await open().put('a', Buffer.from('x'));
  assert.equal(server.requests.length, 2);
});
