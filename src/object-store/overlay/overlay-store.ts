/**
 * A writable view of a store that is only read, for recovery drills. All changes go to a local directory, which
 * several processes may share:
 *
 *   written/NAME   an object that was put; it hides the object of that name in the lower store
 *   deleted/NAME   an empty file that hides the object of that name in the lower store, but not written/NAME
 *
 * The view is not a snapshot. It shows the changes that others make to the lower store.
 */
import { join } from 'node:path';
import { FileSystemStore } from '../file-system-store.ts';
import {
  type CallOptions,
  type Downloaded,
  type FileOptions,
  isObjectError,
  LIST_LIMIT,
  listAll,
  type ListedObject,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  type ObjectStore,
  ObjectStoreError,
  type PutOptions,
} from '../object-store.ts';

type ReadableStore = Pick<ObjectStore, 'description' | 'get' | 'getRange' | 'getToFile' | 'head' | 'list'>;

export async function openOverlay(lower: ReadableStore, directory: string): Promise<ObjectStore> {
  const written = await FileSystemStore.open(join(directory, 'written'));
  return new OverlayStore(lower, written, await FileSystemStore.open(join(directory, 'deleted')));
}

class OverlayStore implements ObjectStore {
  readonly description: string;
  readonly supportsIfAbsent = true;
  readonly #lower: ReadableStore;
  readonly #written: ObjectStore;
  readonly #deleted: ObjectStore;

  constructor(lower: ReadableStore, written: ObjectStore, deleted: ObjectStore) {
    this.description = lower.description;
    this.#lower = lower;
    this.#written = written;
    this.#deleted = deleted;
  }

  async put(name: string, bytes: Uint8Array, options: PutOptions = {}): Promise<void> {
    await this.#checkCondition(name, options);
    await this.#written.put(name, bytes, options);
  }

  async putFile(name: string, path: string, options: PutOptions & FileOptions = {}): Promise<void> {
    await this.#checkCondition(name, options);
    await this.#written.putFile(name, path, options);
  }

  get(name: string, options?: CallOptions): Promise<Buffer> {
    return this.#read(name, (store) => store.get(name, options));
  }

  getRange(name: string, start: number, end: number, options?: CallOptions): Promise<Buffer> {
    return this.#read(name, (store) => store.getRange(name, start, end, options));
  }

  getToFile(name: string, path: string, options?: FileOptions): Promise<Downloaded> {
    // A hard link would give the caller the lower store's own file.
    return this.#read(name, (store) => store.getToFile(name, path, { ...options, share: false }));
  }

  head(name: string, options?: CallOptions): Promise<ObjectInfo> {
    return this.#read(name, (store) => store.head(name, options));
  }

  async list(prefix: string, options: ListOptions = {}): Promise<ListPage> {
    const { limit = LIST_LIMIT, ...unlimited } = options;
    const written = await this.#written.list(prefix, options);
    const deleted = new Set(await Array.fromAsync(listAll(this.#deleted, prefix, unlimited), ({ name }) => name));
    const found = new Map<string, ListedObject>();
    for await (const object of listAll(this.#lower, prefix, unlimited)) {
      if (!deleted.has(object.name)) found.set(object.name, object);
      if (found.size > limit) break;
    }
    for (const object of written.objects) found.set(object.name, object);
    const objects = [...found.values()].sort((a, b) => (a.name < b.name ? -1 : 1)).slice(0, limit);
    return { objects, next: found.size > limit || written.next !== undefined ? objects.at(-1)!.name : undefined };
  }

  delete(name: string, options?: CallOptions): Promise<void> {
    return this.deleteMany([name], options);
  }

  async deleteMany(names: readonly string[], options?: CallOptions): Promise<void> {
    for (const name of names) await this.#deleted.put(name, Buffer.alloc(0), options);
    await this.#written.deleteMany(names, options);
  }

  removeUnfinished(olderThanMs: number, options?: CallOptions): Promise<number> {
    return this.#written.removeUnfinished(olderThanMs, options);
  }

  async #read<T>(name: string, read: (store: ReadableStore) => Promise<T>): Promise<T> {
    try {
      return await read(this.#written);
    } catch (error) {
      if (!isObjectError(error, 'not-found') || (await has(this.#deleted, name))) throw error;
      return read(this.#lower);
    }
  }

  async #checkCondition(name: string, options: PutOptions): Promise<void> {
    if (options.ifAbsent !== true || !(await has(this, name, options))) return;
    throw new ObjectStoreError('exists', `put ${name}: the object exists`);
  }
}

async function has(store: ReadableStore, name: string, options?: CallOptions): Promise<boolean> {
  try {
    await store.head(name, options);
    return true;
  } catch (error) {
    if (isObjectError(error, 'not-found')) return false;
    throw error;
  }
}
