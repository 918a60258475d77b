/**
 * Keeps a platform from harming the object store after a recovery has replaced it (ownership.ts).
 *
 * Invariants:
 * - A deletion follows a check that began after the call. Whatever made the object dispensable was stored before that
 *   check, so the next owner sees it and does not need the object, however late the deletion arrives.
 * - So does the put of a layer or an index. A pageserver picks a generation above those that it finds in the store, and
 *   could otherwise overtake the next owner. Other names contain the epoch, so a late put is harmless.
 * - Listings of indexes omit the next owner's, which would replace this platform's own history on its disk. Their
 *   generations identify them. A copy tool resets the times of objects, so those decide only if the next owner has
 *   recorded no generation.
 */
import {
  type CallOptions,
  type FileOptions,
  type ListedObject,
  type ListOptions,
  type ListPage,
  type ObjectStore,
  ObjectStoreError,
  type PutOptions,
} from './object-store.ts';
import { firstGenerations, replacedAtMs } from './ownership.ts';

const INDEXES = 'indexes/';
const LAYERS = 'layers/';
/** The generation in the name of an index (pageserver/remote/object-names.ts). */
const GENERATION = /-([0-9a-f]{8})-[0-9a-f]{8}(?:-deleted)?$/;
/** Harmless puts are checked this often, so that a replaced platform does not keep filling the store. */
const RECHECK_MS = 60_000;

export class OwnershipGuard implements ObjectStore {
  readonly ownerEpoch: number;
  readonly description: string;
  readonly supportsIfAbsent: boolean;
  readonly canShareFiles: boolean;
  readonly #inner: ObjectStore;
  #checkedAtMs = -Infinity;
  #replacedAtMs: number | undefined;

  constructor(inner: ObjectStore, ownerEpoch: number) {
    this.#inner = inner;
    this.ownerEpoch = ownerEpoch;
    this.description = inner.description;
    this.supportsIfAbsent = inner.supportsIfAbsent;
    this.canShareFiles = inner.canShareFiles === true;
  }

  readonly get: ObjectStore['get'] = (...call) => this.#inner.get(...call);
  readonly getRange: ObjectStore['getRange'] = (...call) => this.#inner.getRange(...call);
  readonly getToFile: ObjectStore['getToFile'] = (...call) => this.#inner.getToFile(...call);
  readonly head: ObjectStore['head'] = (...call) => this.#inner.head(...call);

  async list(prefix: string, options?: ListOptions): Promise<ListPage> {
    const page = await this.#inner.list(prefix, options);
    if (!prefix.startsWith(INDEXES) || page.objects.length === 0) return page;
    const claimMs = await this.#check(options);
    if (claimMs === undefined) return page;
    const generations = await firstGenerations(this.#inner, { signal: options?.signal, timeoutMs: options?.timeoutMs });
    const endGeneration = Math.min(
      ...[...generations].flatMap(([epoch, first]) => (epoch > this.ownerEpoch ? first : [])),
    );
    const endMs = generations.has(this.ownerEpoch + 1) ? Infinity : claimMs;
    const isOwn = ({ name, modifiedMs }: ListedObject): boolean =>
      Number.parseInt(GENERATION.exec(name)?.[1] ?? '0', 16) < endGeneration && modifiedMs < endMs;
    return { ...page, objects: page.objects.filter(isOwn) };
  }

  async put(name: string, bytes: Uint8Array, options?: PutOptions): Promise<void> {
    await this.#assertMayPut(name, options);
    return this.#inner.put(name, bytes, options);
  }

  async putFile(name: string, path: string, options?: PutOptions & FileOptions): Promise<void> {
    await this.#assertMayPut(name, options);
    return this.#inner.putFile(name, path, options);
  }

  async delete(name: string, options?: CallOptions): Promise<void> {
    await this.#assertOwner(options);
    return this.#inner.delete(name, options);
  }

  async deleteMany(names: readonly string[], options?: CallOptions): Promise<void> {
    if (names.length > 0) await this.#assertOwner(options);
    return this.#inner.deleteMany(names, options);
  }

  async removeUnfinished(olderThanMs: number, options?: CallOptions): Promise<number> {
    await this.#assertOwner(options);
    return this.#inner.removeUnfinished(olderThanMs, options);
  }

  async #assertMayPut(name: string, options: CallOptions | undefined): Promise<void> {
    const isRecent = this.#replacedAtMs === undefined && performance.now() - this.#checkedAtMs < RECHECK_MS;
    if (!isRecent || name.startsWith(INDEXES) || name.startsWith(LAYERS)) await this.#assertOwner(options);
  }

  async #assertOwner(options: CallOptions | undefined): Promise<void> {
    if ((await this.#check(options)) === undefined) return;
    const message = `cannot change the object store ${this.description}: a recovery has given it to another platform`;
    throw new ObjectStoreError('denied', message);
  }

  async #check(options: CallOptions | undefined): Promise<number | undefined> {
    const atMs = this.#replacedAtMs ?? (await replacedAtMs(this.#inner, this.ownerEpoch, options));
    this.#checkedAtMs = performance.now();
    return (this.#replacedAtMs ??= atMs);
  }
}
