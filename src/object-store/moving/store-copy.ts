/**
 * Makes one object store equal to another, in passes. A pass during which the source does not change leaves the same
 * objects in both, except for the identity and the keyring, which belong to each store.
 */
import { randomUUID } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import type { ByteProgress } from '../../base/format.ts';
import { isObjectError, listAll, type ListedObject, type ObjectStore } from '../object-store.ts';

const OWN = /^(?:platform$|keyring\/)/;
/** The large objects. Their names determine their contents, so those of an interrupted copy can stay. */
const REUSABLE = /^(?:layers|wal)\//;
const OBJECTS_AT_A_TIME = 8;
const OBJECT_TIMEOUT_MS = 60 * 60_000;

export class StoreCopy {
  readonly #source: ObjectStore;
  readonly #target: ObjectStore;
  readonly #scratchDirectory: string;
  /** The objects of the target. `modifiedMs` is that of the source's object, or undefined if that is unknown. */
  #copied: Map<string, Pick<ListedObject, 'sizeBytes'> & Partial<ListedObject>> | undefined;
  #doneBytes = 0;
  #leftBytes = 0;

  constructor(source: ObjectStore, target: ObjectStore, scratchDirectory: string) {
    this.#source = source;
    this.#target = target;
    this.#scratchDirectory = scratchDirectory;
  }

  get progress(): ByteProgress {
    return { doneBytes: this.#doneBytes, totalBytes: this.#doneBytes + this.#leftBytes };
  }

  /** After a failure, the target has unknown contents: continue with a new `StoreCopy`. */
  async pass(signal: AbortSignal): Promise<void> {
    this.#copied ??= new Map(
      (await listObjects(this.#target, signal)).map(({ name, sizeBytes }) => [name, { sizeBytes }]),
    );
    const copied = this.#copied;
    const objects = await listObjects(this.#source, signal);
    const changed = objects.filter((object) => {
      const { name, sizeBytes, modifiedMs } = object;
      const known = copied.get(name);
      if (known?.sizeBytes !== sizeBytes) return true;
      if (known.modifiedMs !== undefined || !REUSABLE.test(name)) return known.modifiedMs !== modifiedMs;
      copied.set(name, object);
      return false;
    });
    this.#leftBytes = changed.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    await forEachLimited(changed, OBJECTS_AT_A_TIME, async (object) => {
      if (await this.#copy(object.name, signal)) copied.set(object.name, object);
      this.#leftBytes -= object.sizeBytes;
      this.#doneBytes += object.sizeBytes;
    });
    const names = new Set(objects.map(({ name }) => name));
    const deleted = [...copied.keys()].filter((name) => !names.has(name));
    if (deleted.length > 0) await this.#target.deleteMany(deleted, { signal });
    for (const name of deleted) copied.delete(name);
  }

  /** Returns false if the object has been deleted since the listing. */
  async #copy(name: string, signal: AbortSignal): Promise<boolean> {
    const path = join(this.#scratchDirectory, randomUUID());
    const options = { signal, timeoutMs: OBJECT_TIMEOUT_MS };
    try {
      await this.#source.getToFile(name, path, { ...options, share: true });
    } catch (error) {
      if (isObjectError(error, 'not-found')) return false;
      throw error;
    }
    await this.#target.putFile(name, path, options).finally(() => rm(path, { force: true }));
    return true;
  }
}

async function listObjects(store: ObjectStore, signal: AbortSignal): Promise<ListedObject[]> {
  return (await Array.fromAsync(listAll(store, '', { signal }))).filter(({ name }) => !OWN.test(name));
}
