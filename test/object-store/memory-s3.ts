/**
 * A small in-memory S3 server on loopback. A test can replace its responses to imitate a proxy, another bucket, or a
 * server that ignores a header. It implements only what `S3Store` uses, and does not check signatures.
 */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { IncomingHttpHeaders, IncomingMessage, Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import type { S3Credentials } from '../../src/object-store/s3-connector.ts';

export interface S3Request {
  readonly method: string;
  readonly bucket: string;
  /** The object key. Empty for a request to the bucket itself. */
  readonly key: string;
  readonly query: URLSearchParams;
  readonly headers: IncomingHttpHeaders;
  readonly body: Buffer;
}

export interface S3Answer {
  readonly status: number;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: string | Buffer;
}

interface Upload {
  readonly key: string;
  readonly parts: Map<number, Buffer>;
}

export const MEMORY_S3_CREDENTIALS: S3Credentials = { accessKeyId: 'MEMORY', secretAccessKey: 'memory' };
const LIST_LIMIT = 1000;
/** Computed when an object is stored. Otherwise, each request for a range would hash the whole object. */
const etags = new WeakMap<Buffer, string>();

export class MemoryS3 {
  readonly bucket = 'strata';
  readonly objects = new Map<string, Buffer>();
  readonly requests: S3Request[] = [];
  /** Called for each request. If it returns a response, the server sends that and does not execute the request. */
  answer: (request: S3Request) => S3Answer | undefined = () => undefined;
  /** These replace the headers of each response. */
  headers: Readonly<Record<string, string>> = {};
  readonly #server: Server;
  readonly #uploads = new Map<string, Upload>();
  #uploadCount = 0;

  private constructor(server: Server) {
    this.#server = server;
  }

  static async start(): Promise<MemoryS3> {
    const server = createServer().listen(0, '127.0.0.1');
    await once(server, 'listening');
    const s3 = new MemoryS3(server);
    server.on('request', (message, response) => {
      void s3.#receive(message).then(({ status, headers = {}, body = '' }) => {
        response.writeHead(status, { 'content-length': Buffer.byteLength(body), ...headers, ...s3.headers });
        response.end(message.method === 'HEAD' ? undefined : body);
      });
    });
    return s3;
  }

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  async stop(): Promise<void> {
    const closed = once(this.#server, 'close');
    this.#server.close();
    this.#server.closeAllConnections();
    await closed;
  }

  async #receive(message: IncomingMessage): Promise<S3Answer> {
    const { pathname, searchParams: query } = new URL(message.url!, 'http://server');
    const [, bucket = '', ...rest] = pathname.split('/').map(decodeURIComponent);
    const body = await buffer(message);
    const request = { method: message.method!, bucket, key: rest.join('/'), query, headers: message.headers, body };
    this.requests.push(request);
    return this.answer(request) ?? this.#serve(request);
  }

  #serve({ method, bucket, key, query, headers, body }: S3Request): S3Answer {
    if (bucket !== this.bucket) return s3Error(404, 'NoSuchBucket');
    if (key === '') {
      if (method === 'GET' && query.get('list-type') === '2') return this.#list(query);
      if (method === 'GET' && query.has('uploads')) return xml('<ListMultipartUploadsResult/>');
      if (method !== 'POST' || !query.has('delete')) return s3Error(501, 'NotImplemented');
      const keys = Array.from(body.toString().matchAll(/<Key>(.*?)<\/Key>/g), (match) => match[1]!);
      for (const each of keys) this.objects.delete(each);
      return xml(
        `<DeleteResult>${keys.map((each) => `<Deleted><Key>${each}</Key></Deleted>`).join('')}</DeleteResult>`,
      );
    }
    const uploadId = query.get('uploadId');
    if (method === 'POST' && query.has('uploads')) {
      const id = `upload-${++this.#uploadCount}`;
      this.#uploads.set(id, { key, parts: new Map() });
      return xml(`<InitiateMultipartUploadResult><UploadId>${id}</UploadId></InitiateMultipartUploadResult>`);
    }
    if (uploadId !== null) return this.#serveUpload(method, uploadId, query, body);
    if (method === 'PUT') {
      if (headers['if-none-match'] === '*' && this.objects.has(key)) return s3Error(412, 'PreconditionFailed');
      this.objects.set(key, body);
      return { status: 200, headers: { etag: etagOf(body) } };
    }
    if (method === 'DELETE') {
      this.objects.delete(key);
      return { status: 204 };
    }
    const found = this.objects.get(key);
    if (found === undefined) return s3Error(404, 'NoSuchKey');
    const about = {
      etag: etagOf(found),
      'last-modified': new Date().toUTCString(),
      'content-type': 'binary/octet-stream',
    };
    const range = /^bytes=(\d+)-(\d+)$/.exec(headers.range ?? '');
    if (range === null) return { status: 200, headers: about, body: found };
    const [start, end] = [Number(range[1]), Math.min(Number(range[2]) + 1, found.length)];
    if (start >= found.length) return s3Error(416, 'InvalidRange');
    const contentRange = { 'content-range': `bytes ${start}-${end - 1}/${found.length}` };
    return { status: 206, headers: { ...about, ...contentRange }, body: found.subarray(start, end) };
  }

  #serveUpload(method: string, id: string, query: URLSearchParams, body: Buffer): S3Answer {
    const upload = this.#uploads.get(id);
    if (upload === undefined) return s3Error(404, 'NoSuchUpload');
    if (method === 'PUT') {
      upload.parts.set(Number(query.get('partNumber')), body);
      return { status: 200, headers: { etag: etagOf(body) } };
    }
    this.#uploads.delete(id);
    if (method === 'DELETE') return { status: 204 };
    const parts = [...upload.parts].sort(([a], [b]) => a - b).map(([, bytes]) => bytes);
    const whole = Buffer.concat(parts);
    this.objects.set(upload.key, whole);
    return xml(`<CompleteMultipartUploadResult><ETag>${etagOf(whole)}</ETag></CompleteMultipartUploadResult>`);
  }

  #list(query: URLSearchParams): S3Answer {
    const prefix = query.get('prefix') ?? '';
    const after = query.get('continuation-token') ?? query.get('start-after') ?? '';
    const limit = Math.min(Number(query.get('max-keys') ?? LIST_LIMIT), LIST_LIMIT);
    const left = [...this.objects.keys()].filter((key) => key.startsWith(prefix) && key > after).sort();
    return xml(
      listAnswer({
        bucket: this.bucket,
        prefix,
        keys: left.slice(0, limit),
        isTruncated: left.length > limit,
        sizeOf: (key) => this.objects.get(key)!.length,
      }),
    );
  }
}

export interface ListAnswer {
  readonly bucket: string;
  readonly prefix: string;
  readonly keys: readonly string[];
  readonly isTruncated: boolean;
  readonly sizeOf?: (key: string) => number;
  /** Overrides `KeyCount`. Defaults to the number of keys. */
  readonly keyCount?: number;
  /** The continuation token of the S3 listing. Defaults to the last object key if the listing is truncated. */
  readonly token?: string;
}

export function listAnswer({ bucket, prefix, keys, isTruncated, sizeOf = () => 1, ...rest }: ListAnswer): string {
  const token = rest.token ?? (isTruncated ? keys.at(-1) : undefined);
  const next = token === undefined ? '' : `<NextContinuationToken>${token}</NextContinuationToken>`;
  const about = `<Name>${bucket}</Name><Prefix>${prefix}</Prefix><KeyCount>${rest.keyCount ?? keys.length}</KeyCount>`;
  const contents = keys.map((key) => `<Contents><Key>${key}</Key><Size>${sizeOf(key)}</Size></Contents>`);
  return `<ListBucketResult>${about}<IsTruncated>${isTruncated}</IsTruncated>${next}${contents.join('')}</ListBucketResult>`;
}

export function xml(body: string, status = 200): S3Answer {
  const headers = { 'content-type': 'application/xml' };
  return { status, headers, body: `<?xml version="1.0" encoding="UTF-8"?>\n${body}` };
}

/** Builds an S3 error response. `more` is additional XML inside the error element. */
export function s3Error(status: number, code: string, more = ''): S3Answer {
  return xml(`<Error><Code>${code}</Code><Message>by the test</Message>${more}</Error>`, status);
}

function etagOf(bytes: Buffer): string {
  if (!etags.has(bytes)) etags.set(bytes, `"${createHash('md5').update(bytes).digest('hex')}"`);
  return etags.get(bytes)!;
}
