/**
 * An object store in a bucket on AWS S3 or any S3-compatible server.
 *
 * - *Retries:* every request, including each part of a multipart upload, is retried by our own policy (retry.ts). The
 *   SDK's retries are disabled.
 * - *Uploads:* a file that fits in one part is a single PUT. A larger file is a multipart upload whose parts are read
 *   sequentially and sent concurrently, with `partConcurrency` parts in memory. A failed upload is aborted, and
 *   `removeUnfinished` aborts those left by a crash. Bodies are always buffers of known length, which avoids the
 *   "aws-chunked" encoding that many servers do not support.
 * - *Responses* are validated before the SDK parses them (s3-response.ts).
 * - *Checksums:* `md5` (the default) sends Content-MD5, which every server accepts and uses to reject a body corrupted
 *   in transit. `crc32` uses a header that not all servers support, and also verifies whole-object reads against the
 *   stored checksum. Lengths are always checked.
 * - *Listings* paginate with `start-after` instead of the server's token, so they can resume after a restart. If a
 *   server ignores `start-after`, the earlier names are skipped. A listing that is out of order, as in directory
 *   buckets ("S3 Express"), is rejected. A server's short pages are joined into full ones.
 * - *Reads* that fail without a clear reason are explained by a listing of their name (`isAmbiguous`).
 * - *Lost completion of a multipart upload:* if the response is lost, the retry finds that the upload no longer exists.
 *   It counts as complete if the object has the expected length and CRC32. Otherwise the whole upload is repeated.
 */
import { createWriteStream } from 'node:fs';
import { open, unlink } from 'node:fs/promises';
import { addAbortSignal } from 'node:stream';
import type { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { crc32 } from 'node:zlib';
import {
  DeleteObjectCommand,
  DeleteObjectsCommand,
  GetObjectCommand,
  HeadObjectCommand,
  ListObjectsV2Command,
  PutObjectCommand,
} from '@aws-sdk/client-s3';
import type { GetObjectCommandOutput, ListObjectsV2CommandOutput } from '@aws-sdk/client-s3';
import { CountingStream } from './counting-stream.ts';
import {
  checkLimit,
  checkName,
  checkPrefix,
  checkRange,
  isName,
  isObjectError,
  LIST_LIMIT,
  ObjectStoreError,
  storeTimeMs,
  withDeadline,
} from './object-store.ts';
import type {
  CallOptions,
  Downloaded,
  FileOptions,
  ListedObject,
  ListOptions,
  ListPage,
  ObjectInfo,
  ObjectStore,
  PutOptions,
  Source,
} from './object-store.ts';
import { DEFAULT_RETRY, REAL_ENVIRONMENT, retry } from './retry.ts';
import type { RetryEnvironment, RetryPolicy } from './retry.ts';
import { checksumOf, wholeChecksum } from './s3-checksum.ts';
import type { S3Checksums } from './s3-checksum.ts';
import { S3Connector } from './s3-connector.ts';
import type { S3ConnectorOptions, SentRequest } from './s3-connector.ts';
import { isAmbiguous, kindOfS3Error, toObjectError } from './s3-error.ts';
import { abortStaleUploads, uploadInParts } from './s3-multipart.ts';
import type { S3Connection } from './s3-multipart.ts';

export interface S3StoreOptions extends S3ConnectorOptions {
  readonly bucket: string;
  /** Prepended to every object name, followed by a slash. It neither begins nor ends with a slash. */
  readonly prefix?: string;
  readonly partSizeBytes?: number;
  readonly partConcurrency?: number;
  readonly checksums?: S3Checksums;
  /** Whether the server honors If-None-Match. Some servers ignore or reject it. Defaults to false. */
  readonly supportsIfAbsent?: boolean;
  readonly retry?: RetryPolicy;
  readonly environment?: RetryEnvironment;
}

interface ListPosition {
  readonly after: string;
  readonly token?: string | undefined;
  readonly maxKeys: number;
}

export const PART_SIZE_BYTES = 16 * 1024 * 1024;
const PART_CONCURRENCY = 4;
const PART_COUNT_MAX = 10_000;
const DELETE_BATCH = 1000;

export class S3Store implements ObjectStore {
  readonly description: string;
  readonly supportsIfAbsent: boolean;
  readonly #connector: S3Connector;
  readonly #bucket: string;
  readonly #prefix: string;
  readonly #partSizeBytes: number;
  readonly #partConcurrency: number;
  readonly checksums: S3Checksums;
  readonly #retry: RetryPolicy;
  readonly #environment: RetryEnvironment;

  constructor(options: S3StoreOptions) {
    this.#connector = new S3Connector(options);
    this.#bucket = options.bucket;
    const { prefix = '' } = options;
    if (prefix !== '') checkName(prefix);
    this.#prefix = prefix === '' ? '' : `${prefix}/`;
    this.description = `s3://${options.bucket}/${prefix}`;
    this.supportsIfAbsent = options.supportsIfAbsent ?? false;
    this.#partSizeBytes = options.partSizeBytes ?? PART_SIZE_BYTES;
    this.#partConcurrency = options.partConcurrency ?? PART_CONCURRENCY;
    this.checksums = options.checksums ?? 'md5';
    this.#retry = options.retry ?? DEFAULT_RETRY;
    this.#environment = options.environment ?? REAL_ENVIRONMENT;
  }

  async put(name: string, bytes: Uint8Array, options: PutOptions = {}): Promise<void> {
    this.#checkPut(name, options);
    const command = new PutObjectCommand({
      ...this.#at(name),
      Body: bytes,
      ContentLength: bytes.length,
      ...checksumOf(bytes, this.checksums),
      IfNoneMatch: options.ifAbsent === true ? '*' : undefined,
    });
    await this.#request(`put ${name}`, options, (signal) =>
      this.#connector.client.send(command, { abortSignal: signal }),
    );
  }

  async putFile(name: string, path: string, options: PutOptions & FileOptions = {}): Promise<void> {
    this.#checkPut(name, options);
    const what = `put ${name} (${this.description})`;
    // A file upload has no overall timeout unless the caller sets one. Each part of a multipart upload still has its
    // own timeout.
    await withDeadline(what, options, Infinity, async (signal) => {
      await using handle = await open(path, 'r').catch((error: unknown) => {
        throw toObjectError(error, what);
      });
      const source = { file: handle, sizeBytes: (await handle.stat()).size };
      const { file, sizeBytes: size } = options.encode?.(source) ?? source;
      if (size <= this.#partSizeBytes) {
        const bytes = Buffer.allocUnsafe(size);
        const { bytesRead } = await file.read(bytes, 0, size, 0);
        if (bytesRead !== size) throw new ObjectStoreError('rejected', `${path} changed during its upload`);
        return this.put(name, bytes, { ifAbsent: options.ifAbsent, signal });
      }
      await this.putInParts(name, file, size, { ifAbsent: options.ifAbsent, signal });
    });
  }

  /** Writes or replaces an object with a multipart upload, regardless of its size. */
  async putInParts(name: string, file: Source, sizeBytes: number, options: PutOptions = {}): Promise<void> {
    this.#checkPut(name, options);
    const { signal = new AbortController().signal } = options;
    await uploadInParts(this.#connection(), {
      name,
      file,
      sizeBytes,
      partSizeBytes: Math.max(this.#partSizeBytes, Math.ceil(sizeBytes / PART_COUNT_MAX)),
      partConcurrency: this.#partConcurrency,
      checksums: this.checksums,
      ifAbsent: options.ifAbsent === true,
      signal,
      head: () => this.head(name, { signal }),
    });
  }

  async get(name: string, options: CallOptions = {}): Promise<Buffer> {
    checkName(name);
    return this.#read(name, `get ${name}`, options, async (signal) => {
      const output = await this.#getWithChecksum(name, signal);
      const bytes = await readBody(output, signal, 0, Infinity);
      this.#checkReceived(name, output, bytes.length, () => crc32(bytes));
      return bytes;
    });
  }

  async getRange(name: string, start: number, end: number, options: CallOptions = {}): Promise<Buffer> {
    checkName(name);
    checkRange(name, start, end);
    if (start === end) return Buffer.alloc(0);
    return this.#read(name, `get ${name} [${start}, ${end})`, options, async (signal) => {
      const command = new GetObjectCommand({ ...this.#at(name), Range: `bytes=${start}-${end - 1}` });
      const output = await this.#connector.client.send(command, { abortSignal: signal });
      // Find the offset at which the response's data starts. An S3 server may send more than the requested range, or
      // ignore the range and send the whole object.
      const isPart = output.$metadata.httpStatusCode === 206;
      const first = isPart ? Number(/^bytes (\d+)-/.exec(output.ContentRange ?? '')?.[1] ?? NaN) : 0;
      if (!(first <= start)) {
        const message =
          `get ${name}: requested bytes ${start} to ${end}, ` +
          `but received ${output.ContentRange ?? 'a partial response without Content-Range'}`;
        throw new ObjectStoreError('transient', message);
      }
      const bytes = await readBody(output, signal, start - first, end - first);
      if (bytes.length === end - start) return bytes;
      throw new ObjectStoreError('damaged', `${name} ends at byte ${start + bytes.length}, before ${end}`);
    });
  }

  async getToFile(name: string, path: string, options: FileOptions = {}): Promise<Downloaded> {
    checkName(name);
    return this.#read(name, `get ${name}`, options, async (signal) => {
      const output = await this.#getWithChecksum(name, signal);
      const counter = new CountingStream(options.onProgress);
      try {
        const decoders = options.decode === undefined ? [] : [options.decode()];
        await pipeline([bodyOf(output), counter, ...decoders, createWriteStream(path)], { signal });
        this.#checkReceived(name, output, counter.sizeBytes, () => counter.crc32);
      } catch (error) {
        await unlink(path).catch(() => {});
        throw error;
      }
      return { sizeBytes: counter.sizeBytes, crc32: counter.crc32 };
    });
  }

  async head(name: string, options: CallOptions = {}): Promise<ObjectInfo> {
    checkName(name);
    return this.#read(name, `head ${name}`, options, async (signal) => {
      const ChecksumMode = this.checksums === 'crc32' ? 'ENABLED' : undefined;
      const command = new HeadObjectCommand({ ...this.#at(name), ChecksumMode });
      const output = await this.#connector.client.send(command, { abortSignal: signal });
      const { ContentLength: sizeBytes, LastModified: modified } = output;
      if (sizeBytes === undefined)
        throw new ObjectStoreError('transient', `head ${name}: the response has no Content-Length`);
      return { sizeBytes, modifiedMs: modified?.getTime() ?? 0, crc32: wholeChecksum(output) };
    });
  }

  async list(prefix: string, options: ListOptions = {}): Promise<ListPage> {
    checkPrefix(prefix);
    const limit = options.limit ?? LIST_LIMIT;
    checkLimit(limit);
    const { after = '' } = options;
    const objects: ListedObject[] = [];
    // MinIO takes a request for one key as a lookup of the prefix itself, and would stop at a folder marker.
    let position: ListPosition = { after, maxKeys: Math.min(limit + 1, LIST_LIMIT) };
    for (let last = ''; ;) {
      const page = await this.#listPage(prefix, position, options);
      const entries = (page.Contents ?? []).map((entry) => ({ ...entry, name: entry.Key!.slice(this.#prefix.length) }));
      for (const { name, Size: sizeBytes = 0, LastModified: modified } of entries) {
        if (!isName(name)) continue;
        if (name <= last) {
          const message = `${this.description} lists objects out of order: ${name} after ${last}`;
          throw new ObjectStoreError('rejected', message);
        }
        if (objects.length === limit) return { objects, next: last };
        last = name;
        if (name > after) objects.push({ name, sizeBytes, modifiedMs: modified?.getTime() ?? 0 });
      }
      const token = page.NextContinuationToken;
      // Ceph also returns a continuation token, possibly empty, on the last page.
      if (!(page.IsTruncated ?? Boolean(token))) return { objects, next: undefined };
      if (objects.length === limit) return { objects, next: last };
      const reached = entries.at(-1)?.name ?? '';
      if (token ? token === position.token : reached <= position.after) {
        const message = `list ${prefix} (${this.description}): the response is truncated but has no continuation token`;
        throw new ObjectStoreError('transient', message);
      }
      position = { after: token ? position.after : reached, token: token || undefined, maxKeys: LIST_LIMIT };
    }
  }

  /** Fetches one page of an S3 listing, and verifies its bucket, prefix and key count. */
  async #listPage(
    prefix: string,
    { after, token, maxKeys }: ListPosition,
    options: ListOptions,
  ): Promise<ListObjectsV2CommandOutput> {
    const command = new ListObjectsV2Command({
      Bucket: this.#bucket,
      Prefix: this.#prefix + prefix,
      StartAfter: after === '' ? undefined : this.#prefix + after,
      MaxKeys: maxKeys,
      ContinuationToken: token,
    });
    return this.#request(`list ${prefix}`, options, async (signal) => {
      const output = await this.#connector.client.send(command, { abortSignal: signal });
      const isEncoded = output.EncodingType === 'url';
      const decode = (text: string): string => (isEncoded ? decodeURIComponent(text.replaceAll('+', ' ')) : text);
      const contents = (output.Contents ?? []).map((object) => ({ ...object, Key: decode(object.Key ?? '') }));
      const prefixSent = this.#prefix + prefix;
      const { Name: bucket = this.#bucket, Prefix: prefixTold = '', KeyCount: count = 0 } = output;
      // Do not compare the bucket name if it is an S3 access point alias, because the response may name the underlying
      // bucket.
      const isOurs =
        (bucket === this.#bucket || this.#bucket.endsWith('-s3alias')) && decode(prefixTold) === prefixSent;
      if (isOurs && contents.every(({ Key: key }) => key.startsWith(prefixSent)) && count <= contents.length) {
        return { ...output, Contents: contents };
      }
      const message =
        `the response lists "${decode(prefixTold)}" in ${bucket} ` + `with ${contents.length} of ${count} names`;
      throw new ObjectStoreError('transient', `list ${prefix} (${this.description}): ${message}`);
    });
  }

  async delete(name: string, options: CallOptions = {}): Promise<void> {
    checkName(name);
    const command = new DeleteObjectCommand(this.#at(name));
    try {
      await this.#request(`delete ${name}`, options, (signal) =>
        this.#connector.client.send(command, { abortSignal: signal }),
      );
    } catch (error) {
      if (!isObjectError(error, 'not-found')) throw error;
    }
  }

  async deleteMany(names: readonly string[], options: CallOptions = {}): Promise<void> {
    names.forEach(checkName);
    const left = [...new Set(names)];
    const what = `delete ${left.length} objects (${this.description})`;
    await withDeadline(what, options, Infinity, async (signal) => {
      for (let at = 0; at < left.length; at += DELETE_BATCH) {
        await this.#deleteBatch(left.slice(at, at + DELETE_BATCH), signal);
      }
    });
  }

  /** Aborts stale multipart uploads. If the server or the credentials cannot, that is left to the bucket's rules. */
  async removeUnfinished(olderThanMs: number, options: CallOptions = {}): Promise<number> {
    const what = `abort stale uploads (${this.description})`;
    return withDeadline(what, options, Infinity, (signal) => {
      const findBeforeMs = async () => (await storeTimeMs(this, { signal })) - olderThanMs;
      return abortStaleUploads(this.#connection(), findBeforeMs, signal).catch((error: unknown) => {
        if (isObjectError(error, 'unsupported') || isObjectError(error, 'denied')) return 0;
        throw error;
      });
    });
  }

  /** Closes the connections to the S3 server. */
  close(): void {
    this.#connector.close();
  }

  async #deleteBatch(names: readonly string[], signal: AbortSignal): Promise<void> {
    await this.#request(`delete ${names.length} objects`, { signal }, async (attemptSignal) => {
      const Objects = names.map((name) => ({ Key: this.#prefix + name }));
      const command = new DeleteObjectsCommand({ Bucket: this.#bucket, Delete: { Objects } });
      const output = await this.#connector.client.send(command, { abortSignal: attemptSignal });
      // A batch deletion can fail for individual objects, so check the errors in the response. Retrying the whole batch
      // is safe, because deletion is idempotent.
      for (const { Key: key, Code: code = 'InternalError', Message: message } of output.Errors ?? []) {
        const kind = kindOfS3Error(code, 0);
        if (kind !== 'not-found') throw new ObjectStoreError(kind, `delete ${key}: ${code}: ${message}`);
      }
    });
  }

  /**
   * Gets an object. In `crc32` mode, it also asks S3 for the object's stored checksum, by setting the request header
   * directly. With the SDK's own parameter, the SDK would verify the checksum a second time, more slowly, and report a
   * mismatch as an untyped error.
   */
  async #getWithChecksum(name: string, signal: AbortSignal): Promise<GetObjectCommandOutput> {
    const command = new GetObjectCommand(this.#at(name));
    if (this.checksums === 'crc32') {
      command.middlewareStack.add(
        (next) => (args) => {
          (args.request as SentRequest).headers['x-amz-checksum-mode'] = 'ENABLED';
          return next(args);
        },
        { step: 'build' },
      );
    }
    return this.#connector.client.send(command, { abortSignal: signal });
  }

  #checkReceived(name: string, output: GetObjectCommandOutput, sizeBytes: number, received: () => number): void {
    if (output.ContentLength !== undefined && output.ContentLength !== sizeBytes) {
      const message = `get ${name}: the response ended after ${sizeBytes} of ${output.ContentLength} bytes`;
      throw new ObjectStoreError('transient', message);
    }
    const stored = this.checksums === 'crc32' ? wholeChecksum(output) : undefined;
    if (stored === undefined || stored === received()) return;
    const message = `get ${name}: received CRC32 ${received().toString(16)}, stored ${stored.toString(16)}`;
    throw new ObjectStoreError('damaged', message);
  }

  #checkPut(name: string, options: PutOptions): void {
    checkName(name);
    if (options.ifAbsent !== true || this.supportsIfAbsent) return;
    throw new ObjectStoreError('unsupported', `${this.description} is configured as a store without conditional puts`);
  }

  #at(name: string): { Bucket: string; Key: string } {
    return { Bucket: this.#bucket, Key: this.#prefix + name };
  }

  #connection(): S3Connection {
    return {
      client: () => this.#connector.client,
      bucket: this.#bucket,
      prefix: this.#prefix,
      request: (what, signal, run) => this.#request(what, { signal }, run),
    };
  }

  /** The listing also reloads expired credentials, and corrects the time in the signature. */
  #read<T>(name: string, what: string, options: CallOptions, run: (signal: AbortSignal) => Promise<T>): Promise<T> {
    return this.#request(what, options, (signal) =>
      run(signal).catch(async (error: unknown) => {
        if (!isAmbiguous(error)) throw error;
        const { objects } = await this.list(name, { limit: 1, signal });
        if (objects[0]?.name === name) return run(signal);
        throw new ObjectStoreError('not-found', `${name} is not in ${this.description}`);
      }),
    );
  }

  async #request<T>(what: string, options: CallOptions, run: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const fullWhat = `${what} (${this.description})`;
    return retry(fullWhat, this.#retry, this.#environment, options, (attempt) =>
      withDeadline(fullWhat, attempt, attempt.timeoutMs, async (signal) => {
        try {
          return await this.#connector.run(signal, () => run(signal));
        } catch (error) {
          throw toObjectError(error, fullWhat);
        }
      }),
    );
  }
}

function bodyOf(output: GetObjectCommandOutput): Readable {
  if (output.Body === undefined) throw new ObjectStoreError('transient', 'the response has no body');
  return output.Body as Readable;
}

/** Reads the bytes `[start, end)` of an S3 response body, or fewer if the body is shorter. */
async function readBody(
  output: GetObjectCommandOutput,
  signal: AbortSignal,
  start: number,
  end: number,
): Promise<Buffer> {
  const body = addAbortSignal(signal, bodyOf(output));
  const chunks: Buffer[] = [];
  let at = 0;
  for await (const chunk of body as AsyncIterable<Buffer>) {
    if (at + chunk.length > start) chunks.push(chunk.subarray(Math.max(0, start - at), end - at));
    at += chunk.length;
    if (at >= end) break; // Breaking out of the loop closes the response stream, so the rest is not downloaded.
  }
  return Buffer.concat(chunks);
}
