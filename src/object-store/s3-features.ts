/**
 * Detects an S3 server's optional features by trying them on a small object named `trial`. Servers differ in what they
 * support and in whether they reject or ignore the rest, and their documentation is often out of date.
 */
import { crc32 } from 'node:zlib';
import { isObjectError, ObjectStoreError, type Source, TRIAL_NAME as NAME } from './object-store.ts';
import type { S3Checksums } from './s3-checksum.ts';
import { S3Store } from './s3-store.ts';
import type { S3StoreOptions } from './s3-store.ts';

export interface S3Features {
  readonly checksums: S3Checksums;
  readonly supportsIfAbsent: boolean;
}

const BYTES = Buffer.from('Strata uses this object to detect the features of the server. It can be deleted.\n');

/**
 * Detects the features that the options do not already specify. Throws if the store is unusable, for example because
 * the bucket is missing, access is denied or the server does not respond.
 */
export async function detectFeatures(options: S3StoreOptions): Promise<S3Features> {
  const plain = new S3Store(options);
  const able = new S3Store({ ...options, checksums: 'crc32', supportsIfAbsent: true });
  try {
    await plain.put(NAME, BYTES);
    const checksums = options.checksums ?? ((await canDo(() => keepsChecksums(able))) ? 'crc32' : 'md5');
    const store = checksums === 'crc32' ? able : new S3Store({ ...options, checksums, supportsIfAbsent: true });
    const supportsIfAbsent = options.supportsIfAbsent ?? (await canDo(() => refusesSecond(store)));
    if (store !== able) store.close();
    // Ignore a failure to delete the object that was used to test the server's features, such as when delete permission
    // is missing. The next feature detection overwrites that object.
    await plain.delete(NAME).catch(() => {});
    return { checksums, supportsIfAbsent };
  } finally {
    plain.close();
    able.close();
  }
}

/**
 * Returns whether the server stores a full-object CRC32, even for multipart uploads. Some servers store only a checksum
 * of the parts' checksums.
 */
async function keepsChecksums(store: S3Store): Promise<boolean> {
  const source: Source = {
    read: async (bytes, offset, length, position) => ({
      bytesRead: BYTES.copy(bytes, offset, position, position + length),
    }),
  };
  await store.put(NAME, BYTES);
  if ((await store.head(NAME)).crc32 !== crc32(BYTES)) return false;
  await store.putInParts(NAME, source, BYTES.length);
  return (await store.head(NAME)).crc32 === crc32(BYTES);
}

async function refusesSecond(store: S3Store): Promise<boolean> {
  try {
    await store.put(NAME, BYTES, { ifAbsent: true });
    return false; // The conditional put of an existing object succeeded, so the server ignores If-None-Match.
  } catch (error) {
    if (isObjectError(error, 'exists')) return true;
    throw error;
  }
}

/**
 * Runs `attempt`, which tests one optional S3 feature, and returns its result. Any object store error counts as lack of
 * support, because servers reject unknown headers with various errors.
 */
async function canDo(attempt: () => Promise<boolean>): Promise<boolean> {
  try {
    return await attempt();
  } catch (error) {
    if (error instanceof ObjectStoreError) return false;
    throw error;
  }
}
