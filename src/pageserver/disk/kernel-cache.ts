/**
 * Keeps synchronous reads of layer files from waiting for the disk, which would stall every project of the pageserver.
 *
 * Inside `withoutWaiting`, a read first asks whether its bytes are in the kernel's page cache (kernel-cache.c). If they
 * are not, a background thread loads them there, and the read throws UncachedError. The caller waits for the load and
 * repeats the read. Outside `withoutWaiting`, in worker threads and without the addon, reads wait for the disk.
 *
 * Invariant: a load only fills the kernel's cache. All data and all I/O errors come from the repeated read, so a load
 * can never supply outdated bytes, such as those of a corrupt file that has been replaced since.
 */

import { dirname } from 'node:path';
import pLimit, { type LimitFunction } from 'p-limit';
import { loadAddon, type NativeSources, NODE_HEADERS } from '../../base/native-library.ts';

export const KERNEL_CACHE_SOURCES: NativeSources = {
  title: 'the addon for background disk reads',
  prefix: 'strata-reads-',
  directory: import.meta.dirname,
  flags: ['-pthread'],
  headers: NODE_HEADERS,
};

/** A memory mapping of an open file, through which the kernel reports which parts of the file it has cached. */
export interface Mapping {
  readonly __brand: 'Mapping';
}

interface Addon {
  map(file: number, length: number): Mapping | undefined;
  unmap(mapping: Mapping): void;
  isCached(mapping: Mapping, offset: number, length: number): boolean;
  isPathCached(path: string): boolean;
  load(path: string, offset: number, length: number, done: () => void): void;
}

/** A read would have to wait for the disk. It can be repeated when `loaded` resolves. `loaded` never rejects. */
export class UncachedError extends Error {
  override name = 'UncachedError';
  readonly loaded: Promise<void>;

  constructor(path: string, loaded: Promise<void>) {
    super(`a part of ${path} is being read from the disk`);
    this.loaded = loaded;
  }
}

/** Files are loaded in aligned chunks of this size. */
const CHUNK_BYTES = 64 * 1024;
/**
 * A loaded chunk counts as cached for this long, whatever the kernel reports. A repeated read therefore succeeds even
 * if the load failed, if the chunk was evicted at once, or if the file system has a cache of its own, as ZFS does.
 */
const TRUSTED_MS = 10_000;
/** The most concurrent loads per timeline. Timelines do not share a limit, so a slow one cannot delay the others. */
const LOADS_MAX = 16;
/**
 * A read that has been aborted this often waits for the disk instead. Each attempt repeats the earlier work, and a read
 * of more data than the caches can hold might otherwise never finish.
 */
export const ABORTS_MAX = 256;

let addon: Addon | undefined;
let mayWait = true;
/** The chunks that are being loaded, by `chunkName`. */
const loading = new Map<string, Promise<void>>();
/** The times at which chunks were recently loaded, by `chunkName`, oldest first. */
const loadedAtMs = new Map<string, number>();
/** The unfinished loads of each timeline directory. */
const queues = new Map<string, { readonly limit: LimitFunction; count: number }>();

/** Compiles the addon if necessary, and loads it. Throws if it cannot be loaded from any of the directories. */
export async function enableBackgroundReads(libraryDirs: readonly string[]): Promise<void> {
  addon ??= await loadAddon<Addon>(KERNEL_CACHE_SOURCES, libraryDirs);
}

/** Calls `read`. Until it returns, a layer read throws UncachedError instead of waiting for the disk. */
export function withoutWaiting<T>(read: () => T): T {
  const before = mayWait;
  mayWait = false;
  try {
    return read();
  } finally {
    mayWait = before;
  }
}

/** Like `withoutWaiting`, for a read that has been aborted `abortCount` times. After too many, the read does wait. */
export function attemptRead<T>(abortCount: number, read: () => T): T {
  return abortCount < ABORTS_MAX ? withoutWaiting(read) : read();
}

/**
 * Repeats `read` until all the layer data that it needs is cached. It must be safe to abort `read` at any layer read.
 * If `read` is asynchronous, this covers only its reads before the first `await`.
 */
export async function whenCached<T>(read: () => T | Promise<T>): Promise<T> {
  for (let abortCount = 0; ; abortCount++) {
    try {
      return await attemptRead(abortCount, read);
    } catch (error) {
      if (!(error instanceof UncachedError)) throw error;
      await error.loaded;
    }
  }
}

/** For use with `yield*` in a generator: returns the result of `read`, and yields each UncachedError before a retry. */
export function* yieldingUncached<T>(read: () => T): Generator<UncachedError, T> {
  for (;;) {
    try {
      return read();
    } catch (error) {
      if (!(error instanceof UncachedError)) throw error;
      yield error;
    }
  }
}

/** Maps an open file for `assertCached`. Call `unmapFile` when the file is closed. */
export function mapFile(file: number, sizeBytes: number): Mapping | undefined {
  return addon?.map(file, sizeBytes);
}

export function unmapFile(mapping: Mapping | undefined): void {
  if (mapping !== undefined) addon?.unmap(mapping);
}

/** Call before reading a range of an open file. May throw UncachedError. */
export function assertCached(path: string, mapping: Mapping | undefined, offset: number, length: number): void {
  if (mayWait || mapping === undefined || addon?.isCached(mapping, offset, length) !== false) return;
  assertLoaded(path, offset, length);
}

/** Call before opening a file, with the range that will be read first. May throw UncachedError. */
export function assertPathCached(path: string, offset: number, length: number): void {
  if (!mayWait && addon?.isPathCached(path) === false) assertLoaded(path, offset, length);
}

/** Returns if all chunks of the range were loaded recently. Otherwise loads the rest, and throws UncachedError. */
function assertLoaded(path: string, offset: number, length: number): void {
  const trustedFromMs = performance.now() - TRUSTED_MS;
  const wanted: number[] = [];
  let loaded: Promise<void> | undefined;
  for (let chunk = Math.floor(offset / CHUNK_BYTES); chunk * CHUNK_BYTES < offset + length; chunk++) {
    const name = chunkName(path, chunk);
    if (loading.has(name)) loaded = loading.get(name);
    else if ((loadedAtMs.get(name) ?? -Infinity) < trustedFromMs) wanted.push(chunk);
  }
  if (wanted.length > 0) loaded = load(path, wanted);
  if (loaded !== undefined) throw new UncachedError(path, loaded);
}

function load(path: string, chunks: readonly number[]): Promise<void> {
  const directory = dirname(path);
  const queue = queues.get(directory) ?? { limit: pLimit(LOADS_MAX), count: 0 };
  queues.set(directory, queue);
  queue.count++;
  const names = chunks.map((chunk) => chunkName(path, chunk));
  const [start, end] = [chunks[0]! * CHUNK_BYTES, (chunks.at(-1)! + 1) * CHUNK_BYTES];
  const finish = (): void => {
    if (--queue.count === 0) queues.delete(directory);
    markLoaded(names);
  };
  const loaded = queue
    .limit(() => new Promise<void>((resolve) => addon!.load(path, start, end - start, resolve)))
    .then(finish, finish);
  for (const name of names) loading.set(name, loaded);
  return loaded;
}

function markLoaded(names: readonly string[]): void {
  const nowMs = performance.now();
  for (const [name, atMs] of loadedAtMs) {
    if (atMs >= nowMs - TRUSTED_MS) break;
    loadedAtMs.delete(name);
  }
  for (const name of names) {
    loading.delete(name);
    loadedAtMs.set(name, nowMs);
  }
}

function chunkName(path: string, chunk: number): string {
  return `${chunk} ${path}`;
}
