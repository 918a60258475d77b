/**
 * Lists of rows that a merge needs again later, in bounded memory. A list is stored as chunks of JSON. The first chunks
 * of a merge stay in memory, and the others go to a file. That file has no name, so nothing remains after a crash.
 *
 * The file is read and written synchronously, because a merge runs in a worker process.
 */
import { randomUUID } from 'node:crypto';
import { closeSync, openSync, readSync, unlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { StrataError } from '../../base/errors.ts';
import { tunable } from '../../base/process/tunable.ts';

const MEMORY_CHARACTERS = 16 * 1024 * 1024;
const CHUNK_CHARACTERS = 2 * 1024 * 1024;
const CHUNK_ITEMS = tunable('MERGE_CHUNK_COUNT', 25_000);

type Chunk = string | { readonly position: number; readonly sizeBytes: number };

/** Holds the chunks of all spools of one merge. */
export class SpoolStore implements Disposable {
  readonly #directory: string;
  #charactersLeft: number;
  #fd: number | undefined;
  #sizeBytes = 0;

  constructor(directory: string, memoryCharacters = MEMORY_CHARACTERS) {
    this.#directory = directory;
    this.#charactersLeft = memoryCharacters;
  }

  put(text: string): Chunk {
    if (text.length <= this.#charactersLeft) {
      this.#charactersLeft -= text.length;
      return text;
    }
    const bytes = Buffer.from(text);
    try {
      writeFileSync((this.#fd ??= this.#open()), bytes);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
      const message = `${this.#directory} has no space for the changed rows, so nothing was merged: free some space`;
      throw new StrataError('disk-full', message, { cause: error });
    }
    this.#sizeBytes += bytes.length;
    return { position: this.#sizeBytes - bytes.length, sizeBytes: bytes.length };
  }

  get(chunk: Chunk): string {
    if (typeof chunk === 'string') return chunk;
    const bytes = Buffer.allocUnsafe(chunk.sizeBytes);
    const count = readSync(this.#fd!, bytes, 0, bytes.length, chunk.position);
    if (count < bytes.length) throw new StrataError('internal', `read ${count} of ${bytes.length} spooled bytes`);
    return bytes.toString();
  }

  [Symbol.dispose](): void {
    if (this.#fd !== undefined) closeSync(this.#fd);
    this.#fd = undefined;
  }

  #open(): number {
    const path = join(this.#directory, `.merge-${randomUUID()}`);
    const fd = openSync(path, 'wx+', 0o600);
    unlinkSync(path);
    return fd;
  }
}

/** An append-only list of JSON values. Each read returns new copies of them. */
export class Spool<T> implements Iterable<T> {
  length = 0;
  readonly #store: SpoolStore;
  readonly #chunks: Chunk[] = [];
  #pending: string[] = [];
  #pendingCount = 0;
  #characters = 0;

  constructor(store: SpoolStore) {
    this.#store = store;
  }

  push(item: T): void {
    this.#add(JSON.stringify(item), 1);
  }

  /** Keeps the items in one chunk, so their total size must be bounded. */
  pushAll(items: readonly T[]): void {
    if (items.length > 0) this.#add(JSON.stringify(items).slice(1, -1), items.length);
  }

  /** Ends the current chunk, so that it counts towards the store's memory limit. */
  flush(): void {
    if (this.#pending.length > 0) this.#chunks.push(this.#store.put(`[${this.#pending.join()}]`));
    this.#pending = [];
    this.#pendingCount = this.#characters = 0;
  }

  /** Yields the items, one chunk at a time. `isLastFirst` reverses the order of the chunks, but not of their items. */
  *chunks(isLastFirst = false): Generator<T[]> {
    this.flush();
    for (const chunk of isLastFirst ? this.#chunks.toReversed() : this.#chunks) {
      yield JSON.parse(this.#store.get(chunk)) as T[];
    }
  }

  *[Symbol.iterator](): Generator<T> {
    for (const items of this.chunks()) yield* items;
  }

  #add(text: string, count: number): void {
    this.#pending.push(text);
    this.length += count;
    this.#pendingCount += count;
    this.#characters += text.length;
    if (this.#pendingCount >= CHUNK_ITEMS || this.#characters >= CHUNK_CHARACTERS) this.flush();
  }
}

/** Divides `items` into arrays of at most `size`. An array also ends once its items have a total `weightOf` of 1. */
export function* inBatches<T>(items: Iterable<T>, size: number, weightOf?: (item: T) => number): Generator<T[]> {
  let batch: T[] = [];
  let weight = 0;
  for (const item of items) {
    weight += weightOf?.(item) ?? 0;
    if (batch.push(item) < size && weight < 1) continue;
    yield batch;
    [batch, weight] = [[], 0];
  }
  if (batch.length > 0) yield batch;
}
