/**
 * The default object store, backed by a directory. Each object is a plain file whose path below the root is the
 * object's name, so a copy of the directory is a copy of the store.
 *
 *   <root>/tenants/…/<object>     objects
 *   <root>/.partial/<random>      objects that are being written
 *
 * `.partial` is created with the store and never removed. If it is missing, the directory is assumed to be an empty
 * mount point. Calls then fail with `no-store`: nothing is written, and no object is reported as absent. Tools such as
 * rclone omit empty directories, so a store that is opened with the object `platform` and no `.partial` is accepted.
 *
 * A put writes a file in `.partial`, fsyncs it, renames it into place (or hard-links it, with `ifAbsent`), and fsyncs
 * the directories. A crash leaves at most a file in `.partial`. `removeUnfinished` removes only old ones, because
 * another process may still be writing a recent one.
 *
 * Names cannot escape the root: each segment begins with a letter, a digit or `_`, which excludes `.`, `..` and
 * `.partial` (`checkName`). Symbolic links in the directory are followed, because only the operator can create them.
 *
 * With the `share` option, a file on the same file system is hard-linked instead of copied. This is safe because
 * neither objects nor shared files are modified in place: replacing or deleting either only removes one link.
 *
 * Several processes may share a directory. Empty directories are removed, and a put that races with such a removal
 * recreates its directory. Each page of a listing reads the whole directory, which suits the tens of thousands of files
 * of a timeline, but not millions.
 */
import { randomUUID } from 'node:crypto';
import type { Dirent } from 'node:fs';
import { constants, createReadStream, existsSync } from 'node:fs';
import { link, open, readdir, rename, rmdir, stat, unlink } from 'node:fs/promises';
import type { FileHandle } from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { pipeline } from 'node:stream/promises';
import { LRUCache } from 'lru-cache';
import pRetry from 'p-retry';
import { allDone } from '../base/concurrency/all-done.ts';
import { makeMissingDirectories } from '../base/disk/directories.ts';
import { CountingStream } from './counting-stream.ts';
import {
  checkLimit,
  checkName,
  checkPrefix,
  checkRange,
  isName,
  LIST_LIMIT,
  ObjectStoreError,
  withDeadline,
} from './object-store.ts';
import type {
  CallOptions,
  Downloaded,
  FileOptions,
  ListedObject,
  ListOptions,
  ListPage,
  ObjectErrorKind,
  ObjectInfo,
  ObjectStore,
  PutOptions,
  Source,
} from './object-store.ts';

export interface FileSystemStoreOptions {
  /** The default timeout of a call. System calls cannot be interrupted, so it is checked between them. */
  readonly timeoutMs?: number;
  /** Called at each crash point of a put. Tests throw from this hook to simulate a crash. */
  readonly atStep?: (step: PutStep, name: string) => void;
}

export type PutStep = 'created' | 'written' | 'synced' | 'named' | 'folder-synced';

const PARTIAL = '.partial';
const IDENTITY = 'platform';
const TIMEOUT_MS = 300_000;
const CHUNK_BYTES = 1024 * 1024;
const RENAME_ATTEMPTS = 10;
const DURABLE_DIRECTORIES_MAX = 10_000;

export class FileSystemStore implements ObjectStore {
  readonly description: string;
  readonly supportsIfAbsent = true;
  readonly canShareFiles = true;
  readonly #root: string;
  /** The entry that shows that the store is mounted. */
  readonly #marker: string;
  readonly #timeoutMs: number;
  readonly #atStep: (step: PutStep, name: string) => void;
  /** Directories that are known to exist, with a durable path from the root. */
  readonly #durableDirectories = new LRUCache<string, true>({ max: DURABLE_DIRECTORIES_MAX });

  private constructor(root: string, options: FileSystemStoreOptions) {
    this.#root = root;
    this.#marker = !existsSync(join(root, PARTIAL)) && existsSync(join(root, IDENTITY)) ? IDENTITY : PARTIAL;
    this.description = root;
    this.#timeoutMs = options.timeoutMs ?? TIMEOUT_MS;
    this.#atStep = options.atStep ?? ((): void => {});
  }

  /** Opens the store, creating its directory if necessary. Throws an `ObjectStoreError` if that fails. */
  static async open(directory: string, options: FileSystemStoreOptions = {}): Promise<FileSystemStore> {
    const root = resolve(directory);
    const store = new FileSystemStore(root, options);
    const partials = join(root, PARTIAL);
    try {
      await store.#makeDurable(partials, await store.#makeDirectory(partials));
    } catch (error) {
      throw toObjectError(error, `open ${root}`);
    }
    return store;
  }

  /** Opens an existing store without creating its directory. */
  static at(directory: string): FileSystemStore {
    return new FileSystemStore(resolve(directory), {});
  }

  put(name: string, bytes: Uint8Array, options: PutOptions = {}): Promise<void> {
    return this.#put(name, options, undefined, (file) => writeAll(file, bytes));
  }

  putFile(name: string, path: string, options: PutOptions & FileOptions = {}): Promise<void> {
    const shared = options.share === true ? path : undefined;
    return this.#put(name, options, shared, async (file, signal) => {
      await using handle = await open(path, 'r');
      const source: Source = options.encode?.({ file: handle, sizeBytes: (await handle.stat()).size }).file ?? handle;
      const chunk = Buffer.allocUnsafe(CHUNK_BYTES);
      for (let position = 0; ;) {
        signal.throwIfAborted();
        const { bytesRead } = await source.read(chunk, 0, chunk.length, position);
        if (bytesRead === 0) return;
        await writeAll(file, chunk.subarray(0, bytesRead));
        position += bytesRead;
      }
    });
  }

  get(name: string, options: CallOptions = {}): Promise<Buffer> {
    return this.#call('get', name, options, async (path) => {
      await using file = await open(path, 'r');
      const { size } = await file.stat();
      return await readRange(file, name, 0, size);
    });
  }

  getRange(name: string, start: number, end: number, options: CallOptions = {}): Promise<Buffer> {
    return this.#call('get', name, options, async (path) => {
      checkRange(name, start, end);
      if (start === end) return Buffer.alloc(0);
      await using file = await open(path, 'r');
      return await readRange(file, name, start, end);
    });
  }

  getToFile(name: string, path: string, options: FileOptions = {}): Promise<Downloaded> {
    return this.#call('get', name, options, async (source, signal) => {
      await using file = await open(source, 'r');
      const { size } = await file.stat();
      const counter = new CountingStream(options.onProgress);
      try {
        if (options.share === true) {
          await unlink(path).catch(ignoreAbsent);
          if (await tryLink(source, path)) {
            const from = createReadStream(source, { fd: file, autoClose: false, highWaterMark: CHUNK_BYTES });
            await pipeline(from, counter, (counted) => drained(counted), { signal });
            if (counter.sizeBytes !== size) throw shorter(name, counter.sizeBytes, size);
            return { sizeBytes: size, crc32: counter.crc32 };
          }
        }
        const to = await open(path, 'w').catch((error: unknown) => {
          throw new ObjectStoreError('rejected', `get ${name}: ${messageOf(error)}`, { cause: error });
        });
        const from = createReadStream(source, { fd: file, autoClose: false, highWaterMark: CHUNK_BYTES });
        const decoders = options.decode === undefined ? [] : [options.decode()];
        await pipeline([from, counter, ...decoders, to.createWriteStream()], { signal });
      } catch (error) {
        await unlink(path).catch(() => {});
        throw error;
      }
      if (counter.sizeBytes !== size) throw shorter(name, counter.sizeBytes, size);
      return { sizeBytes: size, crc32: counter.crc32 };
    });
  }

  head(name: string, options: CallOptions = {}): Promise<ObjectInfo> {
    return this.#call('head', name, options, async (path) => {
      const found = await stat(path);
      if (!found.isFile()) throw new ObjectStoreError('not-found', `${name} is not in ${this.description}`);
      return { sizeBytes: found.size, modifiedMs: Math.floor(found.mtimeMs), crc32: undefined };
    });
  }

  async list(prefix: string, options: ListOptions = {}): Promise<ListPage> {
    checkPrefix(prefix);
    const limit = options.limit ?? LIST_LIMIT;
    checkLimit(limit);
    const what = `list ${prefix} (${this.description})`;
    return withDeadline(what, options, this.#timeoutMs, async (signal) => {
      const objects: ListedObject[] = [];
      try {
        // Start at the deepest directory named in the prefix, rather than at the store's root, which may have many
        // unrelated entries.
        const directory = prefix.slice(0, prefix.lastIndexOf('/') + 1);
        for await (const name of this.#walk(directory, prefix, options.after ?? '')) {
          signal.throwIfAborted();
          const found = await stat(join(this.#root, name)).catch(ignoreAbsent);
          if (found === undefined || !found.isFile()) continue;
          if (objects.length === limit) return { objects, next: objects.at(-1)?.name };
          objects.push({ name, sizeBytes: found.size, modifiedMs: Math.floor(found.mtimeMs) });
        }
      } catch (error) {
        throw await this.#explained(error, what);
      }
      // Check that the store is still mounted before returning the listing. A missing directory is listed as empty, so
      // an unmounted store would otherwise appear to have no objects.
      if (!(await this.#isMounted())) throw this.#absent(what);
      return { objects, next: undefined };
    });
  }

  delete(name: string, options: CallOptions = {}): Promise<void> {
    return this.deleteMany([name], options);
  }

  async deleteMany(names: readonly string[], options: CallOptions = {}): Promise<void> {
    names.forEach(checkName);
    const what = `delete ${names.length === 1 ? names[0] : `${names.length} objects`} (${this.description})`;
    return withDeadline(what, options, this.#timeoutMs, async (signal) => {
      try {
        const directories = new Set<string>();
        for (const name of names) {
          signal.throwIfAborted();
          const path = join(this.#root, name);
          if (await removeFile(path)) directories.add(dirname(path));
        }
        for (const directory of directories) await this.#syncOrRemoveDirectory(directory);
      } catch (error) {
        throw await this.#explained(error, what);
      }
      if (!(await this.#isMounted())) throw this.#absent(what);
    });
  }

  async removeUnfinished(olderThanMs: number, options: CallOptions = {}): Promise<number> {
    const directory = join(this.#root, PARTIAL);
    const what = `remove unfinished puts (${this.description})`;
    return withDeadline(what, options, this.#timeoutMs, async (signal) => {
      let count = 0;
      try {
        for (const entry of await readdir(directory)) {
          signal.throwIfAborted();
          const path = join(directory, entry);
          const found = await stat(path).catch(ignoreAbsent);
          // Judge a temporary file's age by ctime: a hard link keeps the mtime of its source, but ctime shows when the
          // link was created.
          if (found === undefined || Date.now() - found.ctimeMs <= olderThanMs) continue;
          if (await removeFile(path)) count++;
        }
      } catch (error) {
        throw await this.#explained(error, what);
      }
      return count;
    });
  }

  async #put(
    name: string,
    options: PutOptions,
    shared: string | undefined,
    write: (file: FileHandle, signal: AbortSignal) => Promise<void>,
  ): Promise<void> {
    return this.#call('put', name, options, async (path, signal) => {
      const partial = join(this.#root, PARTIAL, randomUUID());
      if (this.#marker === IDENTITY && (await this.#isMounted())) await makeMissingDirectories(dirname(partial), 0o700);
      const removePartial = (): Promise<void> => unlink(partial).catch(() => {});
      let isCrash = false;
      const atStep = (step: PutStep): void => {
        isCrash = true; // If the test hook throws to simulate a crash during a put, the temporary file is left behind.
        this.#atStep(step, name);
        isCrash = false;
      };
      try {
        {
          const isShared = shared !== undefined && (await tryLink(shared, partial));
          await using file = await open(partial, isShared ? 'r' : 'wx', 0o600);
          atStep('created');
          if (!isShared) await write(file, signal);
          atStep('written');
          await file.sync();
        }
        atStep('synced');
        signal.throwIfAborted();
        const way = await this.#moveIntoPlace(partial, path, name, options.ifAbsent === true);
        atStep('named');
        await allDone([this.#makeDurable(dirname(path), way), removePartial()]);
        atStep('folder-synced');
      } catch (error) {
        if (!isCrash) await removePartial();
        // Report a missing path as `rejected`. In a put, the missing path is the source file or the store's directory,
        // whereas `not-found` is reserved for a missing object.
        const isAbsent = ['ENOENT', 'ENOTDIR', 'EISDIR'].includes(errorCode(error) ?? '');
        if (isAbsent) throw new ObjectStoreError('rejected', `put ${name}: ${messageOf(error)}`, { cause: error });
        throw error;
      }
    });
  }

  /**
   * Moves a put's temporary file to the object's path. Retries if the destination directory is removed as empty between
   * its creation and the rename. Returns the directories whose creation still needs an fsync.
   */
  async #moveIntoPlace(partial: string, path: string, name: string, ifAbsent: boolean): Promise<readonly string[]> {
    const directory = dirname(path);
    const move = async (): Promise<readonly string[]> => {
      // Do not recreate a store that was moved or unmounted during this put.
      if (!this.#durableDirectories.has(directory)) await stat(partial);
      const way = await this.#makeDirectory(directory);
      if (ifAbsent) await link(partial, path);
      else await rename(partial, path);
      return way;
    };
    return pRetry(move, {
      retries: RENAME_ATTEMPTS - 1,
      minTimeout: 0,
      shouldRetry: ({ error }) => {
        const isRemoved = errorCode(error) === 'ENOENT';
        if (isRemoved) this.#durableDirectories.delete(directory);
        return isRemoved;
      },
    }).catch((error: unknown) => {
      if (errorCode(error) !== 'EEXIST' || !ifAbsent) throw error;
      throw new ObjectStoreError('exists', `${name} already exists in ${this.description}`);
    });
  }

  /**
   * Creates a directory and its parents. Returns the directories on that path whose creation still needs an fsync. An
   * existing directory can be among them, because a concurrent put might have just created it.
   */
  async #makeDirectory(directory: string): Promise<readonly string[]> {
    if (this.#durableDirectories.get(directory)) return [];
    const first = await makeMissingDirectories(directory, 0o700);
    const way: string[] = [];
    for (let at = directory; at !== this.#root; at = dirname(at)) {
      const isMade = first !== undefined && at.startsWith(first);
      if (!isMade && this.#durableDirectories.has(at)) break;
      way.push(at);
    }
    // Also fsync the store's root directory and its parents, if they were just created.
    for (let at = this.#root; first !== undefined && at.startsWith(first); at = dirname(at)) way.push(at);
    return way;
  }

  /**
   * Makes a new object and its newly created directories (`way`) durable. Fsyncs the object's `directory` and the
   * parent of each new directory. The fsyncs run concurrently, so that one disk flush can cover them all.
   */
  async #makeDurable(directory: string, way: readonly string[]): Promise<void> {
    const above = new Set(way.map((at) => dirname(at)));
    above.delete(directory);
    await allDone([fsyncDirectory(directory), ...Array.from(above, (at) => fsyncDirectory(at).catch(ignoreAbsent))]);
    for (const at of way) this.#durableDirectories.set(at, true);
  }

  /**
   * Makes the deletion of files in `directory` durable. Removes the directory if it is now empty, and likewise each of
   * its parents. Then fsyncs the nearest directory that still exists.
   */
  async #syncOrRemoveDirectory(directory: string): Promise<void> {
    for (let at = directory; ; at = dirname(at)) {
      if (at !== this.#root) {
        this.#durableDirectories.delete(at);
        const isRemoved = await rmdir(at).then(
          () => true,
          (error: unknown) => {
            if (['ENOTEMPTY', 'EEXIST'].includes(errorCode(error) ?? '')) return false;
            return ignoreAbsent(error) === undefined;
          },
        );
        if (isRemoved) continue;
      }
      await fsyncDirectory(at).catch(ignoreAbsent);
      return;
    }
  }

  /**
   * Yields the names below `directory` that begin with `prefix` and sort after `after`, in byte order. `directory` is
   * '' or ends in '/'.
   */
  async *#walk(directory: string, prefix: string, after: string): AsyncGenerator<string> {
    const entries = await readdir(join(this.#root, directory), { withFileTypes: true }).catch(ignoreAbsent);
    // A directory sorts as if its name ended in '/', like the object names below it. Names are ASCII, so UTF-16 order
    // equals byte order.
    const names = (entries ?? []).map(sortName).sort((a, b) => (a < b ? -1 : 1));
    for (const entry of names) {
      const name = directory + entry;
      // Skip `.partial`, and the directory of a disk's root that only the superuser can read.
      if (name.startsWith('.') || name === 'lost+found/') continue;
      if (!entry.endsWith('/')) {
        if (name > after && name.startsWith(prefix) && isName(name)) yield name;
      } else if ((name.startsWith(prefix) || prefix.startsWith(name)) && (name > after || after.startsWith(name))) {
        yield* this.#walk(name, prefix, after);
      }
    }
  }

  async #call<T>(
    verb: string,
    name: string,
    options: CallOptions,
    work: (path: string, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    checkName(name);
    const what = `${verb} ${name} (${this.description})`;
    return withDeadline(what, options, this.#timeoutMs, async (signal) => {
      try {
        return await work(join(this.#root, name), signal);
      } catch (error) {
        throw await this.#explained(error, what);
      }
    });
  }

  /**
   * Converts an error to an `ObjectStoreError`. If the store is not mounted, the kind is `no-store`, never `not-found`.
   */
  async #explained(error: unknown, what: string): Promise<unknown> {
    return (await this.#isMounted()) ? toObjectError(error, what) : this.#absent(what);
  }

  async #isMounted(): Promise<boolean> {
    return stat(join(this.#root, this.#marker)).then(
      () => true,
      (error: unknown) => !ABSENT.has(errorCode(error) ?? ''),
    );
  }

  #absent(what: string): ObjectStoreError {
    return new ObjectStoreError(
      'no-store',
      `${what}: the object store directory is missing: check that the disk is mounted`,
    );
  }
}

/** Creates a hard link. Returns false if linking is impossible and the file must be copied. */
async function tryLink(from: string, to: string): Promise<boolean> {
  try {
    await link(from, to);
    return true;
  } catch (error) {
    // Return false for the errors that mean a hard link is impossible. The file is then on another file system, has too
    // many links or belongs to another user, or the file system has no hard links.
    if (['EXDEV', 'EPERM', 'EACCES', 'EMLINK', 'ENOTSUP', 'ENOSYS'].includes(errorCode(error) ?? '')) return false;
    throw error;
  }
}

async function drained(stream: AsyncIterable<unknown>): Promise<void> {
  for await (const _ of stream);
}

async function writeAll(file: FileHandle, bytes: Uint8Array): Promise<void> {
  for (let offset = 0; offset < bytes.length;) {
    const { bytesWritten } = await file.write(bytes, offset, bytes.length - offset);
    offset += bytesWritten;
  }
}

async function readRange(file: FileHandle, name: string, start: number, end: number): Promise<Buffer> {
  const bytes = Buffer.allocUnsafe(end - start);
  for (let offset = 0; offset < bytes.length;) {
    const { bytesRead } = await file.read(bytes, offset, bytes.length - offset, start + offset);
    if (bytesRead === 0) throw shorter(name, start + offset, end);
    offset += bytesRead;
  }
  return bytes;
}

function shorter(name: string, sizeBytes: number, end: number): ObjectStoreError {
  return new ObjectStoreError('damaged', `${name} ends at byte ${sizeBytes}, before ${end}`);
}

async function fsyncDirectory(directory: string): Promise<void> {
  await using handle = await open(directory, constants.O_RDONLY | constants.O_DIRECTORY);
  await handle.sync();
}

/** Removes a file and returns whether it existed. A directory counts as absent, because it is not an object. */
async function removeFile(path: string): Promise<boolean> {
  try {
    await unlink(path);
    return true;
  } catch (error) {
    const code = errorCode(error);
    if (code === 'ENOENT' || code === 'ENOTDIR') return false;
    if ((code === 'EISDIR' || code === 'EPERM') && (await stat(path)).isDirectory()) return false;
    throw error;
  }
}

function sortName(entry: Dirent): string {
  return entry.isDirectory() ? `${entry.name}/` : entry.name;
}

const ABSENT: ReadonlySet<string> = new Set(['ENOENT', 'ENOTDIR']);

function ignoreAbsent(error: unknown): undefined {
  if (!ABSENT.has(errorCode(error) ?? '')) throw error;
  return undefined;
}

function errorCode(error: unknown): string | undefined {
  return error instanceof Error ? (error as NodeJS.ErrnoException).code : undefined;
}

const KINDS: Readonly<Record<string, ObjectErrorKind>> = {
  ENOENT: 'not-found',
  ENOTDIR: 'not-found',
  EISDIR: 'not-found',
  EACCES: 'denied',
  EPERM: 'denied',
  EROFS: 'denied',
  ENOSPC: 'transient',
  EDQUOT: 'transient',
  EIO: 'transient',
  EAGAIN: 'transient',
  EBUSY: 'transient',
  EINTR: 'transient',
  EMFILE: 'transient',
  ENFILE: 'transient',
  ENOMEM: 'transient',
  ESTALE: 'transient',
  ETIMEDOUT: 'transient',
};

/**
 * Converts a file system error to an `ObjectStoreError`. An error without a system error code is returned unchanged: it
 * is an abort, a simulated crash or a bug.
 */
function toObjectError(error: unknown, what: string): unknown {
  if (error instanceof ObjectStoreError) return error;
  const code = errorCode(error);
  if (code === undefined || !/^E[A-Z]+$/.test(code)) return error;
  return new ObjectStoreError(KINDS[code] ?? 'rejected', `${what}: ${messageOf(error)}`, { cause: error });
}

function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
