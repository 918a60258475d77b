/**
 * One process's view of an object store that can move while the process runs (docs/internals/recovery/move.md).
 *
 * Invariant: once `follow` has resolved, no call that the place excludes is still running. For a held place, these are
 * the writes. For a new URL, they are all calls to the previous store.
 */
import type { StorePlace } from '../../base/store-access.ts';
import type { ObjectStore } from '../object-store.ts';
import { openObjectStore, type OpenOptions } from '../open-object-store.ts';

export class MovableStore implements ObjectStore {
  readonly #options: OpenOptions;
  readonly #reads = new Set<Promise<unknown>>();
  readonly #writes = new Set<Promise<unknown>>();
  #url: string;
  #inner: ObjectStore;
  #hold: PromiseWithResolvers<void> | undefined;

  private constructor(url: string, inner: ObjectStore, options: OpenOptions) {
    this.#url = url;
    this.#inner = inner;
    this.#options = options;
  }

  static async open(place: StorePlace, options: OpenOptions = {}): Promise<MovableStore> {
    const inner = await openObjectStore(place.url, { ...options, access: place.access });
    const store = new MovableStore(place.url, inner, options);
    await store.follow(place);
    return store;
  }

  /** Calls may overlap, except with one that changes the URL. */
  async follow({ url, access, isHeld = false }: StorePlace): Promise<void> {
    const isMove = url !== this.#url;
    if (isMove) [this.#inner, this.#url] = [await openObjectStore(url, { ...this.#options, access }), url];
    if (!isHeld) this.#hold?.resolve();
    this.#hold = isHeld ? (this.#hold ?? Promise.withResolvers()) : undefined;
    await Promise.allSettled([...(isMove ? this.#reads : []), ...(isMove || isHeld ? this.#writes : [])]);
  }

  get description(): string {
    return this.#inner.description;
  }

  get supportsIfAbsent(): boolean {
    return this.#inner.supportsIfAbsent;
  }

  get canShareFiles(): boolean {
    return this.#inner.canShareFiles === true;
  }

  get ownerEpoch(): number | undefined {
    return this.#inner.ownerEpoch;
  }

  readonly get: ObjectStore['get'] = (...call) => track(this.#reads, this.#inner.get(...call));
  readonly getRange: ObjectStore['getRange'] = (...call) => track(this.#reads, this.#inner.getRange(...call));
  readonly getToFile: ObjectStore['getToFile'] = (...call) => track(this.#reads, this.#inner.getToFile(...call));
  readonly head: ObjectStore['head'] = (...call) => track(this.#reads, this.#inner.head(...call));
  readonly list: ObjectStore['list'] = (...call) => track(this.#reads, this.#inner.list(...call));
  readonly put: ObjectStore['put'] = (...call) => this.#write((store) => store.put(...call));
  readonly putFile: ObjectStore['putFile'] = (...call) => this.#write((store) => store.putFile(...call));
  readonly delete: ObjectStore['delete'] = (...call) => this.#write((store) => store.delete(...call));
  readonly deleteMany: ObjectStore['deleteMany'] = (...call) => this.#write((store) => store.deleteMany(...call));
  readonly removeUnfinished: ObjectStore['removeUnfinished'] = (...call) =>
    this.#write((store) => store.removeUnfinished(...call));

  async #write<T>(write: (store: ObjectStore) => Promise<T>): Promise<T> {
    while (this.#hold !== undefined) await this.#hold.promise;
    return track(this.#writes, write(this.#inner));
  }
}

function track<T>(running: Set<Promise<unknown>>, call: Promise<T>): Promise<T> {
  running.add(call);
  return call.finally(() => running.delete(call));
}
