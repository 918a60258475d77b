/**
 * Multipart uploads: https://docs.aws.amazon.com/AmazonS3/latest/userguide/mpuoverview.html
 *
 * An object appears only when its upload is completed. Until then its parts are invisible but use storage. A failed
 * upload is therefore aborted immediately, and an upload abandoned by a crash is aborted once it is old.
 */
import { crc32 } from 'node:zlib';
import {
  AbortMultipartUploadCommand,
  CompleteMultipartUploadCommand,
  CreateMultipartUploadCommand,
  ListMultipartUploadsCommand,
  UploadPartCommand,
} from '@aws-sdk/client-s3';
import type { CompletedPart, MultipartUpload, S3Client } from '@aws-sdk/client-s3';
import pLimit from 'p-limit';
import pRetry from 'p-retry';
import { isObjectError, ObjectStoreError } from './object-store.ts';
import type { ObjectInfo, Source } from './object-store.ts';
import { checksumOf, checksumToBase64 } from './s3-checksum.ts';
import type { S3Checksums } from './s3-checksum.ts';

export interface S3Connection {
  /** Returns the current S3 client, which is replaced when the server reports another region. */
  readonly client: () => S3Client;
  readonly bucket: string;
  /** Prepended to every object name. It is '' or ends in '/'. */
  readonly prefix: string;
  /** Sends a request with retries, and converts errors to `ObjectStoreError`. */
  request<T>(what: string, signal: AbortSignal, run: (signal: AbortSignal) => Promise<T>): Promise<T>;
}

export interface Upload {
  readonly name: string;
  readonly file: Source;
  readonly sizeBytes: number;
  readonly partSizeBytes: number;
  readonly partConcurrency: number;
  readonly checksums: S3Checksums;
  readonly ifAbsent: boolean;
  readonly signal: AbortSignal;
  head(): Promise<ObjectInfo>;
}

const UPLOAD_ATTEMPTS = 3;
const ABORT_TIMEOUT_MS = 10_000;

/**
 * Uploads the file as an S3 multipart upload. If the server forgets the upload before it is completed, starts again
 * from the first part, for up to `UPLOAD_ATTEMPTS` attempts.
 */
export function uploadInParts(connection: S3Connection, upload: Upload): Promise<void> {
  return pRetry(() => uploadOnce(connection, upload), {
    retries: UPLOAD_ATTEMPTS - 1,
    minTimeout: 0,
    shouldRetry: ({ error }) => isUploadGone(error),
  });
}

/** Aborts the uploads under the prefix that began before a time on the server's clock, and returns their number. */
export async function abortStaleUploads(
  connection: S3Connection,
  findBeforeMs: () => Promise<number>,
  signal: AbortSignal,
): Promise<number> {
  const { prefix } = connection;
  let uploads = await listUploads(connection, prefix, signal);
  // If no multipart uploads were found under the prefix, list them again without it, because MinIO treats the prefix as
  // an exact name. Other servers can deny a listing without a prefix. On those servers, the first, empty result was
  // correct.
  if (uploads.length === 0) {
    uploads = await listUploads(connection, undefined, signal).catch((error: unknown) => {
      if (isObjectError(error, 'denied')) return [];
      throw error;
    });
  }
  let count = 0;
  let beforeMs: number | undefined;
  for (const { Key: key, UploadId: id, Initiated: initiated } of uploads) {
    if (key?.startsWith(prefix) !== true || id === undefined) continue;
    if (initiated === undefined || initiated.getTime() >= (beforeMs ??= await findBeforeMs())) continue;
    await abort(connection, key, id, signal);
    count += 1;
  }
  return count;
}

async function listUploads(
  connection: S3Connection,
  prefix: string | undefined,
  signal: AbortSignal,
): Promise<MultipartUpload[]> {
  const { client, bucket } = connection;
  const uploads: MultipartUpload[] = [];
  let marker: { KeyMarker?: string; UploadIdMarker?: string } = {};
  for (;;) {
    const command = new ListMultipartUploadsCommand({ Bucket: bucket, Prefix: prefix, ...marker });
    const page = await connection.request('list uploads', signal, (abortSignal) =>
      client().send(command, { abortSignal }),
    );
    uploads.push(...(page.Uploads ?? []));
    const next = { KeyMarker: page.NextKeyMarker, UploadIdMarker: page.NextUploadIdMarker };
    const isSame = next.KeyMarker === marker.KeyMarker && next.UploadIdMarker === marker.UploadIdMarker;
    if (page.IsTruncated !== true || !next.KeyMarker || isSame) return uploads;
    marker = next;
  }
}

async function uploadOnce(connection: S3Connection, upload: Upload): Promise<void> {
  const { client, bucket, prefix } = connection;
  const { name, signal } = upload;
  const at = { Bucket: bucket, Key: prefix + name };
  const checksum =
    upload.checksums === 'crc32' ? ({ ChecksumAlgorithm: 'CRC32', ChecksumType: 'FULL_OBJECT' } as const) : {};
  const create = new CreateMultipartUploadCommand({ ...at, ...checksum });
  const { UploadId: id } = await connection.request(`begin upload of ${name}`, signal, (abortSignal) =>
    client().send(create, { abortSignal }),
  );
  if (id === undefined)
    throw new ObjectStoreError('transient', `begin upload of ${name}: the response has no upload ID`);
  try {
    const { parts, crc32: wholeCrc32 } = await sendParts(connection, upload, id);
    await complete(connection, upload, id, parts, wholeCrc32);
  } catch (error) {
    // Abort the failed multipart upload with a new deadline, because the caller's may have expired. If the abort fails,
    // `abortStaleUploads` cleans up later.
    await abort(connection, at.Key, id, AbortSignal.timeout(ABORT_TIMEOUT_MS)).catch(() => {});
    throw error;
  }
}

/** Uploads all parts with limited concurrency. The first failure cancels the others. */
async function sendParts(
  connection: S3Connection,
  upload: Upload,
  id: string,
): Promise<{ parts: CompletedPart[]; crc32: number }> {
  const { name, sizeBytes, partSizeBytes } = upload;
  const partCount = Math.ceil(sizeBytes / partSizeBytes);
  const failure = new AbortController();
  const signal = AbortSignal.any([upload.signal, failure.signal]);
  const parts: CompletedPart[] = Array.from({ length: partCount });
  let nextIndex = 0;
  let whole = 0;
  const inOrder = pLimit(1);

  /** Parts are read in order, so that the full-object checksum can be computed incrementally. */
  const readNext = async (index: number): Promise<Buffer> => {
    const start = index * partSizeBytes;
    const bytes = Buffer.allocUnsafe(Math.min(partSizeBytes, sizeBytes - start));
    for (let offset = 0; offset < bytes.length;) {
      const { bytesRead } = await upload.file.read(bytes, offset, bytes.length - offset, start + offset);
      if (bytesRead === 0) throw new ObjectStoreError('rejected', `the file of ${name} shrank during its upload`);
      offset += bytesRead;
    }
    whole = crc32(bytes, whole);
    return bytes;
  };

  const work = async (): Promise<void> => {
    while (nextIndex < partCount && !signal.aborted) {
      const index = nextIndex++;
      const bytes = await inOrder(readNext, index);
      const command = new UploadPartCommand({
        Bucket: connection.bucket,
        Key: connection.prefix + name,
        UploadId: id,
        PartNumber: index + 1,
        Body: bytes,
        ContentLength: bytes.length,
        ...checksumOf(bytes, upload.checksums),
      });
      const what = `put part ${index + 1} of ${partCount} of ${name}`;
      const { ETag } = await connection.request(what, signal, (abortSignal) =>
        connection.client().send(command, { abortSignal }),
      );
      parts[index] = { PartNumber: index + 1, ETag, ChecksumCRC32: command.input.ChecksumCRC32 };
    }
  };

  let first: { readonly error: unknown } | undefined;
  const workers = Array.from({ length: Math.min(upload.partConcurrency, partCount) }, () =>
    work().catch((error: unknown) => {
      first ??= { error };
      failure.abort(error);
    }),
  );
  await Promise.all(workers);
  if (first !== undefined) throw first.error;
  upload.signal.throwIfAborted();
  return { parts, crc32: whole };
}

async function complete(
  connection: S3Connection,
  upload: Upload,
  id: string,
  parts: CompletedPart[],
  wholeCrc32: number,
): Promise<void> {
  const checksum = { ChecksumCRC32: checksumToBase64(wholeCrc32), ChecksumType: 'FULL_OBJECT' } as const;
  const command = new CompleteMultipartUploadCommand({
    Bucket: connection.bucket,
    Key: connection.prefix + upload.name,
    UploadId: id,
    MultipartUpload: { Parts: parts },
    IfNoneMatch: upload.ifAbsent ? '*' : undefined,
    ...(upload.checksums === 'crc32' ? { ...checksum, MpuObjectSize: upload.sizeBytes } : {}),
  });
  let attempts = 0;
  try {
    await connection.request(`complete upload of ${upload.name}`, upload.signal, (abortSignal) => {
      attempts += 1;
      return connection.client().send(command, { abortSignal });
    });
  } catch (error) {
    if (attempts === 1 || !isUploadGone(error) || upload.checksums !== 'crc32') throw error;
    // The server no longer knows the multipart upload. An earlier attempt might have completed it and lost the
    // response, so check whether the object exists with the expected size and checksum.
    const info = await upload.head().catch(() => undefined);
    if (info?.sizeBytes !== upload.sizeBytes || info.crc32 !== wholeCrc32) throw error;
  }
}

async function abort(connection: S3Connection, key: string, id: string, signal: AbortSignal): Promise<void> {
  const command = new AbortMultipartUploadCommand({ Bucket: connection.bucket, Key: key, UploadId: id });
  try {
    await connection.request(`abort upload of ${key}`, signal, (abortSignal) =>
      connection.client().send(command, { abortSignal }),
    );
  } catch (error) {
    if (!isUploadGone(error)) throw error;
  }
}

function isUploadGone(error: unknown): boolean {
  return error instanceof ObjectStoreError && error.cause instanceof Error && error.cause.name === 'NoSuchUpload';
}
