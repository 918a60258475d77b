/**
 * A size-bounded, approximately LRU cache with cheap hits. It has two generations. New and reused entries go into the
 * young generation. When that holds half the limit, it becomes the old generation, and the previous old generation is
 * dropped.
 *
 * Every page read makes several lookups, which take twice as long in lru-cache, although that library misses less once
 * the working set exceeds half the limit.
 */

interface Entry<V> {
  readonly value: V;
  readonly sizeBytes: number;
}

export class GenerationCache<V> {
  readonly #halfBytes: number;
  readonly #onDrop: ((value: V) => void) | undefined;
  #young = new Map<number, Entry<V>>();
  #old = new Map<number, Entry<V>>();
  #youngBytes = 0;
  #oldBytes = 0;

  /** `onDrop` is called for each value that is evicted or replaced. */
  constructor(maxBytes: number, onDrop?: (value: V) => void) {
    this.#halfBytes = maxBytes / 2;
    this.#onDrop = onDrop;
  }

  get sizeBytes(): number {
    return this.#youngBytes + this.#oldBytes;
  }

  get(key: number): V | undefined {
    const young = this.#young.get(key);
    if (young !== undefined) return young.value;
    const old = this.#old.get(key);
    if (old === undefined) return undefined;
    this.#old.delete(key);
    this.#oldBytes -= old.sizeBytes;
    this.#add(key, old);
    return old.value;
  }

  set(key: number, value: V, sizeBytes: number): void {
    const young = this.#young.get(key);
    if (young !== undefined) {
      this.#youngBytes -= young.sizeBytes;
      this.#onDrop?.(young.value);
    }
    const old = this.#old.get(key);
    if (old !== undefined) {
      this.#old.delete(key);
      this.#oldBytes -= old.sizeBytes;
      this.#onDrop?.(old.value);
    }
    this.#add(key, { value, sizeBytes });
  }

  /** Drops all entries without calling `onDrop`. */
  clear(): void {
    this.#young.clear();
    this.#old.clear();
    this.#youngBytes = this.#oldBytes = 0;
  }

  #add(key: number, entry: Entry<V>): void {
    this.#young.set(key, entry);
    this.#youngBytes += entry.sizeBytes;
    if (this.#youngBytes <= this.#halfBytes) return;
    if (this.#onDrop !== undefined) for (const { value } of this.#old.values()) this.#onDrop(value);
    this.#old = this.#young;
    this.#oldBytes = this.#youngBytes;
    this.#young = new Map();
    this.#youngBytes = 0;
  }
}
