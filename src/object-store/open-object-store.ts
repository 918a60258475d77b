/**
 * Opens an object store from its URL in the configuration:
 *
 *   /path/of/a/directory, or file:///path/of/a/directory
 *   s3://bucket/prefix?endpoint=http://host:port&region=…&profile=…&path-style=true|false
 *     &checksums=crc32|md5|none&conditional-puts=true|false
 *
 * The URL contains no credentials. They come from the environment, an AWS profile or the machine's role. The S3 client
 * is loaded only when needed. Both kinds of store retry according to the `retry` option. `withDetectedFeatures` detects
 * a server's features once and records them in the URL for everything that opens the store later.
 */
import { existsSync, realpathSync } from 'node:fs';
import { resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { StoreAccess } from '../base/store-access.ts';
import { EncryptedStore } from './encryption/encrypted-store.ts';
import { FileSystemStore } from './file-system-store.ts';
import { ObjectStoreError } from './object-store.ts';
import type { ObjectStore } from './object-store.ts';
import { openOverlay } from './overlay/overlay-store.ts';
import { OwnershipGuard } from './ownership-guard.ts';
import { DEFAULT_RETRY, REAL_ENVIRONMENT, RetryingStore } from './retry.ts';
import type { RetryEnvironment, RetryPolicy } from './retry.ts';
import type { S3StoreOptions } from './s3-store.ts';
import type { OldVersions } from './s3-versioning.ts';

export interface OpenOptions {
  /**
   * Creates the store's directory if it is missing. Without this option, a missing directory is treated as an unmounted
   * store, and calls fail (file-system-store.ts).
   */
  readonly mayCreate?: boolean;
  readonly retry?: RetryPolicy;
  readonly environment?: RetryEnvironment;
  readonly access?: StoreAccess | undefined;
}

const SCHEME = /^[a-z][a-z0-9+.-]*:/i;
const S3_SETTINGS = ['endpoint', 'region', 'profile', 'path-style', 'checksums', 'conditional-puts'];

/** Throws `rejected` if the URL is invalid. Opening a store sends no request to an S3 server. */
export async function openObjectStore(url: string, options: OpenOptions = {}): Promise<ObjectStore> {
  const { ownerEpoch, dataKey, overlayDirectory } = options.access ?? {};
  let store =
    overlayDirectory === undefined
      ? await openBackend(url, options)
      : await openOverlay(await openBackend(url, { ...options, mayCreate: false }), overlayDirectory);
  if (ownerEpoch !== undefined) store = new OwnershipGuard(store, ownerEpoch);
  return dataKey === undefined ? store : new EncryptedStore(store, dataKey);
}

/** Makes the path of a directory absolute, and the scheme of a URL lowercase. */
export function absoluteLocation(location: string): string {
  return SCHEME.test(location) ? location.replace(SCHEME, (scheme) => scheme.toLowerCase()) : resolve(location);
}

/** Returns true if two valid locations are spellings of one. Two host names of one server count as different. */
export function isSameLocation(one: string, other: string): boolean {
  return placeOf(one) === placeOf(other);
}

function placeOf(location: string): string {
  const directory = directoryOfStore(location);
  if (directory !== undefined) return existsSync(directory) ? realpathSync(directory) : resolve(directory);
  const { env } = process;
  const { bucket, prefix, endpoint = env['AWS_ENDPOINT_URL_S3'] ?? env['AWS_ENDPOINT_URL'] } = parseS3Url(location);
  const { hostname = '', port = '', pathname = '' } = URL.parse(endpoint ?? '') ?? {};
  // A bucket's name is unique in all regions of AWS.
  const host = hostname.replace(/^s3[.-](.*\.)?amazonaws\.com$/, '').replace(/^localhost$/, '127.0.0.1');
  return `${host}:${port}${pathname.replace(/\/+$/, '')} ${bucket}/${prefix}`;
}

export async function oldVersionsIn(location: string, signal: AbortSignal): Promise<OldVersions> {
  if (!/^s3:/i.test(location)) return 'none';
  const { findOldVersions } = await import('./s3-versioning.ts');
  return findOldVersions(parseS3Url(location), signal);
}

/** Returns the directory of a store in the file system, and undefined for a bucket. */
export function directoryOfStore(location: string): string | undefined {
  if (!SCHEME.test(location)) return location;
  return /^file:/i.test(location) ? fileURLToPath(location) : undefined;
}

async function openBackend(url: string, options: OpenOptions): Promise<ObjectStore> {
  const { mayCreate = false, retry = DEFAULT_RETRY, environment = REAL_ENVIRONMENT } = options;
  const path = directoryOfStore(url);
  if (path !== undefined) {
    const store = mayCreate ? await FileSystemStore.open(path) : FileSystemStore.at(path);
    return new RetryingStore(store, retry, environment);
  }
  const s3Options = parseS3Url(url);
  const { S3Store } = await import('./s3-store.ts');
  return new S3Store({ ...s3Options, retry, environment });
}

/**
 * Returns the URL with the S3 server's detected features added as parameters. A directory's URL is returned unchanged.
 */
export async function withDetectedFeatures(url: string, { retry = DEFAULT_RETRY }: OpenOptions = {}): Promise<string> {
  if (!/^s3:/i.test(url)) return url;
  const options = parseS3Url(url);
  const { detectFeatures: findAbilities } = await import('./s3-features.ts');
  const { checksums, supportsIfAbsent } = await findAbilities({ ...options, retry });
  const found = [
    ...(options.checksums === undefined ? [`checksums=${checksums}`] : []),
    ...(options.supportsIfAbsent === undefined ? [`conditional-puts=${supportsIfAbsent}`] : []),
  ].join('&');
  return found === '' ? url : `${url}${url.includes('?') ? '&' : '?'}${found}`;
}

function parseS3Url(url: string): S3StoreOptions {
  const parsed = URL.parse(url);
  if (parsed?.protocol !== 's3:' || parsed.hostname === '') throw notUnderstood(url, 'expected a path or s3://bucket');
  if (parsed.username !== '' || parsed.password !== '')
    throw notUnderstood('s3://…', 'the URL must not contain credentials');
  const { searchParams: settings } = parsed;
  const unknown = [...settings.keys()].find((key) => !S3_SETTINGS.includes(key));
  if (unknown !== undefined)
    throw notUnderstood(url, `unknown parameter ${unknown}, expected one of ${S3_SETTINGS.join(', ')}`);
  return {
    bucket: parsed.hostname,
    prefix: parsed.pathname.replace(/^\/+|\/+$/g, ''),
    endpoint: settings.get('endpoint') ?? undefined,
    region: settings.get('region') ?? undefined,
    profile: settings.get('profile') ?? undefined,
    pathStyle: chosen(url, settings, 'path-style', { true: true, false: false }),
    checksums: chosen(url, settings, 'checksums', { crc32: 'crc32', md5: 'md5', none: 'none' }),
    supportsIfAbsent: chosen(url, settings, 'conditional-puts', { true: true, false: false }),
  };
}

function chosen<T>(url: string, settings: URLSearchParams, key: string, choices: Record<string, T>): T | undefined {
  const text = settings.get(key);
  if (text === null) return undefined;
  const value = choices[text];
  if (value === undefined) throw notUnderstood(url, `${key} must be ${Object.keys(choices).join(' or ')}`);
  return value;
}

function notUnderstood(url: string, reason: string): ObjectStoreError {
  return new ObjectStoreError('rejected', `object store ${url}: ${reason}`);
}
