/**
 * A keyed mutex. Work with the same key runs one task at a time, in request order. Different keys do not wait for each
 * other.
 *
 * A caller that awaits `run` resumes before the key's next task begins. With p-limit, async-lock and async-mutex's
 * `runExclusive`, the next task would begin first, and a signal could not end one caller's wait.
 */
export class KeyedMutex {
  readonly #tails = new Map<string, Promise<unknown>>();

  /**
   * Runs `work` once all earlier work with this key has finished, whether it succeeded or failed. `signal` ends only
   * the wait.
   */
  run<T>(key: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    if (signal === undefined) return this.#enqueue(key, work);
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const leave = () => reject(signal.reason as Error);
      signal.addEventListener('abort', leave);
      this.#enqueue(key, () => {
        signal.removeEventListener('abort', leave);
        signal.throwIfAborted();
        return work();
      }).then(resolve, reject);
    });
  }

  #enqueue<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#tails.get(key) ?? Promise.resolve();
    const result = before.then(work, work);
    const tail = result
      .then(
        () => undefined,
        () => undefined,
      )
      .then(() => {
        if (this.#tails.get(key) === tail) this.#tails.delete(key);
      });
    this.#tails.set(key, tail);
    return result;
  }

  isBusy(key: string): boolean {
    return this.#tails.has(key);
  }
}
