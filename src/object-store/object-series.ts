/**
 * A small value that changes every few seconds. Each value gets a new name, because a bucket with versioning rejects or
 * throttles an object with many versions, and a late put must not replace a newer value.
 *
 *   <name>.<12 hex digits>    a value; the number counts down, so that a short listing finds the newest
 *   <name>                    the value of a release before 0.20.0, which overwrote it
 */
import { type CallOptions, isObjectError, listAll, type ObjectStore } from './object-store.ts';

const NUMBER = /^\.[0-9a-f]{12}$/;
const WRITES_PER_CLEANUP = 20;
/** A copy tool that has listed these still finds one, and a short listing ends before the deleted versions. */
const KEPT_COUNT = 5;

export class ObjectSeries {
  readonly #store: ObjectStore;
  readonly #name: string;
  /** The lowest number that is known to be taken. Undefined until the store has been listed. */
  #takenNumber: number | undefined;
  #writeCount = 0;

  constructor(store: ObjectStore, name: string) {
    this.#store = store;
    this.#name = name;
  }

  /** Returns the newest value, and the one without a number if it exists. A corrupt value is empty. */
  async read(options?: CallOptions): Promise<Buffer[]> {
    const earlier = await this.#get(this.#name, options);
    for (let gone: string | undefined; ;) {
      const name = await this.#findNewest(options);
      if (name === gone) return earlier;
      const newest = name === undefined ? [] : await this.#get(name, options);
      if (newest.length > 0) return [...newest, ...earlier];
      gone = name;
    }
  }

  /** Calls must not overlap. */
  async write(bytes: Uint8Array, options?: CallOptions): Promise<void> {
    if (this.#takenNumber === undefined) await this.#findNewest(options);
    const name = `${this.#name}.${(--this.#takenNumber!).toString(16).padStart(12, '0')}`;
    await this.#store.put(name, bytes, options);
    // The next cleanup deletes what a failed one has left.
    if (this.#writeCount++ % WRITES_PER_CLEANUP === 0) await this.#cleanUp(options).catch(() => {});
  }

  async #findNewest(options: CallOptions | undefined): Promise<string | undefined> {
    for await (const { name } of listAll(this.#store, `${this.#name}.`, { ...options, limit: 1 })) {
      if (!this.#isValue(name)) continue;
      this.#takenNumber = Math.min(Number.parseInt(name.slice(-12), 16), this.#takenNumber ?? Infinity);
      return name;
    }
    this.#takenNumber ??= 16 ** 12;
    return undefined;
  }

  async #cleanUp(options: CallOptions | undefined): Promise<void> {
    const names = await Array.fromAsync(listAll(this.#store, this.#name, options), ({ name }) => name);
    const old = names.filter((name) => this.#isValue(name)).slice(KEPT_COUNT);
    await this.#store.deleteMany(names.includes(this.#name) ? [this.#name, ...old] : old, options);
  }

  #isValue(name: string): boolean {
    return NUMBER.test(name.slice(this.#name.length));
  }

  async #get(name: string, options: CallOptions | undefined): Promise<Buffer[]> {
    try {
      return [await this.#store.get(name, options)];
    } catch (error) {
      if (isObjectError(error, 'not-found')) return [];
      if (isObjectError(error, 'damaged')) return [Buffer.alloc(0)];
      throw error;
    }
  }
}
