/**
 * The object store interface: named, whole objects that durably hold layers and indexes. It is independent of Postgres.
 *
 * Every implementation guarantees the following, which `object-store.contract.ts` tests:
 * - *Atomicity.* A reader sees a complete object or `not-found`, never a partially written object.
 * - *Durability.* Once a put or delete has resolved, it survives a crash of any process or of the machine.
 * - *Read after write.* A get, head or list that starts after a put or delete has resolved sees its effect.
 * - *Ordered listings.* Names are listed in ascending byte order. A paginated listing is not a snapshot: a name that
 *   exists throughout is listed exactly once, and a name that is put or deleted meanwhile may or may not be listed.
 * - *Full pages.* Only the last page of a listing is short or empty. Entries without a valid name, such as the folder
 *   markers of a copy tool, are never listed.
 * - *Lost responses.* A put or delete that failed with a transient error, a timeout or an abort may have taken effect,
 *   or may still do so. It is safe to repeat either with the same bytes. But a delayed attempt can overwrite a newer
 *   put of the same name, so **the content of a name should never change**. Write each new version under a new name.
 *
 * A name consists of segments `[A-Za-z0-9_][A-Za-z0-9._-]*` separated by `/`. A segment has at most 255 bytes and a
 * name at most 900 (S3 allows 1,024 including the prefix). Such names are portable across all stores and file systems.
 * A name must not also be the directory of another name, such as `a` and `a/b`.
 */
import { randomUUID } from 'node:crypto';
import type { Transform } from 'node:stream';
import { StrataError } from '../base/errors.ts';
import type { ErrorCode } from '../base/errors.ts';

export interface CallOptions {
  /** Aborts the call, which then rejects with the signal's reason. An operation in flight may still take effect. */
  readonly signal?: AbortSignal;
  /**
   * The timeout of the whole call, including retries. On expiry the call rejects with a `transient` error whose code is
   * `timeout`. Defaults to the store's own timeout.
   */
  readonly timeoutMs?: number;
}

export interface FileOptions extends CallOptions {
  /**
   * The caller promises that the file is never modified, so a store on the same file system may hard-link it instead of
   * copying it.
   */
  readonly share?: boolean;
  /** Called by `getToFile` each time that more bytes have arrived. */
  readonly onProgress?: () => void;
  /** Makes `putFile` store other bytes than the file's. It is called for each attempt, and excludes `share`. */
  readonly encode?: (source: SizedSource) => SizedSource;
  /** Makes `getToFile` pass the object through a stream. It is called for each attempt, and excludes `share`. */
  readonly decode?: () => Transform;
}

/** The part of a file handle that an upload needs. */
export interface Source {
  read(bytes: Buffer, offset: number, length: number, position: number): Promise<{ readonly bytesRead: number }>;
}

export interface SizedSource {
  readonly file: Source;
  readonly sizeBytes: number;
}

export interface RangeOptions extends CallOptions {
  /** The size of the whole object, if the caller knows it. It saves an encrypted store a request. */
  readonly objectSizeBytes?: number;
}

export interface PutOptions extends CallOptions {
  /**
   * Makes the put fail with `exists` if the object already exists. Exactly one of several such puts succeeds. After a
   * lost response, `exists` can mean that this same call wrote the object: read it and compare. A store without
   * `supportsIfAbsent` rejects with `unsupported` and writes nothing.
   */
  readonly ifAbsent?: boolean;
}

export interface ListOptions extends CallOptions {
  /** Lists only names that sort after this name. Pass `next` from the previous page. */
  readonly after?: string;
  /** The maximum number of objects per page, from 1 to 1,000 (the default). */
  readonly limit?: number;
}

export interface ListedObject {
  readonly name: string;
  readonly sizeBytes: number;
  /** When the object was written, to the second. It is on the store's clock: compare it only with `storeTimeMs`. */
  readonly modifiedMs: number;
}

export interface ListPage {
  readonly objects: readonly ListedObject[];
  /** The `after` value for the next page, or undefined on the last page. */
  readonly next: string | undefined;
}

export interface ObjectInfo {
  readonly sizeBytes: number;
  readonly modifiedMs: number;
  /** The CRC32 of the content, if the store records one. */
  readonly crc32: number | undefined;
}

/** The size and checksum of a downloaded file. */
export interface Downloaded {
  readonly sizeBytes: number;
  /** The CRC32 of the received bytes, computed locally. */
  readonly crc32: number;
}

export interface ObjectStore {
  /** The store's location, for use in messages. It contains no secrets. */
  readonly description: string;
  readonly supportsIfAbsent: boolean;
  /** True if the store is a directory, which may hard-link files instead of copying them (`FileOptions.share`). */
  readonly canShareFiles?: boolean;
  /** The epoch in which this platform owns the store. Undefined if continuous upload is off. */
  readonly ownerEpoch?: number | undefined;

  /** Writes or replaces an object. */
  put(name: string, bytes: Uint8Array, options?: PutOptions): Promise<void>;
  /** Writes or replaces an object with a file's content, using bounded memory. The file must not change meanwhile. */
  putFile(name: string, path: string, options?: PutOptions & FileOptions): Promise<void>;
  /** Reads a whole object into memory. Use it only for small objects. */
  get(name: string, options?: CallOptions): Promise<Buffer>;
  /**
   * Reads exactly the bytes `[start, end)`. Fails with `damaged` if the object ends before `end`. An empty range sends
   * no request.
   */
  getRange(name: string, start: number, end: number, options?: RangeOptions): Promise<Buffer>;
  /**
   * Downloads an object to a new or replaced file, using bounded memory. The file is not fsynced. After a failure the
   * file is either absent or unchanged.
   */
  getToFile(name: string, path: string, options?: FileOptions): Promise<Downloaded>;
  /** Returns an object's metadata without reading its content. Fails with `not-found` if the object does not exist. */
  head(name: string, options?: CallOptions): Promise<ObjectInfo>;
  /** Lists one page of the names that begin with `prefix`, which may be empty and need not end at a slash. */
  list(prefix: string, options?: ListOptions): Promise<ListPage>;
  /** Deletes an object. Deleting a missing object succeeds. */
  delete(name: string, options?: CallOptions): Promise<void>;
  /**
   * Deletes any number of objects, in no particular order. After an error some may remain, and the call may be
   * repeated.
   */
  deleteMany(names: readonly string[], options?: CallOptions): Promise<void>;
  /**
   * Removes the leftovers of unfinished puts that began more than `olderThanMs` ago, and returns their number. Such
   * leftovers are invisible to all other calls.
   */
  removeUnfinished(olderThanMs: number, options?: CallOptions): Promise<number>;
}

/**
 * The kinds of error that callers distinguish.
 * - `not-found`: the store exists, but the object does not.
 * - `no-store`: the bucket or directory does not exist or is not mounted.
 * - `exists`: a put with `ifAbsent` found an existing object.
 * - `transient`: a retry may succeed (network failure, overload, timeout, full disk).
 * - `denied`: the credentials or permissions are wrong, and an operator must fix them.
 * - `damaged`: the data is corrupt: it is too short or its checksum does not match.
 * - `unsupported`: the store does not support the operation.
 * - `rejected`: any other error that a retry will not fix.
 */
export type ObjectErrorKind =
  | 'not-found'
  | 'no-store'
  | 'exists'
  | 'transient'
  | 'denied'
  | 'damaged'
  | 'unsupported'
  | 'rejected';

const CODES: Readonly<Record<ObjectErrorKind, ErrorCode>> = {
  'not-found': 'not-found',
  'no-store': 'unavailable',
  exists: 'conflict',
  transient: 'unavailable',
  denied: 'forbidden',
  damaged: 'internal',
  unsupported: 'not-implemented',
  rejected: 'internal',
};

export class ObjectStoreError extends StrataError {
  readonly kind: ObjectErrorKind;

  constructor(kind: ObjectErrorKind, message: string, options: ErrorOptions & { readonly code?: ErrorCode } = {}) {
    super(options.code ?? CODES[kind], message, options);
    this.name = 'ObjectStoreError';
    this.kind = kind;
  }
}

export function isObjectError(error: unknown, kind: ObjectErrorKind): error is ObjectStoreError {
  return error instanceof ObjectStoreError && error.kind === kind;
}

export const LIST_LIMIT = 1000;
export const NAME_LENGTH_MAX = 900;
/** Objects whose names begin with this only probe the store. They can be deleted. */
export const TRIAL_NAME = 'trial';
const TIMER_MAX_MS = 2 ** 31 - 1;
const SEGMENT_LENGTH_MAX = 255;
const NAME = /^[A-Za-z0-9_][A-Za-z0-9._-]*(?:\/[A-Za-z0-9_][A-Za-z0-9._-]*)*$/;
const PREFIX = /^(?:[A-Za-z0-9_][A-Za-z0-9._-]*(?:\/[A-Za-z0-9_][A-Za-z0-9._-]*)*\/?)?$/;

export function isName(name: string): boolean {
  if (!NAME.test(name) || name.length > NAME_LENGTH_MAX) return false;
  return name.split('/').every((segment) => segment.length <= SEGMENT_LENGTH_MAX);
}

/** Throws `rejected` unless `name` is a valid object name. */
export function checkName(name: string): void {
  if (isName(name)) return;
  throw new ObjectStoreError('rejected', `${JSON.stringify(name)} is not a valid object name`);
}

/** Throws `rejected` unless `prefix` is a prefix of some valid object name. */
export function checkPrefix(prefix: string): void {
  if (PREFIX.test(prefix) && prefix.length <= NAME_LENGTH_MAX) return;
  throw new ObjectStoreError('rejected', `${JSON.stringify(prefix)} is not a valid object name prefix`);
}

/** Throws `rejected` unless `start` and `end` are integers with 0 <= start <= end. */
export function checkRange(name: string, start: number, end: number): void {
  if (Number.isSafeInteger(start) && Number.isSafeInteger(end) && start >= 0 && start <= end) return;
  throw new ObjectStoreError('rejected', `[${start}, ${end}) is not a valid range of ${name}`);
}

export function checkLimit(limit: number): void {
  if (Number.isInteger(limit) && limit >= 1 && limit <= LIST_LIMIT) return;
  throw new ObjectStoreError('rejected', `list limit must be between 1 and ${LIST_LIMIT}, not ${limit}`);
}

/** Yields every object whose name begins with `prefix`. The timeout applies to each page separately. */
export async function* listAll(
  store: Pick<ObjectStore, 'list'>,
  prefix: string,
  options: ListOptions = {},
): AsyncGenerator<ListedObject> {
  for (let after = options.after; ;) {
    const page = await store.list(prefix, { ...options, after });
    yield* page.objects;
    if (page.next === undefined) return;
    after = page.next;
  }
}

/** Returns the time on the clock that dates the store's objects. It writes and deletes an object. */
export async function storeTimeMs(store: ObjectStore, options?: CallOptions): Promise<number> {
  const name = `${TRIAL_NAME}-${randomUUID()}`;
  await store.put(name, Buffer.of(0), options);
  const { modifiedMs } = await store.head(name, options);
  await store.delete(name, options);
  return modifiedMs;
}

/**
 * Runs `work` with a signal that fires on the timeout or on the caller's signal. Once it has fired, any error from
 * `work` is replaced by the timeout error or the caller's abort reason.
 */
export async function withDeadline<T>(
  what: string,
  options: CallOptions,
  timeoutMs: number,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const limitMs = options.timeoutMs ?? timeoutMs;
  options.signal?.throwIfAborted();
  const controller = new AbortController();
  const onAbort = (): void => controller.abort(options.signal?.reason);
  options.signal?.addEventListener('abort', onAbort, { once: true });
  const expire = (): void => {
    const message = `${what}: timed out after ${limitMs} ms`;
    controller.abort(new ObjectStoreError('transient', message, { code: 'timeout' }));
  };
  const timer = limitMs <= TIMER_MAX_MS ? setTimeout(expire, limitMs) : undefined;
  try {
    return await work(controller.signal);
  } catch (error) {
    if (controller.signal.aborted) throw controller.signal.reason;
    throw error;
  } finally {
    clearTimeout(timer);
    options.signal?.removeEventListener('abort', onAbort);
  }
}
